# SPDX-License-Identifier: BSD-3-Clause
"""The scrub, in which chunkservers verify all their blocks and compare their replicas."""

import threading
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from gateway import cancellation
from gateway.base.progress import Monitor, NoticeCallback, ProgressCallback
from gateway.base.session import Session
from gateway.proto import cluster_pb2 as cl
from gateway.units import format_size

BLOCK = 4096
POLL_S = 0.5
COMPARE_S = 10.0
"""A comparison that had to be postponed resumes within this time, once all replicas are online."""
SHOWS_PRESENT = 2**64 - 1


@dataclass(frozen=True, slots=True)
class BadBlock:
    """A damaged block, or a chunk with damaged metadata. Offsets are in bytes."""

    volume: str | None
    volume_id: int | None
    volume_offset: int | None
    chunk: int
    copyset: str
    offset: int | None
    metadata: bool
    snapshots: tuple[str, ...] = ()
    """The paths of the snapshots that hold the block."""
    only_in_snapshots: bool = False
    """The volume itself has other data at this offset."""
    inherited: bool = False
    """This entry repeats a block for a clone, or a clone's snapshot, that depends on a damaged
    snapshot. The clone may have its own data at this offset."""


@dataclass(frozen=True, slots=True)
class DifferingChunk:
    """A chunk whose replicas differ, although each matches its own checksums."""

    volume: str | None
    volume_id: int | None
    volume_offset: int | None
    """Of one of the blocks that differ, in bytes."""
    chunk: int
    copyset: str
    blocks: int
    only_in_snapshots: bool
    """The volume itself is the same on all replicas."""
    majority: bool
    """Most replicas agree, so the others are repaired."""


@dataclass(frozen=True, slots=True)
class Scrub:
    """The current or last pass of a chunkserver. Sizes are in bytes and times in ISO 8601."""

    rate: int
    """Bytes per second. 0: the scrub is disabled."""
    running: bool
    request: int | None
    completed_request: int | None
    started: str | None
    completed: str | None
    checked: int
    skipped: int
    found: int
    """Bad blocks that this pass discovered."""
    bad_blocks: int
    """All known bad blocks."""
    bad_blocks_more: bool
    """There are more bad blocks than the chunkserver can count."""
    bad: tuple[BadBlock, ...]
    """Some of the bad blocks."""
    omitted_chunks: int = 0
    """Chunks that the last complete pass could not check, or could not give their parity."""
    differing_chunks: int = 0
    """Chunks that are known to differ from another replica."""
    differing_more: bool = False
    """There are more of them than the chunkserver can count."""
    differing: tuple[DifferingChunk, ...] = ()
    """Some of them."""
    replaced_chunks: int = 0
    """Chunks that took the content of the majority since the pass began."""
    uncompared_copysets: int = 0
    """Copysets that are not compared yet. That follows as soon as all their replicas can answer."""


@dataclass(frozen=True, slots=True)
class ScrubRequest:
    """A pass that was requested from these chunkservers."""

    request: int
    chunkservers: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class ScrubResult:
    """The completed pass of the chunkserver with this ID."""

    id: int
    scrub: Scrub
    online: bool


def iso_time(seconds: int) -> str | None:
    """Converts seconds since 1970 to ISO 8601. The MDS reports "never" as 0."""
    return datetime.fromtimestamp(seconds, UTC).isoformat() if seconds else None


def describe(scrub: cl.ScrubReport) -> Scrub:
    """Converts a chunkserver's report of its scrub."""
    return Scrub(
        rate=scrub.rate,
        running=scrub.running,
        request=scrub.request or None,
        completed_request=scrub.completed_request or None,
        started=iso_time(scrub.started_s),
        completed=iso_time(scrub.completed_s),
        checked=scrub.checked_blocks * BLOCK,
        skipped=scrub.skipped_blocks * BLOCK,
        found=scrub.found_blocks,
        bad_blocks=scrub.bad_blocks,
        bad_blocks_more=scrub.bad_blocks_more,
        bad=tuple(map(_bad_block, scrub.bad)),
        omitted_chunks=scrub.omitted_chunks,
        differing_chunks=scrub.differing_chunks,
        differing_more=scrub.differing_more,
        differing=tuple(map(_differing_chunk, scrub.differing)),
        replaced_chunks=scrub.replaced_chunks,
        uncompared_copysets=scrub.uncompared_copysets,
    )


