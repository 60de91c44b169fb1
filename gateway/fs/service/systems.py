# SPDX-License-Identifier: BSD-3-Clause
"""The records of whole file systems: creating, describing, changing, loading and destroying."""

import errno
import stat
import time
import uuid
from collections.abc import Container, Iterable

from gateway.fs.layout import ROOT
from gateway.fs.service import incomplete, namespace, ownership, staging
from gateway.fs.service.tree import STEP_KEYS, Tree, refusal
from gateway.mds.store import Space, Transaction, get_record, next_ids, parse
from gateway.proto import fs_pb2 as pb

SYSTEMS_MAX = 1000
CONTENT = (
    *(Space.FS_TOTALS, Space.FS_INODES, Space.FS_ENTRIES, Space.FS_CHUNKS, Space.FS_XATTRS),
    *(Space.FS_TRASH, Space.FS_UNLINKED, Space.FS_FRAGMENTED, Space.FS_TRUNCATED),
)
"""The spaces that a backup has."""
LASTING = (*CONTENT, Space.FS_GARBAGE, Space.FS_STAGED, Space.FS_TRIMS)
"""The spaces of a file system without mounts."""
SPACES = (*LASTING, Space.FS_SESSIONS, Space.FS_REPLIES, Space.FS_LOCKS)
_ORIGIN = ("data", "endpoint", "region", "pool", "backup")


class AbsentError(OSError):
    """This service does not have the file system. Another one may."""


class MovingError(AbsentError):
    """The file system is between two services."""


def everything(txn: Transaction) -> list[pb.FileSystem]:
    return [parse(pb.FileSystem, value) for _, value in txn.scan(Space.FS_SYSTEMS)]


def record(txn: Transaction, name: str) -> pb.FileSystem | None:
    """In any state."""
    return get_record(txn, Space.FS_SYSTEMS, name.encode(), pb.FileSystem)


def is_held(system: pb.FileSystem) -> bool:
    """Whether the file system belongs to this service."""
    return system.move.phase in (pb.Move.NONE, pb.Move.LEAVING)


def find(txn: Transaction, name: str, *, to_describe: bool = False) -> pb.FileSystem:
    """All work on a file system begins here, so nothing changes one that is moving."""
    if (system := record(txn, name)) is None:
        raise AbsentError(errno.ENOENT, f"the file system {name} does not exist")
    if system.state == pb.FileSystem.MOVING and not (to_describe and is_held(system)):
        raise MovingError(errno.EBUSY, f"the file system {name} is being moved to another service")
    return system


def require_room(txn: Transaction) -> None:
    """Raises as a change in a full store does, unless another file system can be added and used."""
    _require_slot(txn)
    Tree(txn, pb.FileSystem()).require_space()


def add(txn: Transaction, system: pb.FileSystem) -> None:
    """Stores a new record, which gets an ID of this store."""
    _require_slot(txn)
    system.id = next_ids(txn, "file_system")[0]
    Tree(txn, system).save_system()


def _require_slot(txn: Transaction) -> None:
    if txn.count(Space.FS_SYSTEMS) >= SYSTEMS_MAX:
        raise refusal(errno.ENOSPC, f"the service has reached its {SYSTEMS_MAX} file systems")


def create(txn: Transaction, wanted: pb.FileSystem, new_uuid: str = "") -> pb.FileSystem:
    """Creates the record in the state CREATING, or returns that of an interrupted attempt."""
    if record(txn, wanted.name) is not None:
        system = find(txn, wanted.name, to_describe=True)
        if system.state in (pb.FileSystem.READY, pb.FileSystem.MOVING):
            raise refusal(errno.EEXIST, f"the file system {system.name} already exists")
        is_same = all(getattr(system, name) == getattr(wanted, name) for name in _ORIGIN)
        if system.state == pb.FileSystem.DELETING or not is_same:
            raise refusal(
                errno.EEXIST,
                f"an unfinished file system {system.name} exists; unless another command is "
                "creating it, remove it with `copygate fs delete`",
            )
        system.capacity, system.trash_s = wanted.capacity, wanted.trash_s
        Tree(txn, system).save_system()
        return system
    system = pb.FileSystem()
    system.CopyFrom(wanted)
    system.stage_bytes = system.stage_id = system.moves = 0
    system.ClearField("move")
    system.ClearField("volume_claim")
    if system.data:
        system.ownership.CopyFrom(ownership.first(txn))
    system.uuid = new_uuid or str(uuid.uuid4())
    system.state, system.created_s = pb.FileSystem.CREATING, int(time.time())
    system.next_inode = max(system.next_inode, ROOT + 1)
    add(txn, system)
    return system


