# SPDX-License-Identifier: BSD-3-Clause
"""The inode numbers and addresses that sessions reserve. Neither is ever given out twice, so a late
write of an ended session harms no file."""

import errno
from collections.abc import Iterable, Sequence

from gateway.fs import layout
from gateway.fs.layout import Span
from gateway.fs.service.tree import Tree, refusal
from gateway.mds.store import Space, u64
from gateway.proto import fs_pb2 as pb

INODE_BUNDLE = 1024
RANGES_MAX = 4096


def reserve(tree: Tree, request: pb.Reserve) -> pb.Response:
    """Also takes back addresses that the session will not commit."""
    system, response, session = tree.system, pb.Response(), _session(tree)
    foreign, holes = layout.merged(spans(request.disown)), layout.merged(spans(request.abandon))
    held = [rest for span in spans(session.reserved) for rest in layout.outside(span, foreign)]
    kept = [rest for span in held for rest in layout.outside(span, holes)]
    tree.abandon([lost for span in held for lost in layout.outside(span, kept)])
    if request.inodes:
        response.inode_ids.start = system.next_inode
        response.inode_ids.end = system.next_inode = system.next_inode + INODE_BUNDLE
    if request.addresses:
        if system.volume_claim.issued and not system.data:  # an older copy could overwrite it
            raise refusal(errno.ENOSPC, "the pool has no room for the claim on the volume")
        if system.next_address + layout.BUNDLE > layout.CLAIM_AT or len(kept) >= RANGES_MAX:
            raise refusal(errno.ENOSPC, "the file system has no more addresses for data")
        response.addresses.start = system.next_address
        response.addresses.end = system.next_address = system.next_address + layout.BUNDLE
        kept.append((response.addresses.start, response.addresses.end))
    tree.save_system()
    _store(tree, session, kept)
    return response


def consume(tree: Tree, slices: Sequence[pb.Slice]) -> None:
    """Takes the addresses of new slices out of the session's reservation."""
    session = _session(tree)
    held = spans(session.reserved)
    for taken in map(layout.span_of, slices):
        if any(layout.outside(taken, held)):
            raise refusal(errno.EINVAL, "the session has not reserved the address of a slice")
        held = [rest for span in held for rest in layout.outside(span, [taken])]
    _store(tree, session, held)


def spans(ranges: Iterable[pb.Range]) -> list[Span]:
    return [(one.start, one.end) for one in ranges if one.start < one.end]


def _session(tree: Tree) -> pb.Session:
    if (value := tree.get(Space.FS_SESSIONS, u64(tree.session))) is None:
        raise refusal(errno.EIO, "the session has ended")
    return pb.Session.FromString(value)


def _store(tree: Tree, session: pb.Session, held: Sequence[Span]) -> None:
    del session.reserved[:]
    session.reserved.extend(pb.Range(start=start, end=end) for start, end in held)
    tree.put(Space.FS_SESSIONS, u64(session.id), session.SerializeToString())