def differences(reports: Iterable[Scrub | None]) -> list[DifferingChunk]:
    """Each listed chunk once. A replica that was added after a tie wrongly sees a majority."""
    listed = [chunk for scrub in filter(None, reports) for chunk in scrub.differing]
    by_id = {chunk.chunk: chunk for chunk in sorted(listed, key=lambda c: not c.majority)}
    return [by_id[number] for number in sorted(by_id)]


def summary(scrub: Scrub | None) -> str:
    """The running or last pass in a few words."""
    if scrub is None:
        return "-"
    if not scrub.rate:
        return "off"
    if scrub.running:
        return f"running, {format_size(scrub.checked)}"
    omitted = f", {scrub.omitted_chunks} chunks omitted" if scrub.omitted_chunks else ""
    if scrub.uncompared_copysets:
        omitted += f", {scrub.uncompared_copysets} copysets to compare"
    return (f"{scrub.completed[:16].replace('T', ' ')} UTC" if scrub.completed else "-") + omitted


def _bad_block(bad: cl.BadBlock) -> BadBlock:
    return BadBlock(
        volume=bad.volume or None,
        volume_id=bad.file_id or None,
        volume_offset=bad.volume_offset if bad.HasField("volume_offset") else None,
        chunk=bad.chunk_id,
        copyset=f"{bad.logical_pool_id}-{bad.copyset_id}",
        offset=bad.offset if bad.HasField("offset") else None,
        metadata=not bad.HasField("offset"),
        snapshots=tuple(f"{bad.volume}@{name}" for name in bad.snapshots),
        only_in_snapshots=0 < bad.shown_end < SHOWS_PRESENT,
        inherited=bool(bad.volume) and not bad.file_id,
    )


def _differing_chunk(chunk: cl.DifferingChunk) -> DifferingChunk:
    return DifferingChunk(
        volume=chunk.volume or None,
        volume_id=chunk.file_id or None,
        volume_offset=chunk.volume_offset if chunk.HasField("volume_offset") else None,
        chunk=chunk.chunk_id,
        copyset=f"{chunk.logical_pool_id}-{chunk.copyset_id}",
        blocks=chunk.blocks,
        only_in_snapshots=chunk.only_in_snapshots,
        majority=chunk.majority,
    )


def start(session: Session, chunkservers: Sequence[int] | None = None) -> ScrubRequest:
    """Requests a pass from the chunkservers with these IDs, by default from all that are online."""
    if chunkservers is not None and not (chunkservers := tuple(chunkservers)):
        return ScrubRequest(0, ())
    reply = session.run(lambda mds: mds.start_scrub(chunkservers or ()))
    return ScrubRequest(reply.request, tuple(reply.chunkserver_ids))


def _is_in_use(server: cl.ChunkserverStatus) -> bool:
    return bool(server.address) and (server.online or server.copysets > 0)


@cancellation.operation
def wait(
    session: Session,
    request: ScrubRequest,
    *,
    progress: ProgressCallback | None = None,
    cancel: threading.Event | None = None,
    notice: NoticeCallback | None = None,
) -> Sequence[ScrubResult]:
    """Waits for the requested pass. `cancel` ends only the wait; the scrub continues.

    A chunkserver that is offline is waited for, unless another chunkserver has taken its address,
    or its replicas have all been replaced or given up.
    """
    monitor = Monitor(progress, cancel, notice)
    ids = list(request.chunkservers)
    reported: set[int] = set()
    left, patience_s = 0, COMPARE_S
    while True:
        status = monitor.persist(session.status)
        servers = {server.id: server for server in status.chunkservers}
        ids = [i for i in ids if i in servers and _is_in_use(servers[i])]
        waiting = [i for i in ids if servers[i].scrub.completed_request < request.request]
        monitor.report("scrubbing", len(ids) - len(waiting), len(ids), "chunkservers")
        before, left = left, sum(servers[i].scrub.uncompared_copysets for i in ids)
        patience_s = COMPARE_S if waiting or left < before else patience_s - POLL_S
        all_online = all(server.online for server in servers.values() if server.copysets)
        if not waiting and not (left and all_online and patience_s > 0):
            return [ScrubResult(i, describe(servers[i].scrub), servers[i].online) for i in ids]
        for i in waiting:
            if servers[i].HasField("scrub") and not servers[i].online and i not in reported:
                reported.add(i)
                monitor.notify(
                    f"chunkserver {i} is offline; its scrub resumes when it is back online"
                )
        monitor.sleep(POLL_S)
