# SPDX-License-Identifier: BSD-3-Clause
"""The stage of a file system: its settings, and the queue of slices that are not objects yet.

`Tree.enqueue` and `Tree.dequeue` keep the queue equal to the slices that have `staged_s`.
"""

import errno
import logging
import time
from collections.abc import Container

from gateway.fs import layout
from gateway.fs.layout import MOVE_BYTES, MOVES_MAX, STUCK
from gateway.fs.service import ownership
from gateway.fs.service.tree import Tree, refusal
from gateway.mds.store import Space, Transaction, u32, u64
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")

CLAIM_S = 10.0
"""After so long, a slice is also given to another mount."""
FENCE = b"fs-stage/"
"""Services of earlier releases would lose staged slices. They refuse a store that has any key in
Space.FILES, so each file system with a stage has one there, with this prefix."""


def is_foreign(txn: Transaction) -> bool:
    """Whether the store has the volumes of a cluster's metadata server."""
    return any(not key.startswith(b"fs-") for key, _ in txn.scan(Space.FILES, limit=1))


def configure(tree: Tree, request: pb.SetStage) -> pb.Response:
    """Sets the bound. The first one adopts the volume that the caller has created."""
    system = tree.system
    if request.uuid != system.uuid or system.state == pb.FileSystem.DELETING:
        raise refusal(errno.ENOENT, f"the file system {system.name} has been deleted")
    if request.bytes and request.id != system.stage_id:
        if not system.data or not request.id:
            raise refusal(errno.EINVAL, "only data in S3 or a directory can be staged")
        if system.stage_id or request.id == system.former_stage_id:
            raise refusal(errno.EBUSY, "another command has changed the stage; try again")
        system.stage_id = request.id
        put_fence(tree)
    system.stage_bytes = request.bytes
    tree.save_system()
    return pb.Response()


def retire(tree: Tree, _: object = None) -> pb.Response:
    """Gives up the volume of a stage that is off, unless something may still need it. A mount may
    have staged a slice that it has yet to commit."""
    system, totals = tree.system, tree.totals
    is_used = system.stage_bytes or totals.staged or totals.trims or _sessions(tree)
    if system.stage_id and not is_used:
        system.former_stage_id, system.stage_id, system.stage_short = system.stage_id, 0, False
        system.ClearField("volume_claim")
        tree.save_system()
        lift_fence(tree)
    return pb.Response()


def put_fence(tree: Tree) -> None:
    if tree.system.stage_id:
        tree.txn.put(Space.FILES, FENCE + u32(tree.system.id), b"")


def lift_fence(tree: Tree) -> None:
    if tree.txn.get(Space.FILES, key := FENCE + u32(tree.system.id)) is not None:
        tree.txn.delete(Space.FILES, key)


def set_short(tree: Tree, *, is_short: bool) -> None:
    if tree.system.stage_id:
        tree.system.stage_short = is_short
        tree.save_system()


def state(tree: Tree) -> pb.StageState | None:
    """What mounts need to know. Slices count against the bound until they are trimmed."""
    system = tree.system
    if not system.stage_id:
        return None
    is_closed = system.stage_short or ownership.refusal_of(system)  # they could never be uploaded
    room = 0 if is_closed else system.stage_bytes - tree.totals.staged - tree.totals.trims
    return pb.StageState(room=max(0, room), queued=tree.totals.staged)


def describe(tree: Tree, description: pb.Description) -> None:
    if description.totals.staged:
        for key, _ in tree.scan(Space.FS_STAGED, limit=1):
            if (oldest_s := int.from_bytes(key[:4], "big")) != STUCK:
                description.staged_age_s = max(0, tree.service_ns // 10**9 - oldest_s)
        description.stuck_slices = tree.txn.count(Space.FS_STAGED, u32(tree.system.id) + u32(STUCK))


def settle(tree: Tree, request: pb.MoveStaged) -> None:
    """Takes the outcomes of uploads. Each can be repeated, and several callers can report one."""
    if len(request.moved) + len(request.stuck) > MOVES_MAX:
        raise refusal(errno.EINVAL)
    for given in request.stuck:
        _restamp(tree, given, STUCK)
    # The object of a deleted slice may have arrived after its deletion.
    late = [layout.span_of(given.slice) for given in request.moved if not _restamp(tree, given, 0)]
    tree.discard_again(late)


def _restamp(tree: Tree, given: pb.Staged, staged_s: int) -> bool:
    """Returns whether the slice exists. It never leaves its chunk for another. The inode stays as
    it is: a reader with the old record finds a wrong checksum, and fetches the record again."""
    key = u64(given.inode) + u64(given.index)
    chunk = pb.Chunk.FromString(tree.get(Space.FS_CHUNKS, key) or b"")
    part = next((one for one in chunk.slices if one.address == given.slice.address), None)
    if part is not None and part.staged_s not in (0, staged_s):
        tree.dequeue(part, trim=not staged_s)
        part.staged_s = staged_s
        if staged_s:
            tree.enqueue(part, key)
            log.error("a staged slice is stuck; run `copygate fs check %s`", tree.system.name)
        tree.put(Space.FS_CHUNKS, key, chunk.SerializeToString())
    return part is not None


def waiting(tree: Tree, request: pb.MoveStaged, claimed: Container[int], extra: int) -> pb.Response:
    """The oldest slices, without the `claimed` addresses, of which there are at most `extra`."""
    response, count = pb.Response(), min(request.count, MOVES_MAX)
    limit, size = count + extra if count else 0, 0
    for key, place in tree.scan(Space.FS_STAGED, after=request.after, limit=limit):
        is_full = len(response.staged) == count or size >= MOVE_BYTES
        if is_full or (key[:4] == u32(STUCK) and not request.with_stuck):
            break
        if (address := int.from_bytes(key[4:], "big")) not in claimed:
            chunk = pb.Chunk.FromString(tree.get(Space.FS_CHUNKS, place) or b"")
            inode, response.next = int.from_bytes(place[:8], "big"), key
            for part in (one for one in chunk.slices if one.address == address):
                del part.pieces[:]
                size += part.length
                response.staged.add(inode=inode, index=chunk.index, slice=part)
    return response


def _sessions(tree: Tree) -> list[pb.Session]:
    return [pb.Session.FromString(value) for _, value in tree.scan(Space.FS_SESSIONS)]


class Claims:
    """The slices that mounts are uploading. Claims only spare work, so they are only in memory."""

    def __init__(self) -> None:
        self._until_s: dict[str, dict[int, float]] = {}

    def move(self, tree: Tree, request: pb.MoveStaged) -> pb.Response:
        """Commands neither claim slices nor leave any to the mounts."""
        settle(tree, request)
        now_s, known = time.monotonic(), self._until_s.get(tree.system.uuid, {})
        claims = {address: until_s for address, until_s in known.items() if until_s > now_s}
        for given in (*request.moved, *request.stuck):
            claims.pop(given.slice.address, None)
        claimed = {*request.busy, *claims} if tree.session else set()
        response = waiting(tree, request, claimed, len(claimed))
        if tree.session:
            claims |= {one.slice.address: now_s + CLAIM_S for one in response.staged}
        self._until_s[tree.system.uuid] = claims
        return response