def describe(tree: Tree, _: object = None) -> pb.Response:
    totals = pb.Totals.FromString(tree.get(Space.FS_TOTALS) or b"")
    described = pb.Description(file_system=tree.system, totals=totals)
    for _key, value in tree.scan(Space.FS_SESSIONS):
        session = pb.Session.FromString(value)
        described.sessions.add(client=session.client, read_only=session.read_only)
    staging.describe(tree, described)
    incomplete.describe(tree, described)
    return pb.Response(descriptions=[described], stage=staging.state(tree))


def require_unmounted(tree: Tree) -> None:
    if mounts := [session.client for session in describe(tree).descriptions[0].sessions]:
        raise refusal(errno.EBUSY, f"the file system is mounted at {', '.join(mounts[:4])}")


def configure(tree: Tree, request: pb.Configure) -> pb.Response:
    """The state only advances. A file system that becomes ready gets a root if it has none."""
    system, values = tree.system, request.values
    if values.uuid != system.uuid:
        raise refusal(errno.ENOENT, f"the file system {system.name} has been replaced")
    for name in {"capacity", "trash_s", "endpoint", "region"}.intersection(request.fields):
        setattr(system, name, getattr(values, name))
    if "state" in request.fields:
        if values.state > pb.FileSystem.DELETING:
            raise refusal(errno.EINVAL)
        if values.state < system.state:
            raise refusal(errno.EBUSY, f"the file system {system.name} is being deleted")
        if values.state == pb.FileSystem.DELETING and not request.end_sessions:
            require_unmounted(tree)
        if values.state == pb.FileSystem.READY and tree.find(ROOT) is None:
            model = pb.Inode(id=ROOT, mode=stat.S_IFDIR | 0o755, uid=request.uid, gid=request.gid)
            root = namespace.new_inode(tree, model)
            root.parent, root.nlink = ROOT, 2
            tree.save(root)
        system.state = values.state
    tree.save_system()
    return describe(tree)


def load(tree: Tree, request: pb.Records) -> pb.Response:
    """Stores records of a backup. Their data is already in place."""
    if tree.system.state != pb.FileSystem.CREATING:
        raise refusal(errno.EBUSY, f"the file system {tree.system.name} is not being restored")
    put_records(tree, request.records, CONTENT)
    return pb.Response()


def put_records(tree: Tree, records: Iterable[pb.Record], spaces: Container[int]) -> None:
    tree.require_space()
    for one in records:
        if one.space not in spaces:
            raise refusal(errno.EINVAL, "a record is of an unknown kind")
        tree.put(Space(one.space), one.key, one.value)


def destroy(tree: Tree, _: object) -> pb.Response:
    """Removes some records of a file system whose data is gone. `next` is set while any remain."""
    if tree.system.state != pb.FileSystem.DELETING:
        raise refusal(errno.EBUSY, f"the file system {tree.system.name} is not being deleted")
    return pb.Response(next=b"more" if erase(tree) else b"")


def erase(tree: Tree) -> bool:
    """Removes some records, and the file system's own last. Returns whether any remain."""
    for space in SPACES:
        if found := list(tree.scan(space, limit=10 * STEP_KEYS)):
            for key, _value in found:
                tree.delete(space, key)
            return True
    staging.lift_fence(tree)
    tree.txn.delete(Space.FS_SYSTEMS, tree.system.name.encode())
    return False


def advance(txn: Transaction, seen: pb.FileSystem, phase: pb.Move.Phase.ValueType) -> None:
    """Takes a move to another phase, unless it has changed since the record was `seen`."""
    system = record(txn, seen.name)
    if system is not None and (system.id, system.move) == (seen.id, seen.move):
        system.state, system.move.phase = pb.FileSystem.MOVING, phase
        if phase == pb.Move.NONE:
            system.state = pb.FileSystem.READY
            system.ClearField("move")
        Tree(txn, system).save_system()


def outrank(txn: Transaction, name: str, moves: int) -> None:
    """Makes the record count as newer than a copy with so many moves."""
    if (system := record(txn, name)) is not None:
        system.moves = max(system.moves, moves + 1)
        Tree(txn, system).save_system()
