# SPDX-License-Identifier: BSD-3-Clause
"""The scrub compares replicas. A wrong block with a valid checksum is repaired by a majority."""

import os
import struct

import pytest
from support.advice import advised, await_health
from support.cells import default_layout
from support.waiting import wait_until
from support.writer import Writer

from gateway.api.volumes import Volumes
from gateway.rpc.crc32c import crc32c

pytestmark = pytest.mark.timeout(120)

MIB = 1 << 20
BLOCK = 4096
CHUNK = 16 * MIB
SLOT, SLOT_STRIDE, DATA_OFFSET = 20480, 32768, 65536
OFFSET = 5 * BLOCK
OLD, NEW, WRONG = (word * (BLOCK // 4) for word in (b"old.", b"new.", b"bad."))


def _stack(stack_factory, replicas):
    """The snapshot `disk@before` has the block OLD, and the volume has NEW in its place."""
    stack = stack_factory(
        replicas=replicas,
        chunkserver_options=("--wal-size", "64M"),
        mds_options=("--copysets", "1"),
    )
    stack.create_volume("disk", "64M")
    _write(stack, OLD)
    stack.copygate("snapshot", "create", "disk@before")
    _write(stack, NEW)
    stack.copygate("scrub", "--wait")
    return stack


def _write(stack, data):
    with stack.new_session() as session, Volumes(session).open("disk", "r+b") as file:
        file.seek(OFFSET)
        file.write(data)


def _seal(data):
    data[12:16] = bytes(4)
    struct.pack_into("<I", data, 12, crc32c(bytes(data)))
    return data


def _cell_of(fd, block):
    """Where a version of the block is in a chunk file; None if no region has it."""
    cells = (DATA_OFFSET + area * CHUNK + OFFSET for area in (0, 3, 4))
    return next((cell for cell in cells if os.pread(fd, BLOCK, cell) == block), None)


def _replace(folder, block):
    """Gives a version other data, with all its checksums (docs/internals/formats.md)."""
    [path] = folder.glob("chunks/*/chunk_*")
    right, wrong = (struct.pack("<I", crc32c(data)) for data in (block, WRONG))
    with path.open("r+b") as file:
        fd = file.fileno()
        while (cell := _cell_of(fd, block)) is not None:
            os.pwrite(fd, WRONG, cell)
        slots = {at: bytearray(os.pread(fd, SLOT, at)) for at in (0, SLOT_STRIDE)}
        at = max(slots, key=lambda at: struct.unpack_from("<Q", slots[at], 16))
        slot = slots[at].replace(right, wrong)
        size, _, area = struct.unpack_from("<III", slot, 80)
        table = os.pread(fd, size, DATA_OFFSET + (1 + area) * CHUNK)[4:].replace(right, wrong)
        table = struct.pack("<I", crc32c(table)) + table
        os.pwrite(fd, table, DATA_OFFSET + (1 + area) * CHUNK)
        struct.pack_into("<I", slot, 84, crc32c(table))
        os.pwrite(fd, _seal(slot), at)


def _holds(folder, block):
    [path] = folder.glob("chunks/*/chunk_*")
    with path.open("rb") as file:
        return _cell_of(file.fileno(), block) is not None


def test_a_wrong_snapshot_block_is_repaired_by_the_majority_under_load(stack_factory):
    stack = _stack(stack_factory, 3)
    odd = stack.data_folders[1]
    stack.chunkservers[1].stop()
    _replace(odd, OLD)
    stack.chunkservers[1].start()
    [path] = odd.glob("chunks/*/chunk_*")
    assert _holds(odd, WRONG)
    stack.create_volume("busy", "1G")
    writer = Writer(stack.gateway("busy").uri, default_layout(1024 * MIB), seed=3).start()
    wait_until(lambda: writer.stats.acknowledged > 50, "load")

    assert "replaced 1 chunks" in stack.copygate("scrub", "--wait").stdout

    writer.stop()
    with path.open("rb") as file:
        assert _cell_of(file.fileno(), OLD)
        assert not _cell_of(file.fileno(), WRONG)
    assert [kept.read_bytes() for kept in odd.glob("kept/*-snapshot-*.outvoted")] == [WRONG]
    assert "chunkserver 2 replaced 1 chunks" in stack.copygate("status").stdout
    await_health(stack)


def test_two_replicas_that_differ_are_reported_after_an_upgrade_and_kept(stack_factory):
    stack = _stack(stack_factory, 2)
    odd = stack.data_folders[1]
    stack.chunkservers[1].stop()
    said = stack.copygate("scrub", "--wait", "1", status=1).stdout
    assert "chunkserver 1 has not compared 1 copysets yet" in said
    _replace(odd, OLD)
    saved = bytearray((odd / "scrub").read_bytes()[:-32])  # as 0.7.0 wrote it
    struct.pack_into("<I", saved, 8, 2)
    (odd / "scrub").write_bytes(_seal(saved))
    stack.chunkservers[1].start()

    def report():
        said = stack.copygate("status", "--check", status=None).stdout
        return said.count("differs from other replicas in 1 chunks, in /disk") == 2 and said

    assert f"snapshots of /disk {OFFSET} 1" in " ".join(wait_until(report, "the fault").split())
    assert stack.chunkserver_metric("differing_chunks") == 1
    [chunk] = stack.copygate_json("status")["chunkservers"][0]["scrub"]["differing"]
    assert (chunk["volume"], chunk["majority"]) == ("/disk", False)
    refusal = stack.copygate("pool", "set", "default", "--replicas", "1", "--yes", status=None)
    assert "differs from other replicas" in refusal.stderr
    assert "replicas of volume /disk or its" in stack.copygate("volume", "info", "disk").stdout

    # Neither a move nor a third replica may decide for one side.
    stack.add_chunkserver()
    move = ("copyset", "move", "1-1", "--from", "1", "--to", "3")
    for command in (move, ("retire", "1", "--to", "3")):
        assert "may have the right one" in stack.copygate(*command, status=None).stderr
    stack.copygate("pool", "set", "default", "--replicas", "3", "--wait")
    assert "snapshots of /disk" in stack.copygate("scrub", "--wait", status=1).stdout
    assert _holds(odd, WRONG)
    assert _holds(stack.data_folders[0], OLD)

    [advice] = advised(stack, "scrub --wait")
    stack.copygate("snapshot", "delete", "disk@before")
    stack.copygate(*advice)
    await_health(stack)
