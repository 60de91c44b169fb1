# SPDX-License-Identifier: BSD-3-Clause
"""The pages that lead from a volume to a connected client."""

import shlex
from dataclasses import replace
from typing import Literal
from urllib.parse import quote

from fastapi import APIRouter, Request, Response

from gateway.api import gateway_portals
from gateway.api.export_script import ConnectScript
from gateway.api.gateway_portals import GatewayPortal
from gateway.client.mds import DEFAULT_OWNER
from gateway.errors import InvalidArgumentError, NotFoundError
from gateway.iscsi import records
from gateway.iscsi.all_gateways import Choice
from gateway.iscsi.export_records import former_export, list_exports
from gateway.volumes import namespace
from gateway.web import api_exports
from gateway.web.pages import pool_names
from gateway.web.render import render
from gateway.web.routes import Selected
from gateway.web.site import User

router = APIRouter()


def _portals(request: Request, user: User) -> list[GatewayPortal]:
    return api_exports.list_gateway_portals(user, request) if user.is_admin else []


def _networks(user: User, path: str = "") -> list[Choice]:
    if not user.is_admin:
        return []
    target = records.find((one.record for one in list_exports(user.session)[1]), path)
    return gateway_portals.networks(user.session, target)


def _former(user: User, path: str) -> dict[str, str]:
    """The setting that places the volume's last export: its floating address, or a gateway."""
    record = former_export(user.session, path, as_before=True)
    if not record or not record.gateways:
        return {}
    if record.floating:
        return {"floating": record.floating}
    return {"gateway": record.gateways[0].gateway}


@router.get("/connect")
def connect(request: Request, user: User, selection: Selected) -> Response:
    return render(
        request,
        "connect",
        page=api_exports.list_exports(user, selection),
        pools=pool_names(user),
        portals=_portals(request, user),
        networks=_networks(user),
    )


@router.get("/connect/{name:path}")
def connect_volume(
    request: Request,
    user: User,
    name: str,
    *,
    via: Literal["windows", "linux", "nbd"] = "windows",
    address: str = "",
    account: str = "",
) -> Response:
    volume = user.cluster.volumes.get(name)
    volume = replace(volume, condition=user.cluster.volumes.conditions(name).get(volume.path))
    path, uri = volume.path, user.site.settings.nbd_uri
    if via == "nbd":
        words = ["nbdkit", "-i", "127.0.0.1", "copygate", f"mds={user.session.mds}"]
        words += [f"owner={volume.owner}"] * (volume.owner != DEFAULT_OWNER) + [f"volume={path}"]
        uri = uri and quote(path).join(uri.split("/NAME", 1))
        return render(request, "nbd", volume=volume, via=via, uri=uri, nbdkit=shlex.join(words))
    exported = api_exports.find(user, path)
    script: ConnectScript | None = None
    problem = None
    if exported:
        if account not in (users := exported.export.chap_users):
            account = users[-1] if users else ""
        try:
            addresses = tuple(address.split())
            script = api_exports.get_connect_script(user, path, via, addresses, account)
        except (InvalidArgumentError, NotFoundError) as error:
            problem = error
    return render(
        request,
        "iscsi",
        volume=volume,
        via=via,
        address=address,
        account=account,
        exported=exported,
        script=script,
        problem=problem,
        writers=[] if exported else namespace.clients(user.session, path, writers=True),
        former=_former(user, path) if user.is_admin and not exported else None,
        targets=list_exports(user.session)[1] if user.is_admin and not exported else (),
        pools=pool_names(user) if user.is_admin and exported else (),
        networks=_networks(user, path),
        portals=_portals(request, user),
    )
