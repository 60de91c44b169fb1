# SPDX-License-Identifier: BSD-3-Clause
"""Applies a client's scope to the namespace, and to replies that describe other volumes too."""

import contextlib
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

from gateway.mds.security import users
from gateway.mds.store import Store, Transaction
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import exported, file_services, tree
from gateway.proto import cluster_pb2 as cl
from gateway.proto import export_pb2 as ex
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc.curvebs import RECYCLE_BIN
from gateway.rpc.service import Reply
from gateway.security.scope import Entry, allows, leads_to

BIN = f"/{RECYCLE_BIN}"
Scope = Sequence[Entry]

_STATUS_FIELDS = frozenset(
    {
        *("volumes", "allocated_bytes", "version", "replicas", "copysets", "zones_missing"),
        *("cluster_uuid", "metadata_full", "not_fit", "pools", "security", "chunkservers"),
        *("sessions", "restores", "missed_schedules", "serves_links", "activity", "conditions"),
        *("file_services", "repair"),
    }
)


async def covers(store: Store, scope: Scope, path: str, *, write: bool, snapshot: bool) -> bool:
    """Whether the scope covers what is at the path. A deleted volume counts as being where it was.
    With ``snapshot``, the path may name a snapshot.

    Refuses a path in the recycle bin that does not exist, since it might by the next transaction.
    """
    if allows(scope, path, write=write, snapshot=False):
        return True
    if path.startswith(f"{BIN}/"):
        found = await store.run(lambda txn: tree.find(txn, path, None))
        return allows(scope, found.info.originalFullPathName, write=write, snapshot=False)
    if not snapshot or not allows(scope, path, write=write):
        return False
    return await is_snapshot(store, path)


async def is_snapshot(store: Store, path: str) -> bool:
    """Whether the path can only name a snapshot."""
    return "@" in path.rpartition("/")[2] and not await store.run(lambda txn: _is_entry(txn, path))


def _is_entry(txn: Transaction, path: str) -> bool:
    """Early versions allowed a volume to have a name like that of another volume's snapshot."""
    with contextlib.suppress(RefusalError):
        return tree.locate(txn, path, None).info is not None
    return False


def void_tickets(txn: Transaction, old: str, new: str) -> None:
    """A ticket names a volume by its ID, so it would outlast a rename that takes access away."""
    for record in list(users.scan(txn)):
        has = partial(allows, record.scope, snapshot=False)
        if any(has(old, write=write) and not has(new, write=write) for write in (False, True)):
            record.scope_version += 1
            users.put(txn, record)


def is_on_the_way(scope: Scope, path: str) -> bool:
    """Whether the path is a directory in which the client may look for its volumes."""
    return path in ("/", BIN) or leads_to(scope, path)


async def listing(
    scope: Scope, request: ns.ListDirRequest, list_page: Callable[[Any], Awaitable[Reply]]
) -> Reply:
    """A page of a directory, without entries outside the scope. The page ends at a visible entry,
    because the name to continue after would reveal a hidden one."""
    while True:
        reply = await list_page(request)
        page: Any = reply.message
        visible = [info for info in page.fileInfo if _is_visible(scope, request.fileName, info)]
        if visible or not page.next:
            after = visible[-1].fileName if page.next else None
            shown = ns.ListDirResponse(statusCode=page.statusCode, fileInfo=visible, next=after)
            if page.withSnapshots:
                ids = {info.id for info in visible}
                shown.withSnapshots = True
                shown.snapshots.extend(info for info in page.snapshots if info.id in ids)
            return Reply(shown, detail=reply.detail)
        request.after = page.next


def _is_visible(scope: Scope, directory: str, info: ns.FileInfo) -> bool:
    path = f"{directory.rstrip('/')}/{info.fileName}"
    if info.fileType == ns.INODE_DIRECTORY and is_on_the_way(scope, path):
        return True
    path = info.originalFullPathName if directory == BIN else path
    return allows(scope, path, write=False, snapshot=False)


def narrow_status(scope: Scope, status: cl.ClusterStatusResponse) -> None:
    """Leaves the cluster's capacity and health, and what concerns the client's own volumes."""
    for field, _ in status.ListFields():
        if field.name not in _STATUS_FIELDS:
            status.ClearField(field.name)  # type: ignore[arg-type]
    lists: tuple[Any, ...] = (status.sessions, status.restores, status.missed_schedules)
    for entries in (*lists, status.activity.load.volumes):
        _keep(entries, lambda entry: allows(scope, entry.volume, write=False))
    if not scope:  # the handler has applied any other scope
        status.ClearField("conditions")
    _narrow_file_services(scope, status)
    for server in status.chunkservers:
        server.data_directory = ""
        server.ClearField("disk")
        if server.HasField("scrub"):
            _keep(server.scrub.bad, lambda block: allows(scope, block.volume, write=False))
            _keep(server.scrub.differing, lambda chunk: allows(scope, chunk.volume, write=False))


def _narrow_file_services(scope: Scope, status: cl.ClusterStatusResponse) -> None:
    """A user of file systems sees whether they are served, and the health of its own."""
    top = f"/{file_services.DIRECTORY}"
    if not (leads_to(scope, top) or allows(scope, top, write=False)):
        status.ClearField("file_services")
    for report in (service.report for service in status.file_services):
        for field, _ in report.ListFields():
            if field.name not in {"name", "address", "leads", "health"}:
                report.ClearField(field.name)  # type: ignore[arg-type]
        _keep(
            report.health.file_systems, lambda one: allows(scope, f"{top}/{one.name}", write=False)
        )


def narrow_exports(scope: Scope, exports: ex.ListExportsResponse) -> None:
    """Leaves the exports that have only volumes of the scope."""

    def is_own(entry: ex.ExportEntry) -> bool:
        paths = [exported.path_of(lun) for lun in entry.record.luns]
        return bool(paths) and all(allows(scope, path, write=False) for path in paths)

    _keep(exports.exports, is_own)
    targets = {entry.record.iqn for entry in exports.exports}
    for gateway in exports.gateways:
        _keep(gateway.targets, lambda target: target.iqn in targets)
        gateway.ClearField("addresses")


def _keep(entries: Any, wanted: Callable[[Any], bool]) -> None:
    for index in reversed(range(len(entries))):
        if not wanted(entries[index]):
            del entries[index]
