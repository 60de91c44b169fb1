# SPDX-License-Identifier: BSD-3-Clause
"""Scans and deletions of volumes with many segments ask for many chunks at once."""

import random
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.stack import hanging
from support.waiting import wait_until

from gateway.core import Client

KIB, MIB, GIB = 1 << 10, 1 << 20, 1 << 30
BLOCK, CHUNK = 4 * KIB, 16 * MIB
DATA = b"x" * BLOCK


def runs(blocks):
    """Sorted ranges of bytes from a set of block numbers."""
    found = []
    for block in sorted(blocks):
        if found and sum(found[-1]) == block * BLOCK:
            found[-1] = found[-1][0], found[-1][1] + BLOCK
        else:
            found.append((block * BLOCK, BLOCK))
    return found


def blocks_of(ranges):
    return {
        at // BLOCK for start, length, *_ in ranges for at in range(start, start + length, BLOCK)
    }


def data_of(volume, length, offset=0):
    extents = volume.block_status(length, offset)
    assert (extents[0].offset, sum(e.length for e in extents)) == (offset, length)
    return [e for e in extents if not e.hole]


def scatter(volume, rng, segments, count):
    """Writes short runs, some across the ends of chunks. Returns their blocks."""
    written = set()
    for _ in range(count):
        offset = rng.choice(segments) * GIB + rng.randrange(1, 64) * CHUNK
        offset += rng.choice([-2, 0, rng.randrange(4000)]) * BLOCK
        length = rng.randint(1, 20) * BLOCK
        volume.pwrite(b"x" * length, offset)
        written |= blocks_of([(offset, length)])
    return written


@pytest.mark.parametrize("stripes", [(), ("--stripe-unit", "1M", "--stripe-count", "4")])
def test_bulk_answers_equal_single_answers_and_the_model(stack, stripes):
    size, rng = 48 * GIB, random.Random(1)
    stack.copygate("volume", "create", "v", "48G", *stripes)
    with Client(stack.mds_address) as client:
        with client.open_volume("v") as writer:
            first = scatter(writer, rng, [0, 1, 5, 6, 40], 200)
            writer.pwrite(bytes(range(256)) * (3 * CHUNK // 256), 3 * GIB)
            first |= blocks_of([(3 * GIB, 3 * CHUNK)])
            number = stack.copygate_json("snapshot", "create", "v@a")["number"]
            second = scatter(writer, rng, [1, 2, 40, 47], 100)
            assert blocks_of(data_of(writer, size)) == first | second
        stack.copygate("clone", "v@a", "c")
        with client.open_volume("c") as writer:
            own = scatter(writer, rng, [0, 6, 9], 50)
        stack.chunkserver.kill()  # the log is replayed
        stack.chunkserver.start()
        for restart in (True, False):
            for path, blocks, inherited in (
                ("v@a", first, set()),
                ("v", first | second, set()),
                ("c", first | own, first - own),
            ):
                with client.open_volume(path, read_only=True) as reader:
                    found = data_of(reader, size)
                    assert blocks_of(found) == blocks
                    assert blocks_of(e for e in found if e.inherited) == inherited
                    assert blocks_of(reader.data_extents(size, 0)) == blocks
                    # A range within one stripe unit takes GetBlockStatus.
                    units = {block * BLOCK // MIB * MIB for block in blocks}
                    assert blocks_of(e for at in units for e in data_of(reader, MIB, at)) == blocks
                    start = rng.choice(sorted(blocks - {max(blocks)}))
                    part = data_of(reader, 2 * MIB + 5 * BLOCK, start * BLOCK)
                    assert blocks_of(part) == {b for b in blocks if start <= b < start + 517}
                    if path == "v":
                        assert reader.changes(number, size, 0) == runs(second)
            if restart:  # then only the chunk table knows the chunks
                stack.chunkserver.stop()
                stack.chunkserver.start()


def test_reader_sees_segments_that_were_allocated_since_its_last_scan(stack):
    stack.create_volume("v", "1T")
    with (
        Client(stack.mds_address) as client,
        client.open_volume("v") as writer,
        client.open_volume("v", read_only=True) as reader,
    ):
        offsets = []
        for segment in (500, 7, 1023):
            writer.pwrite(DATA, segment * GIB)
            offsets.append(segment * GIB)
            assert [e.offset for e in data_of(reader, 1024 * GIB)] == sorted(offsets)


def test_many_segments_are_scanned_and_deleted_in_bulk_despite_a_silent_leader(stack_factory):
    offsets = [segment * GIB + segment % 64 * CHUNK for segment in range(0, 600, 2)]
    stack = stack_factory(replicas=3)
    with Client(stack.mds_address) as client:
        stack.create_volume("v", "600G")
        with client.open_volume("v") as writer, ThreadPoolExecutor(16) as pool:
            list(pool.map(lambda offset: writer.pwrite(DATA, offset), offsets))
            number = stack.copygate_json("snapshot", "create", "v@a")["number"]
            list(pool.map(lambda offset: writer.pwrite(DATA, offset), offsets[::10]))
        changed = [(offset, BLOCK) for offset in offsets[::10]]
        with client.open_volume("v", read_only=True) as reader:
            assert reader.changes(number, 600 * GIB, 0) == changed
            assert reader.stats().requests < len(offsets) * 64 / 10
            for chunkserver in stack.chunkservers[:2]:
                with hanging(chunkserver):
                    assert reader.changes(number, 600 * GIB, 0) == changed
            assert reader.stats().retries > 0
            assert [e.offset for e in data_of(reader, 600 * GIB)] == offsets

        def chunk_files():
            return [f for folder in stack.data_folders for f in folder.glob("chunks/*/chunk_*")]

        stack.copygate("snapshot", "delete", "v@a")
        wait_until(lambda: not stack.copygate_json("snapshot", "list", "v"), interval=0.5)
        assert len(chunk_files()) == 3 * len(offsets)
        stack.copygate("volume", "delete", "v", "--permanent")
        wait_until(lambda: not chunk_files(), interval=0.2)
