# SPDX-License-Identifier: BSD-3-Clause
"""Creates the volumes of a plan and exports them over iSCSI."""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterator
from dataclasses import replace

from gateway.base.session import Session
from gateway.daemon.folder import exclusive, make_folder
from gateway.errors import ConfigError, CopygateError, ExistsError, InvalidArgumentError
from gateway.iscsi.host import NAME_FILE, access_of, keep_name, running
from gateway.standalone.plan import Plan, no_size
from gateway.standalone.ready import IscsiVolume
from gateway.units import format_size
from gateway.volumes import namespace
from gateway.volumes.names import volume_path
lazy from gateway.client.mds import MdsClient
lazy from gateway.iscsi import control, export_records, records, rules
lazy from gateway.iscsi.export_records import list_exports, put_change
lazy from gateway.iscsi.listeners import Listeners, refusal
lazy from gateway.iscsi.records import Change
lazy from gateway.mds.server import MdsServer
lazy from gateway.proto.iscsi_pb2 import ExportRecord

log = logging.getLogger("gateway.up")


async def _with_cluster[T](session: Session, work: Callable[[Session], T]) -> T:
    """Runs blocking library code in a thread."""
    password = session.root_password()
    async with MdsClient(session.grpc_address, owner=session.owner, root_password=password) as mds:
        return await asyncio.to_thread(work, session.through(mds))


async def ensure_volumes(session: Session, plan: Plan) -> None:
    """Creates the volumes of the plan that are missing."""

    def ensure(session: Session) -> None:
        for name, size in plan.volumes:
            _ensure_volume(session, plan, name, size)

    if plan.volumes:
        await _with_cluster(session, ensure)


def _ensure_volume(session: Session, plan: Plan, name: str, size: int | None) -> None:
    volume = namespace.find(session, name)
    if volume is None:
        if size is None:
            raise no_size(name, plan)
        namespace.create(session, name, size)
        log.info("volume %s created, %s", name, format_size(size))
    elif size is not None and size > volume.size:
        log.warning(
            "the volume %s exists and keeps its size of %s; to extend it, run: "
            "copygate volume resize %s %s",
            name, format_size(volume.size), name, size,
        )  # fmt: skip


async def serve_iscsi(
    session: Session, plan: Plan, stack: contextlib.AsyncExitStack, mds: MdsServer
) -> dict[str, IscsiVolume]:
    """Records the missing exports and runs the gateway; returns volume -> how it is served."""
    access = access_of(session, keep_name(plan.folder / NAME_FILE), plan.timeout)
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
    found = (entry.record for entry in entries)
    restricted = {one.iqn for one in found if one.chap_user or one.acl or not one.anyone}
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
    """Returns the revision of the records. Only --read-only changes an export that exists."""
    address, port = rules.parse_portal(plan.iscsi or records.DEFAULT_ADDRESS)
    for index, (name, _size) in enumerate(plan.volumes):
        path = volume_path(name)
        read_only = plan.read_only or namespace.get(session, name).is_read_only
        change = records.Change(volume=path, read_only=read_only or None)
        known = [entry.record for entry in list_exports(session)[1]]
        if (record := records.find(known, path)) is None:
            portal = records.free_portal(known, gateway, address, port + index)
            change = replace(
                change,
                gateway=gateway,
                portals=(portal,) if plan.iscsi else None,
                allow_remote=plan.allow_remote,
                anyone=True if plan.allow_remote else None,
            )
        else:
            asked = rules.format_portal(address, port + index) if plan.iscsi else None
            for kept in _differences(record, replace(change, gateway=gateway), asked):
                log.warning("the export of %s %s; see `copygate iscsi export`", path, kept)
        if record is None:
            _create_export(session, change, gateway)
        elif plan.read_only:
            put_change(session, change)
    return list_exports(session)[0]


def _create_export(session: Session, change: Change, gateway: str) -> None:
    """A volume that is a replica, cannot be read or would get a portal that cannot be served does
    not keep the others from being served."""
    try:
        done = put_change(session, change, check=lambda _, new: _check_portals(gateway, new))
    except ConfigError, ExistsError, InvalidArgumentError:
        raise
    except CopygateError as error:
        reason = "; ".join(filter(None, (str(error), error.hint)))
        log.warning("%s is not exported: %s", change.volume, reason)
    else:
        if size := done.detected_block_size:
            log.warning("%s: block size of %d bytes detected in its content", change.volume, size)


def _check_portals(gateway: str, record: ExportRecord) -> None:
    """The gateway will run in this process, and does not listen yet."""
    for portal in (p for one in record.gateways if one.gateway == gateway for p in one.portals):
        if problem := Listeners(lambda _: None).problem(portal):
            raise refusal(gateway, portal, problem)


def _differences(record: ExportRecord, plan: Change, portal: str | None) -> Iterator[str]:
    """How an existing export differs from the one that `up` would create."""
    portals = [p for g in record.gateways if g.gateway == plan.gateway for p in g.portals]
    if not portals:
        yield f"does not use this gateway, {plan.gateway}"
    elif portal is not None and portal not in portals:
        yield f"keeps its portal {portals[0]}"
    if not plan.read_only and any(u.read_only for u in record.luns if u.volume == plan.volume):
        yield "stays write-protected"
