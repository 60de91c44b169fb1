# SPDX-License-Identifier: BSD-3-Clause
"""Finds the states of a volume, and applies the table of gateway/volume_rules.py to them."""

from collections.abc import Callable, Collection, Mapping

from gateway import unfinished, volume_rules
from gateway.mds.store import Transaction
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import exported, moving, parents, rules, sources, tree
from gateway.proto import nameserver2_pb2 as ns
from gateway.volume_rules import Operation, State

OWN = (State.UNFINISHED, State.MOVE_COPY)
"""These states do not hold back the operation that creates the volume."""
FORCED = (State.FILE_SYSTEM_DATA,)
"""These do not hold back a deletion or renaming without `sparesFileSystem`."""


def check(
    txn: Transaction, found: tree.Found, operation: Operation, ignore: Collection[State] = ()
) -> None:
    """Refuses an operation that a state of the volume or snapshot does not permit."""
    if refusal := refusal_of(txn, found.path, found.info, operation, ignore):
        raise refusal


def check_record(txn: Transaction, info: ns.FileInfo, operation: Operation) -> None:
    """As `check`, for a volume or snapshot that was not found by its path."""
    if refusal := refusal_of(txn, tree.full_path(txn, info), info, operation):
        raise refusal


def check_named(txn: Transaction, found: tree.Found, name: str) -> None:
    """As `check`, for an operation that a client names."""
    if name not in Operation.__members__:
        raise _unknown(name)
    check(txn, found, Operation[name])


def refusal_of(
    txn: Transaction,
    path: str,
    info: ns.FileInfo,
    operation: Operation,
    ignore: Collection[State] = (),
) -> RefusalError | None:
    """What `check` raises. Only the states that would refuse the operation are looked up."""
    if operation not in volume_rules.TABLE:
        return _unknown(operation.name)
    for state, status in volume_rules.refusing(operation):
        if state not in ignore and (reason := _reason(txn, path, info, state, operation)):
            return RefusalError(status, reason)
    return None


def of(txn: Transaction, path: str, info: ns.FileInfo) -> set[State]:
    """All states of a volume or snapshot."""
    return {state for state in State if _reason(txn, path, info, state, Operation.OPEN)}


def _unknown(name: str) -> RefusalError:
    return RefusalError(
        ns.kNotSupported, f"no rule permits the operation {name[:64]}; upgrade the metadata server"
    )


def _reason(
    txn: Transaction, path: str, info: ns.FileInfo, state: State, operation: Operation
) -> str:
    """Explains the state and how to leave it. Returns "" if the volume is not in it."""
    if state in _LOOKUPS:
        return _LOOKUPS[state](txn, path, info)
    if state not in (State.EXPORTED, State.SNAPSHOT_EXPORTED):
        return volume_rules.recorded_reason(state, path, info, operation)
    for served, iqn in exported.exporting(txn, info.id).items():
        is_itself = served.endswith(f"/{info.fileName}")
        if is_itself if state is State.EXPORTED else not (is_itself or tree.is_snapshot(info)):
            return volume_rules.explain_export(served, iqn, operation)
    return ""


def _restoring(txn: Transaction, path: str, info: ns.FileInfo) -> str:
    parent = next(parents.lineage(txn, info), None)
    if parent is None or sources.get(txn, parent[0]) is None:
        return ""
    return f"{path} is being restored; try again after the restore completes"


def _replica(txn: Transaction, path: str, info: ns.FileInfo) -> str:
    if tree.is_snapshot(info) or not path.startswith(f"{unfinished.REPLICAS}/"):
        return ""
    names = [record.name for record in tree.snapshots(txn, info.id) if not record.deleting]
    # The replica of a failback starts as a clone, without snapshots of its own.
    if "@replica-" not in info.cloneSource and not any(n.startswith("replica-") for n in names):
        return ""
    return (
        f"{path} is a replica, which transfers overwrite; export one of its snapshots, or a "
        "volume from: copygate promote"
    )


def _protected(txn: Transaction, path: str, info: ns.FileInfo) -> str:
    off = "copygate snapshot protect --off"
    if tree.is_snapshot(info):
        return f"{path} is protected; remove the protection first: {off}" * info.isProtected
    if unfinished.operation_of(info) == unfinished.MOVE:
        return ""  # the volume that is being moved has the snapshots themselves
    names = [r.name for r in tree.snapshots(txn, info.id) if r.protected and not r.deleting]
    if not names:
        return ""
    volume = info.originalFullPathName or path
    first = "recover the volume and " if info.originalFullPathName else ""
    return (
        f"{volume} has the protected snapshot {', '.join(names[:4])}; first {first}remove the "
        f"protection: {off} {volume}{rules.SNAPSHOT_MARK}{names[0]}"
    )


def _moving(txn: Transaction, path: str, info: ns.FileInfo) -> str:
    if tree.is_snapshot(info) or moving.copy_of(txn, info) is None:
        return ""
    return f"{path} is being moved to another pool; first run: copygate volume move {path} --cancel"


_LOOKUPS: Mapping[State, Callable[[Transaction, str, ns.FileInfo], str]] = {
    State.RESTORING: _restoring,
    State.REPLICA: _replica,
    State.PROTECTED: _protected,
    State.CLONED: parents.explain_clones,
    State.MOVING: _moving,
}
