# SPDX-License-Identifier: BSD-3-Clause
"""IO limits. A volume's record has its own limits, and its pool's record has the defaults."""

from collections.abc import Iterable

from gateway import limits
from gateway.mds.copysets import pool
from gateway.mds.store import Transaction
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import rules
from gateway.proto import limits_pb2
from gateway.proto import nameserver2_pb2 as ns


def resolved(txn: Transaction, info: ns.FileInfo) -> ns.FileInfo:
    """A copy of `info` for a reply, with the limits that apply. It must not be stored."""
    if info.fileType == ns.INODE_DIRECTORY:
        return info
    reply = ns.FileInfo()
    reply.CopyFrom(info)
    reply.inheritedLimits = 0
    if info.HasField("link"):  # it has no pool
        reply.chunkSize = rules.CHUNK_SIZE  # see links.create
        return reply
    applied = {limit.type: limit for limit in info.throttleParams.throttleParams}
    record = pool.find(txn, info.poolset)
    defaults = record.limits if record is not None else ()
    for default in defaults:
        own = applied.get(default.type)
        if own is None or (own.byUser and not _is_within(own, default)):
            applied[default.type] = default
            reply.inheritedLimits |= 1 << default.type
    if reply.inheritedLimits:
        reply.throttleParams.ClearField("throttleParams")
        reply.throttleParams.throttleParams.extend(applied.values())
    return reply


def _is_within(limit: ns.ThrottleParams, bound: ns.ThrottleParams) -> bool:
    """Whether `limit` never admits more than `bound`."""
    burst_fits = limit.burst <= bound.limit or (
        limit.burst <= bound.burst and limit.burstLength <= bound.burstLength
    )
    return 0 < limit.limit <= bound.limit and burst_fits


def inherit(new: ns.FileInfo, old: ns.FileInfo) -> None:
    """Gives `new` the own limits of `old`, except for the kinds that it has itself."""
    own = {limit.type for limit in new.throttleParams.throttleParams}
    for limit in old.throttleParams.throttleParams:
        if limit.type not in own:
            new.throttleParams.throttleParams.append(limit)


def changed(
    present: Iterable[ns.ThrottleParams], change: limits_pb2.LimitChange
) -> list[ns.ThrottleParams]:
    """The limits after a change. Refuses (kParaError) a limit that is not valid."""
    by_type = {p.type: p for p in present}
    fixed = {kind: p for kind, p in by_type.items() if change.asUser and not p.byUser}
    by_type = {} if change.clear else {t: p for t, p in by_type.items() if t not in change.remove}
    for limit in change.put:
        burst, seconds = limit.burst or None, limit.burstLength or None
        kind, exempts = limits.KINDS[limit.type - 1], not (limit.limit or burst or seconds)
        if not exempts and (why := limits.problem(kind, limit.limit, burst, seconds)):
            raise RefusalError(ns.kParaError, why)
        by_type[limit.type] = stored = ns.ThrottleParams.FromString(limit.SerializeToString())
        stored.ClearField("byUser")
        if change.asUser:
            stored.byUser = True
    by_type |= fixed
    return [ns.ThrottleParams.FromString(by_type[t].SerializeToString()) for t in sorted(by_type)]
