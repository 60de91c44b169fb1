# SPDX-License-Identifier: BSD-3-Clause
"""Decides whether a session may become a volume's writer, and makes it so (decision 22)."""

from gateway.mds.store import Transaction
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import epochs, hosts, leases
from gateway.mds.volumes.tree import full_path
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st


def _check_takeover(
    txn: Transaction,
    info: ns.FileInfo,
    request: ns.IncreaseFileEpochRequest,
    record: st.SessionRecord | None,
    clock: leases.Clock,
) -> bool:
    """Whether the epoch has yet to be raised. Refuses (kEpochTooOld) a numbered request if somebody
    writes who opened the volume later, and one whose clients have written before if somebody else
    has since."""
    has_it = record is not None and bool(record.epoch) and record.epoch == info.epoch
    if has_it and (request.numbered or _names_predecessor(request)):
        return False  # the answer was lost
    if request.orClosed and not request.orExpired:
        raise RefusalError(
            ns.kEpochTooOld, f"a fenced client of {full_path(txn, info)} may be back"
        )
    others = leases.of_file(txn, info.id) if request.orClosed else []
    others = [other for other in others if leases.may_be_live(other, clock)]
    if any(0 < other.epoch == info.epoch and not other.closed for other in others):
        raise RefusalError(ns.kFileOccupied, f"the writer of {full_path(txn, info)} has it open")
    if _names_predecessor(request) and request.since != info.epoch:
        raise RefusalError(
            ns.kEpochTooOld, f"another client has written to {full_path(txn, info)} in the meantime"
        )
    if request.numbered and record is None:
        raise leases.unknown_session(request.sessionID, full_path(txn, info))
    if request.numbered and record is not None and record.number <= info.epoch:
        raise RefusalError(
            ns.kEpochTooOld,
            f"{full_path(txn, info)} is being written by a client that opened it later",
        )
    if not (request.force or _is_gateway(record)):
        hosts.refuse_takeover(txn, info, record.number if record and request.numbered else 0)
    return True


def _is_gateway(record: st.SessionRecord | None) -> bool:
    return record is not None and bool(record.process.gateway)


def _names_predecessor(request: ns.IncreaseFileEpochRequest) -> bool:
    return request.HasField("since") and not request.orClosed


def would_fence(
    txn: Transaction, info: ns.FileInfo, request: ns.IncreaseFileEpochRequest, clock: leases.Clock
) -> bool:
    """Whether `take_over` would stop another session that may be writing, with or without a lease.
    Refuses what `take_over` refuses."""
    record = leases.lookup(txn, info.id, request.sessionID) if request.sessionID else None
    return _check_takeover(txn, info, request, record, clock) and any(
        0 < other.epoch == info.epoch or leases.adopts_epoch(other)
        for other in leases.of_file(txn, info.id)
        if not other.closed and other.session_id != request.sessionID
    )


def take_over(
    txn: Transaction, info: ns.FileInfo, request: ns.IncreaseFileEpochRequest, clock: leases.Clock
) -> None:
    """Makes the session the one that writes, and its epoch the volume's."""
    session_id = request.sessionID
    record = leases.lookup(txn, info.id, session_id) if session_id else None
    if not _check_takeover(txn, info, request, record, clock):
        return
    writers = [*(info.writers if _names_predecessor(request) else ()), request.opening]
    number = record.number if record is not None and request.numbered else 0
    epochs.raise_epoch(txn, info, number, writers)
    if not _is_gateway(record):
        hosts.outdate(txn, info.id)
    if record is not None:
        record.epoch = info.epoch
        leases.put(txn, record)
    elif not session_id:  # libcurve gives the epoch to its open session, which may be any of these
        for other in leases.of_file(txn, info.id):
            if other.opened_epoch and not other.watches:
                other.opened_epoch = info.epoch
                leases.put(txn, other)
