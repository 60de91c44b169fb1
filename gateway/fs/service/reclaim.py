# SPDX-License-Identifier: BSD-3-Clause
"""The transactions that free space: purges, truncations, garbage and compaction."""

from collections.abc import Sequence

from gateway.fs.service import chunks
from gateway.fs.service.expiry import SETTLE_NS
from gateway.fs.service.tree import STEP_KEYS, Tree
from gateway.mds.store import Space, u64
from gateway.proto import fs_pb2 as pb

GARBAGE_PAGE = 32
FRAGMENTED_PAGE = 32
UNLINKED_PAGE = 1000
SECOND_PASS_S = 3600


def unlinked(tree: Tree, after: int) -> list[int]:
    """Some inodes without a name, in ascending order."""
    found = tree.scan(Space.FS_UNLINKED, after=u64(after), limit=UNLINKED_PAGE)
    return [int.from_bytes(key, "big") for key, _ in found]


def hold(tree: Tree, numbers: Sequence[int]) -> None:
    """These unlinked inodes are open, so nobody should wait for their space."""
    for inode in filter(None, map(tree.find, numbers)):
        if not inode.held:
            inode.held = True
            tree.save(inode)


def purge(tree: Tree, numbers: Sequence[int]) -> int:
    """Removes records of these inodes for one step. Returns how many of the inodes are gone."""
    budget = STEP_KEYS
    for done, number in enumerate(numbers):
        if (inode := tree.find(number)) is not None:
            budget -= _strip(tree, inode, budget)
            if budget <= 0:
                inode.held = False
                inode.state = pb.Inode.PURGING  # a reader must not take the rest for the file
                tree.save(inode)
                return done
            tree.remove(inode)
            if inode.cuts:
                tree.delete(Space.FS_TRUNCATED, u64(number))
        tree.delete(Space.FS_UNLINKED, u64(number))
        if (budget := budget - 2) <= 0:
            return done + 1
    return len(numbers)


def _strip(tree: Tree, inode: pb.Inode, limit: int) -> int:
    """Returns the cost of the work, which is less than `limit` only if nothing is left."""
    found, following = chunks.step(tree, inode, 0, limit)
    for chunk in found:
        chunks.drop(tree, inode, chunk)
    if following is not None:
        return limit
    names = list(tree.scan(Space.FS_XATTRS, u64(inode.id), limit=limit - len(found)))
    for name, _ in names:
        tree.delete(Space.FS_XATTRS, u64(inode.id) + name)
    size = sum(chunk.ByteSize() for chunk in found)
    return len(found) + len(names) + STEP_KEYS * size // chunks.STEP_BYTES


def sweep(tree: Tree) -> bool:
    """Continues a truncation. Returns whether there was one."""
    for key, _ in tree.scan(Space.FS_TRUNCATED, limit=1):
        if (inode := tree.find(int.from_bytes(key, "big"))) is not None and inode.cuts:
            chunks.sweep(tree, inode)
            tree.save(inode)
        else:
            tree.delete(Space.FS_TRUNCATED, key)
        return True
    return False


def due_garbage(tree: Tree, space: Space = Space.FS_GARBAGE) -> list[pb.Garbage]:
    now, found = u64(tree.service_ns // 10**9 + 1), []
    for key, value in tree.scan(space, limit=GARBAGE_PAGE):
        if key < now:
            found.append(pb.Garbage.FromString(value))
            found[-1].key = key
    return found


def fragmented(tree: Tree, after: bytes) -> pb.Response:
    """A page of the chunks that should be compacted."""
    keys = [key for key, _ in tree.scan(Space.FS_FRAGMENTED, after=after, limit=FRAGMENTED_PAGE)]
    response = pb.Response(next=keys[-1] if len(keys) == FRAGMENTED_PAGE else b"")
    for key in keys:
        inode, index = int.from_bytes(key[:8], "big"), int.from_bytes(key[8:], "big")
        response.fragmented.add(inode=inode, first=index, count=1)
    return response


def reclaimed(tree: Tree, request: pb.Keys, space: Space = Space.FS_GARBAGE) -> pb.Response:
    """The data of this garbage has been deleted."""
    for key in request.keys[:GARBAGE_PAGE]:
        if (value := tree.get(space, key)) is None:
            continue
        tree.delete(space, key)
        garbage = pb.Garbage.FromString(value)
        totals, size = tree.totals, sum(one.end - one.start for one in garbage.ranges)
        if not garbage.reserved and space == Space.FS_TRIMS:
            totals.trims -= size
        elif not garbage.reserved:
            if not 0 <= tree.service_ns - totals.freed_ns < SETTLE_NS:
                totals.freed, totals.freed_ns = 0, tree.service_ns
            totals.freed += size
            totals.garbage -= size
        elif not garbage.repeated:
            garbage.repeated = True
            tree.add_garbage(garbage, SECOND_PASS_S, space)
    return pb.Response()
