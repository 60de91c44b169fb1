# SPDX-License-Identifier: BSD-3-Clause
"""Records that a volume is a mix of two states, from the start of a rewrite in place to its end."""

from typing import Any

from gateway import volume_rules
from gateway.held import PROMOTED
from gateway.mds.doors.answers import answer
from gateway.mds.doors.context import Context
from gateway.mds.store import Transaction
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import block_sizes, epochs, hosts, leases, losses, openings, states, tree
from gateway.mds.volumes.unfinished import TEXT_MAX
from gateway.proto import cluster_pb2 as cl
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc.service import Peer, Reply
from gateway.unfinished import RECOVERY, REPLICATION, ROLLBACK

SOURCE_MAX = 1024


async def mark(context: Context, request: Any, _: bytes, peer: Peer) -> Reply:
    def transaction(txn: Transaction) -> cl.MarkRollbackResponse:
        if request.operation == RECOVERY:
            return _release(txn, tree.find_volume(txn, request.fileName, context.caller(request)))
        found = tree.find_open_to_io(txn, request.fileName, context.caller(request))
        if request.operation == PROMOTED:
            return _supersede(txn, found.info, request.source[:SOURCE_MAX])
        if found.info.epoch != request.epoch:
            raise RefusalError(ns.kEpochTooOld, f"another client has taken {found.path} over")
        if request.incomplete:
            return _begin(txn, found, request, context.clock())
        found.info.ClearField("partialRollback")
        found.info.ClearField("rewrite")
        tree.put(txn, found.info)
        # Only now: a new block size makes a gateway reopen the volume.
        block_sizes.roll_back(txn, found.info, request.source)
        return cl.MarkRollbackResponse(statusCode=ns.kOK)

    work = context.run(transaction)
    return await answer("MarkRollback", work, cl.MarkRollbackResponse, request, peer)


def _supersede(txn: Transaction, info: ns.FileInfo, promotion: str) -> cl.MarkRollbackResponse:
    """Holds a volume once for each promotion, so that a running job cannot undo `volume accept`."""
    if info.promotion != promotion:
        info.promotion = promotion
        tree.put(txn, info)
        losses.hold(txn, info, PROMOTED)
    return cl.MarkRollbackResponse(statusCode=ns.kOK)


def _release(txn: Transaction, found: tree.Found) -> cl.MarkRollbackResponse:
    """Ends a hold, also in the recycle bin. The mark of a rewrite stays.

    A client from before the recovery may know segments that the store does not, so none remains.
    """
    if found.info.held:
        found.info.ClearField("held")
        epochs.raise_epoch(txn, found.info)
        leases.end_all(txn, found.info.id)
        hosts.outdate(txn, found.info.id)
    return cl.MarkRollbackResponse(statusCode=ns.kOK)


def _begin(
    txn: Transaction, found: tree.Found, request: cl.MarkRollbackRequest, clock: leases.Clock
) -> cl.MarkRollbackResponse:
    """Sets the mark, and reports what the caller has to wait for before it writes."""
    info, name = found.info, request.operation[:TEXT_MAX] or ROLLBACK
    operation = volume_rules.rewrite(take_over=request.take_over, resumes=info.partialRollback)
    states.check(txn, found, operation, states.OWN if name == REPLICATION else ())
    wanted = ns.Rewrite(operation=name, source=request.source[:SOURCE_MAX])
    if not info.partialRollback or info.rewrite != wanted:
        info.rewrites += 1
        info.partialRollback = True
        info.rewrite.CopyFrom(wanted)
        tree.put(txn, info)
    leases_us = [
        leases.remaining_us(session, clock)
        for session in leases.of_file(txn, info.id)
        if leases.is_live(session, clock) and openings.must_leave(info, session)
    ]
    return cl.MarkRollbackResponse(
        statusCode=ns.kOK,
        readers_ms=-(-max(leases_us, default=0) // 1000),
        snapshot_pending=any(record.pending for record in tree.taken(txn, info)),
    )
