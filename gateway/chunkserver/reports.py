# SPDX-License-Identifier: BSD-3-Clause
"""What a chunkserver reports, as the messages of its heartbeat."""

from collections.abc import Iterable
from itertools import islice
from typing import cast

from gateway.proto import cluster_pb2 as cl
from gateway.proto.nameserver2_pb2 import Transport
lazy from gateway.chunkserver.engine_api import BadBlock, Copyset, Difference, Stats

LEADER = "leader"
RETIRED = "retired"
ASKING_MAX_S = 3600
LISTED = 64
"""Differing chunks in a heartbeat."""
NEARLY_FULL = 0.1
"""Of the disk, or of its inodes, is left."""


def copyset_report(
    copyset: Copyset, stored_bytes: int | None = None, asking_s: float | None = None
) -> cl.CopysetReport:
    """How a replica is; what a leader knows of the others only by one that serves."""
    leads = copyset.role == LEADER and copyset.ready
    report = cl.CopysetReport(
        logical_pool_id=copyset.pool,
        copyset_id=copyset.copyset,
        leader=leads,
        applied_index=copyset.applied_index,
        member_id=copyset.member,
        term=copyset.term,
        last_index=copyset.last_index,
        silent=copyset.role == RETIRED or None,
        stored_bytes=stored_bytes,
        last_term=copyset.last_term,
        durable_index=copyset.durable_index,
        incomplete=copyset.incomplete or None,
        asking_ms=None if asking_s is None else int(1000 * min(asking_s, ASKING_MAX_S)),
        idle=(asking_s is not None and copyset.idle and not copyset.leader) or None,
    )
    if not leads:
        return report
    report.members_index = copyset.members_index
    report.members_committed = copyset.members_committed
    for member in copyset.members:
        report.members.add(member_id=member.id, learner=member.learner)
    for other in copyset.progress:
        is_behind = other.copying or other.match < copyset.last_index
        report.progress.add(
            member_id=other.id,
            match_index=other.match,
            heard_ms_ago=other.heard_ms_ago,
            copying=other.copying,
            left_bytes=other.left_bytes if is_behind else None,
            sent_bytes=other.sent_bytes,
        )
    return report


def replica_state(copyset: Copyset) -> cl.ReplicaState:
    """How far the log of a replica goes, for a start."""
    return cl.ReplicaState(
        logical_pool_id=copyset.pool,
        copyset_id=copyset.copyset,
        member_id=copyset.member,
        term=copyset.term,
        last_index=copyset.last_index,
        incomplete=copyset.incomplete or None,
    )


def scrub_report(
    stats: Stats, bad_blocks: Iterable[BadBlock], differences: Iterable[Difference] = ()
) -> cl.ScrubReport:
    """How far the scrub is, and some of the bad blocks and differences that are known."""
    scrub = stats.scrub
    proven = (one for one in differences if one.blocks)
    report = cl.ScrubReport(
        rate=scrub.rate,
        running=scrub.running,
        request=scrub.request,
        queued_request=scrub.queued,
        completed_request=scrub.completed,
        started_s=scrub.started_s,
        completed_s=scrub.completed_s,
        checked_blocks=scrub.checked,
        skipped_blocks=scrub.skipped,
        found_blocks=scrub.found,
        omitted_chunks=scrub.omitted,
        bad_blocks=scrub.bad_blocks,
        bad_blocks_more=scrub.bad_blocks_more,
        differing_chunks=scrub.differing,
        differing_more=scrub.differing_more,
        differing=[cl.DifferingChunk(**one._asdict()) for one in islice(proven, LISTED)],
        replaced_chunks=scrub.replaced,
        uncompared_copysets=scrub.uncompared,
    )
    for bad in bad_blocks:
        report.bad.add(
            logical_pool_id=bad.pool,
            copyset_id=bad.copyset,
            chunk_id=bad.chunk,
            file_id=bad.file_id,
            offset=bad.offset,
            shown_first=bad.shown_first,
            shown_end=bad.shown_end,
        )
    return report


def space_report(stats: Stats) -> cl.SpaceReport:
    """What room the disk has."""
    few_inodes = stats.free_inodes < NEARLY_FULL * stats.total_inodes
    return cl.SpaceReport(
        shortage=cast("cl.SpaceReport.Shortage.ValueType", stats.shortage),
        nearly_full=few_inodes or stats.room_bytes < NEARLY_FULL * stats.capacity_bytes,
        room_bytes=stats.room_bytes,
        free_inodes=stats.free_inodes,
        total_inodes=stats.total_inodes,
    )


def transport_report(stats: Stats) -> Transport | None:
    """Which connections use RDMA. None if it is off."""
    return Transport(**stats.transport._asdict()) if stats.transport else None
