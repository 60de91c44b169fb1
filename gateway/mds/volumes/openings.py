# SPDX-License-Identifier: BSD-3-Clause
"""Applies the table of rules to the requests that begin or continue a client's use of a volume."""

from gateway import volume_rules
from gateway.mds.store import Transaction
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import leases, states, tree
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.unfinished import mark_of
from gateway.volume_rules import Operation


def check_open(txn: Transaction, found: tree.Found, request: ns.OpenFileRequest) -> None:
    """An unfinished volume is open to the process in its mark, or to any if the mark has none."""
    if not request.allowsMixed:
        operation = Operation.OPEN if request.links else Operation.OPEN_NO_LINKS
    elif not request.watches or tree.is_snapshot(found.info):
        operation = Operation.INSPECT
    else:
        resumes = found.info.partialRollback
        operation = volume_rules.rewrite(take_over=not request.onlyWriter, resumes=resumes)
    mark = mark_of(found.info)
    is_own = mark is None or mark.pid in (0, request.process.pid)
    states.check(txn, found, operation, states.OWN if is_own else ())


def check_takeover(
    txn: Transaction, found: tree.Found, request: ns.IncreaseFileEpochRequest
) -> None:
    """The volume may have been marked since the client opened it. libcurve opens it afterwards."""
    operation = Operation.OPEN if request.sessionID else Operation.OPEN_NO_LINKS
    forced = Operation.FORCE_REWRITE
    states.check(txn, found, forced if request.allowsMixed else operation, states.OWN)
    if not request.allowsMixed:
        states.check(txn, found, Operation.TAKE_OVER)
    if found.info.link.generation:
        session = leases.find(txn, found, request.sessionID)
        if has_former_image(found.info, session):
            raise RefusalError(ns.kEpochTooOld, f"{found.path} is linked to another image now")


def note_takeover(
    txn: Transaction, info: ns.FileInfo, request: ns.IncreaseFileEpochRequest
) -> None:
    """Readers need their leases while the new writer can begin a rewrite."""
    if request.allowsMixed:
        info.rewriterEpoch = info.epoch
        tree.put(txn, info)


def note_close(txn: Transaction, info: ns.FileInfo, session_id: str) -> None:
    """Undoes `note_takeover` when that writer closes the volume."""
    session = leases.lookup(txn, info.id, session_id) if info.rewriterEpoch else None
    if session is not None and session.epoch == info.rewriterEpoch:
        info.ClearField("rewriterEpoch")
        tree.put(txn, info)


def has_former_image(info: ns.FileInfo, session: st.SessionRecord | None) -> bool:
    """Whether the volume was linked to another Ceph image after this session began."""
    return session is not None and session.rewrites < info.link.generation


def is_outdated(info: ns.FileInfo, session: st.SessionRecord) -> bool:
    """Whether a rewrite has begun since this reader opened the volume. That still counts after the
    rewrite, because the reader has seen the previous content."""
    if has_former_image(info, session):
        return True
    return session.rewrites < info.rewrites and not (session.epoch or session.snapshot)


def must_leave(info: ns.FileInfo, session: st.SessionRecord | None) -> bool:
    """Whether the session could read a mix of two states. One with an epoch is either that of the
    rewrite, or the chunkservers refuse it."""
    if info.held or (session is not None and is_outdated(info, session)):
        return True
    return info.partialRollback and not (session and (session.epoch or session.snapshot))


def evict(
    txn: Transaction, found: tree.Found, request: ns.ReFreshSessionRequest
) -> ns.ReFreshSessionResponse | None:
    """Returns the reply that stops the IO of a reader because of a rewrite. None: the lease may be
    renewed."""
    if not request.sessionID:  # this begins a session
        states.check(txn, found, Operation.OPEN_NO_LINKS, states.OWN)
    session = leases.lookup(txn, found.info.id, request.sessionID)
    allows_mixed = request.allowsMixed and not has_former_image(found.info, session)
    if allows_mixed and session is not None:
        leases.outlast_rewrites(txn, session, found.info)
    if allows_mixed or not must_leave(found.info, session):
        return None
    if request.HasField("allowsMixed"):
        # The reply can be lost, so the session lasts until the client closes it.
        return ns.ReFreshSessionResponse(statusCode=ns.kEpochTooOld, sessionID=request.sessionID)
    # libcurve reads without a lease, and stops only for a deleted volume.
    if session is not None:
        leases.end(txn, session)
    return ns.ReFreshSessionResponse(statusCode=ns.kFileNotExists, sessionID=request.sessionID)
