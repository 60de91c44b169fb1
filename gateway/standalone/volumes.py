# SPDX-License-Identifier: BSD-3-Clause
"""Creates the volumes of a plan and exports them over iSCSI."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from gateway.api.volumes import Volumes
from gateway.base.session import Session
from gateway.daemon.folder import exclusive, make_folder
from gateway.errors import InvalidArgumentError
from gateway.iscsi.host import access_of, default_gateway, running
from gateway.standalone.plan import Plan, no_size
from gateway.standalone.ready import IscsiVolume
from gateway.units import format_size
from gateway.volumes import namespace
from gateway.volumes.names import volume_path

if TYPE_CHECKING:
    from gateway.mds.server import MdsServer

log = logging.getLogger("gateway.up")

_T = TypeVar("_T")


async def _with_cluster(session: Session, work: Callable[[Session], _T]) -> _T:
    """Runs blocking library code in a thread."""
    from gateway.client.mds import MdsClient  # noqa: PLC0415 - imports gRPC

    password = session.root_password()
    async with MdsClient(session.grpc_address, owner=session.owner, root_password=password) as mds:
        return await asyncio.to_thread(work, session.through(mds))


async def ensure_volumes(session: Session, plan: Plan) -> None:
    """Creates or extends the volumes of the plan."""

    def ensure(session: Session) -> None:
        for name, size in plan.volumes:
            _ensure_volume(session, plan, name, size)

    if plan.volumes:
        await _with_cluster(session, ensure)


def _ensure_volume(session: Session, plan: Plan, name: str, size: int | None) -> None:
    """The volume is there afterwards, with at least this size; it never becomes smaller."""
    volume = namespace.find(session, name)
    if volume is None:
        if size is None:
            raise no_size(name, plan)
        namespace.create(session, name, size)
        log.info("volume %s created, %s", name, format_size(size))
    elif size is not None and size < volume.size:
        raise InvalidArgumentError(
            f"--volume {name}: the volume is {format_size(volume.size)} and cannot shrink",
            hint=f"omit the size, or delete the volume: copygate volume delete {name}",
        )
    elif size is not None and size > volume.size:
        Volumes(session).resize(name, size)
        log.info(
            "volume %s extended from %s to %s",
            name,
            format_size(volume.size),
            format_size(size),
        )


async def serve_iscsi(
    session: Session, plan: Plan, stack: contextlib.AsyncExitStack, mds: MdsServer
) -> dict[str, IscsiVolume]:
    """Records an export of each volume and runs the gateway; returns volume -> how it is served."""
    from gateway.iscsi import control, export_records  # noqa: PLC0415

    access = access_of(session, default_gateway(), plan.timeout)
    revision = await _with_cluster(
        session, lambda cluster: _record_exports(cluster, plan, access.gateway)
    )
    folder = plan.run_folder or control.default_folder()
    folder = make_folder(folder, "the gateway's run directory", "--run-dir")
    control.check_folder(folder)
    stack.enter_context(exclusive(folder, "the gateway's run directory", "--run-dir"))
    gateway = await stack.enter_async_context(
        running(session, access, folder, mds.page, mds.metrics)
    )
    await gateway.settled(revision)
    _, entries = await _with_cluster(session, export_records.list_exports)
    restricted = {one.record.iqn for one in entries if one.record.chap_user or one.record.acl}
    return {
        lun["volume"].lstrip("/"): IscsiVolume(
            iqn=target["iqn"],
            portals=tuple(target["portals"]),
            lun=lun["lun"],
            uri=f"iscsi://{target['portals'][0]}/{target['iqn']}/{lun['lun']}",
            reason=None if target["serving"] else target["reason"],
            restricted=target["iqn"] in restricted,
        )
        for target in (await gateway.status())["targets"]
        for lun in target["luns"]
    }


def _record_exports(session: Session, plan: Plan, gateway: str) -> int:
    from gateway.iscsi import rules  # noqa: PLC0415
    from gateway.iscsi.export_records import put_change  # noqa: PLC0415 - imports protobuf
    from gateway.iscsi.records import Change  # noqa: PLC0415

    revision = 0
    for index, (name, _size) in enumerate(plan.volumes):
        portals = None
        if plan.iscsi:
            # Each target has a tgtd, and so a port, of its own.
            address, port = rules.parse_portal(plan.iscsi)
            portals = (rules.format_portal(address, port + index),)
        change = Change(
            volume=volume_path(name),
            gateway=gateway,
            portals=portals,
            read_only=plan.read_only,
            allow_remote=plan.allow_remote,
            anyone=True if plan.allow_remote else None,
        )
        revision = put_change(session, change).revision
    return revision
