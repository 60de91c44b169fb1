# SPDX-License-Identifier: BSD-3-Clause
"""The API of iSCSI exports. No response contains a secret."""

import contextlib
from typing import Annotated, Literal

from fastapi import APIRouter, Query, Request

from gateway.api import export_portals, export_state, gateway_portals
from gateway.api.export_connections import ExportConnections
from gateway.api.export_script import ConnectScript
from gateway.api.exports import Exported, Unexported
from gateway.api.gateway_portals import GatewayPortal
from gateway.errors import AccessError, InvalidArgumentError, NotFoundError
from gateway.proto import export_pb2 as ex
from gateway.web.routes import Body, Page, SeenId, Selected, route
from gateway.web.site import User

router = APIRouter(tags=["iSCSI"])


class ExportSettings(Body):
    """Omitted settings keep their values. `only_new` refuses to change an existing target.
    `chap_user` becomes the only account, and `add_chap_user` joins the others. `chap_secret` is
    the secret of either."""

    only_new: bool = False
    as_before: bool = False
    gateway: str | None = None
    iqn: str | None = None
    lun: int | None = None
    portals: list[str] | None = None
    acl: list[str] | None = None
    chap_user: str | None = None
    chap_secret: str | None = None
    add_chap_user: str | None = None
    remove_chap: list[str] | None = None
    mutual_user: str | None = None
    mutual_secret: str | None = None
    no_chap: bool = False
    discovery_chap: bool | None = None
    block_size: int | None = None
    read_only: bool | None = None
    shared: bool | None = None
    allow_remote: bool = False
    anyone: bool | None = None
    all_gateways: bool = False
    network: str | None = None
    floating: str | None = None
    force: bool = False


class PlannedPortals(Body):
    """`portals` need a `gateway`. `network` stands for all gateways in it."""

    gateway: str | None = None
    portals: list[str] | None = None
    network: str | None = None
    floating: str | None = None


def find(user: User, name: str) -> ExportConnections | None:
    with contextlib.suppress(NotFoundError):
        return get_export(user, name)
    return None


@route(router, "GET /exports")
def list_exports(user: User, selection: Selected) -> Page[export_state.Export]:
    """The targets. They can be sorted by iqn and volume, and searched by portal too."""
    reply = user.session.call(ex.ListExportsRequest())
    page = selection.page(
        reply.exports,
        lambda one: {"iqn": one.record.iqn, "volume": " ".join(u.volume for u in one.record.luns)},
        lambda one: (
            one.record.iqn,
            *(lun.volume for lun in one.record.luns),
            *(portal for gateway in one.record.gateways for portal in gateway.portals),
        ),
    )
    items = export_state.describe(user.session, page.items, None, reply.gateways)
    return Page(items, page.total, page.offset, page.limit)


@route(router, "GET /exports/{name:path}")
def get_export(user: User, name: str) -> ExportConnections:
    """A volume's export, with the sessions of all gateways and the reservations."""
    return user.cluster.exports.connections(name)


@route(router, "PATCH /exports/{name:path}")
def export_volume(
    user: User,
    name: str,
    body: ExportSettings,
    if_id: SeenId = None,
    if_revision: int | None = None,
) -> Exported:
    """Exports a volume or changes its export, as `copygate iscsi export` does. With
    `if_revision`, only if the target exists and has that revision."""
    user.check_id(name, if_id)
    options = body.model_dump()
    if body.chap_user is not None and body.add_chap_user is not None:
        raise InvalidArgumentError("chap_user cannot be combined with add_chap_user")
    incoming, unused = ("chap", "add_chap") if body.add_chap_user is None else ("add_chap", "chap")
    del options[f"{unused}_user"]
    for option, key, secret in (
        (incoming, f"{incoming}_user", "chap_secret"),
        ("mutual_chap", "mutual_user", "mutual_secret"),
    ):
        pair = options.pop(key), options.pop(secret)
        if pair.count(None) == 1:
            raise InvalidArgumentError(f"{key} and {secret} must be given together")
        options[option] = None if None in pair else pair
    # The web server's machine says nothing about the gateway that the caller means.
    return user.cluster.exports.create(name, add_local=False, if_revision=if_revision, **options)


@route(router, "DELETE /exports/{name:path}")
def unexport_volume(
    user: User,
    name: str,
    *,
    gateway: str | None = None,
    if_id: int | None = None,
    if_revision: int | None = None,
    force: bool = False,
) -> Unexported:
    """As `copygate iscsi unexport`. With `force`, connected initiators lose the disk."""
    if not user.is_admin:  # an export that the caller cannot see would count as removed
        raise AccessError("removing an export needs the role admin")
    if gateway == "":  # from a generated client, or from a script's unset variable
        found = find(user, name)
        names = [one.gateway for one in found.export.gateways] if found else []
        if len(names) > 1:
            raise InvalidArgumentError(
                "gateway is empty, and the export has several",
                hint=f"name one of {', '.join(names)}, or omit the parameter to remove the export",
            )
        gateway = names[0] if names else None
    return user.cluster.exports.delete(
        name, gateway=gateway, if_id=if_id, if_revision=if_revision, force=force
    )


@route(router, "GET /gateway-portals")
def list_gateway_portals(user: User, request: Request) -> list[GatewayPortal]:
    """The addresses of the running gateways as portals, the most suitable first."""
    reached = request.scope["server"][0].removeprefix("::ffff:")
    return gateway_portals.proposals(user.session, reached)


@route(router, "POST /portal-checks")
def check_portals(user: User, body: PlannedPortals) -> list[str]:
    """Fails if a new export with these settings would be refused for a portal, so that its volume
    need not be created first. Returns the portals, and changes nothing."""
    if not user.is_admin:
        raise AccessError("checking a portal needs the role admin")
    return export_portals.check_planned(user.session, **body.model_dump())


@route(router, "GET /connect-scripts/{name:path}")
def get_connect_script(
    user: User,
    name: str,
    system: Literal["windows", "linux"],
    address: Annotated[tuple[str, ...], Query()] = (),
    chap_user: str | None = None,
) -> ConnectScript:
    """As `copygate iscsi connect-script`."""
    return user.cluster.exports.connect_script(name, system, addresses=address, chap_user=chap_user)
