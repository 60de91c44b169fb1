# SPDX-License-Identifier: BSD-3-Clause
"""An UNMAP has a batch of its ranges in flight together."""

import random

from interop.test_iscsi_fencing import (
    FENCES,
    KEY_A,
    KEY_B,
    NEW,
    OLD,
    UNALLOCATED_LBA,
    _connect,
    _good,
    _received,
    _reserve_out,
    _reset,
    _statuses,
    make,  # noqa: F401 - a fixture
)
from support import raw_iscsi as raw
from support import scsi
from support.iscsi import Lun
from support.stack import hanging

BATCH, BLOCKS = 32, 256
EVERY_BLOCK = [(8 * n, 8) for n in range(BLOCKS)]
ZEROS = bytes(4096)


def _unmap(ranges):
    data = scsi.unmap_list(ranges)
    return scsi.unmap(len(data)), data


def _fill(session):
    _good(session, scsi.write16(0, 8 * BLOCKS), OLD * BLOCKS)


def _blocks(session, lba=0, count=BLOCKS):
    data = _good(session, scsi.read16(lba, 8 * count), in_length=4096 * count)
    return [data[at : at + 4096] for at in range(0, len(data), 4096)]


def test_overlapping_lists_leave_zeros_and_share_their_commits(targets, target):
    """The commands want more IOs in flight than a LUN allows."""
    rng, model = random.Random(1), bytearray(OLD * BLOCKS)
    lists = [[(rng.randrange(2000), rng.randrange(4)) for _ in range(64)] for _ in range(12)]
    lists[0] += [(3, 30), (3, 30), (16, 64)]
    for lba, count in (one for ranges in lists for one in ranges):
        model[512 * lba : 512 * (lba + count)] = bytes(512 * count)
    with _connect(target, "a") as session:
        _fill(session)
        tasks = [session.submit(*_unmap(ranges)) for ranges in lists]
        assert _statuses(session, tasks) == {scsi.GOOD}
        assert b"".join(_blocks(session)) == model
        _fill(session)
        before = targets.stack.chunkserver_metric("wal_batches_total")
        _good(session, *_unmap(EVERY_BLOCK))
        assert targets.stack.chunkserver_metric("wal_batches_total") - before < BLOCKS / 2
        assert _blocks(session) == [ZEROS] * BLOCKS


def test_timed_out_batch_blocks_all_its_ranges_and_is_the_last(make):  # noqa: F811
    cluster = make("1")
    _fill(cluster.a)
    with hanging(cluster.targets.storage):
        assert cluster.a.run(*_unmap(EVERY_BLOCK)).status == scsi.BUSY
        assert cluster.a.run(scsi.write16(8 * (BATCH - 1), 8), NEW).status == scsi.BUSY
    assert _blocks(cluster.a) == [ZEROS] * BATCH + [OLD] * (BLOCKS - BATCH)


def test_aborted_unmap_starts_no_further_batch(make):  # noqa: F811
    cluster = make()
    _fill(cluster.a)
    with hanging(cluster.targets.storage):
        cluster.a.submit(*_unmap(EVERY_BLOCK))
        _received(cluster.a)
        assert cluster.a.wait([cluster.a.manage(raw.ABORT_TASK_SET)])
    assert _blocks(cluster.b)[BATCH:] == [OLD] * (BLOCKS - BATCH)


def test_preemption_waits_for_the_batch_that_was_sent(make):  # noqa: F811
    cluster = make("1")
    _fill(cluster.a)
    with hanging(cluster.targets.storage):
        assert cluster.a.run(*_unmap(EVERY_BLOCK)).status == scsi.BUSY
        fence = cluster.b.run(*_reserve_out(scsi.PREEMPT_AND_ABORT, KEY_B, KEY_A))
        assert fence.status == scsi.BUSY
    FENCES["preempt-and-abort"](cluster.b)
    _fill(cluster.b)
    assert _blocks(cluster.b) == [OLD] * BLOCKS


def test_reset_drops_the_ranges_that_wait_for_an_allocation(targets):
    """A clone needs a segment of its own to hide its parent's data."""
    targets.volume("parent", "4G")
    with _connect(targets.target([Lun("parent")]), "a") as session:
        _good(session, scsi.write16(UNALLOCATED_LBA, 32), OLD * 4)
    targets.stack.copygate("snapshot", "create", "parent@a")
    targets.stack.copygate("clone", "parent@a", "disk")
    with _connect(targets.target(), "a") as session:
        _good(session, scsi.write16(0, 8), OLD)
        with hanging(targets.stack.mds):
            session.submit(*_unmap([(0, 8), (UNALLOCATED_LBA, 8), (UNALLOCATED_LBA + 16, 8)]))
            _received(session)
            _reset(session)
        _good(session, scsi.write16(UNALLOCATED_LBA + 24, 8), NEW)
        assert _blocks(session, UNALLOCATED_LBA, 4) == [OLD, OLD, OLD, NEW]


def test_unmap_fails_if_one_range_of_a_batch_fails(targets, target):
    """Zeroing a part of a block needs the rest, which is damaged."""
    with _connect(target, "a") as session:
        _good(session, scsi.write16(0, 24), OLD + NEW + OLD)
        targets.storage.stop()
        [file] = targets.stack.data.glob("chunks/*/chunk_*")
        with file.open("r+b") as chunk:
            chunk.seek(chunk.read().index(NEW))
            chunk.write(b"damage" * 100)
        targets.storage.start()
        assert _blocks(session, 0, 1) == [OLD]
        assert session.run(*_unmap([(0, 8), (9, 1), (16, 8)])).key == scsi.MEDIUM_ERROR
