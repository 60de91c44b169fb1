# SPDX-License-Identifier: BSD-3-Clause
"""Late data gives the file that committing it at once would have given, or its loss is reported."""

import random
import time

import pytest
from support.fs_records import Records, run_checks

from gateway.fs import late, layout
from gateway.fs.layout import CHUNK
from gateway.fs.service import content
from gateway.mds.store.sqlite import SqliteStore
from gateway.proto import fs_pb2 as pb

SIZE = 32
BASE = CHUNK - SIZE // 2
"""The model covers SIZE bytes from here, on both sides of a chunk's end."""


@pytest.fixture
async def store(tmp_path):
    opened = await SqliteStore.open(tmp_path / "store.sqlite")
    yield opened
    await opened.close()


class File:
    """`model` has the write that each byte should show, and `slices` that of each stored byte."""

    def __init__(self, records, name):
        self.records, self.number, self.slices = records, records.create(name), {}
        self.model, self.size = [None] * SIZE, 0

    def read(self):
        reply = self.records.run(content.read, pb.ChunkRange(inode=self.number, count=2))
        found = [None] * SIZE
        for chunk in reply.chunks:
            for part, (position, length, offset) in layout.locate(chunk, 0, CHUNK):
                at = chunk.index * CHUNK + position - BASE
                found[at : at + length] = self.slices[part.address][offset : offset + length]
        return reply.inodes[0], reply.chunks, found

    def prepare(self, rng):
        """Changes only the model. Returns the chunk to commit."""
        index, (start, end) = rng.randrange(2), sorted(rng.sample(range(SIZE // 2 + 1), 2))
        start, end = start + index * SIZE // 2, end + index * SIZE // 2
        part = self.records.new_slice((BASE + start) % CHUNK, end - start)
        self.model[start:end] = self.slices[part.address] = [part.address] * (end - start)
        self.size = max(self.size, BASE + end)
        return pb.Chunk(index=index, slices=[part])

    def write(self, rng):
        """As a mount of an earlier release."""
        request = pb.Commit(inode=self.number, chunks=[self.prepare(rng)], mtime_ns=time.time_ns())
        self.records.run(content.commit, request)

    def dated(self, chunk):
        """The commit of a write that is made now, by a mount that has seen no change."""
        batch = pb.Batch(first_ns=(now_ns := time.time_ns()), last_ns=now_ns)
        return pb.Commit(inode=self.number, chunks=[chunk], batches=[batch])

    def punch(self, rng):
        start = rng.randrange(SIZE)
        end = min(SIZE, start + rng.choice([1, 1, 9]))
        self.records.run(
            content.punch, pb.Punch(inode=self.number, start=BASE + start, end=BASE + end)
        )
        self.model[start:end] = [None] * (end - start)

    def truncate(self, rng):
        end = rng.randrange(SIZE)
        self.records.resize(self.number, BASE + end)
        self.model[end:], self.size = [None] * (SIZE - end), BASE + end

    def grow(self, rng):
        size = BASE + rng.randrange(SIZE)
        self.records.resize(self.number, size, "grow")
        self.size = max(self.size, size)

    def compact(self, rng, waiting_ns=0):
        inode, chunks, found = self.read()
        for chunk in rng.sample(list(chunks), min(1, len(chunks))):
            parts = rng.sample(list(chunk.slices), rng.randint(1, len(chunk.slices)))
            spans, base = layout.covered(parts), chunk.index * CHUNK - BASE
            new = self.records.new_slice(0, layout.size_of(spans))
            new.pieces[:] = layout.pack(spans)
            self.slices[new.address] = [one for a, b in spans for one in found[base + a : base + b]]
            request = pb.Compact(inode=self.number, truncations=inode.truncations)
            request.chunk.CopyFrom(pb.Chunk(index=chunk.index, slices=[new]))
            request.replaces.extend(part.address for part in parts)
            self.records.run(content.compact, request, waiting_ns)


@pytest.mark.parametrize("merges", [False, True])
async def test_late_data_takes_effect_before_the_changes_that_overtook_it(store, merges):
    def checks(txn):
        records, rng, reported = Records(txn), random.Random(1), 0
        for number in range(100):
            file = File(records, b"%d" % number)
            steps = [file.write, file.write, file.punch, file.truncate, file.grow]
            for _ in range(rng.randrange(6)):
                rng.choice([*steps, file.compact])(rng)
            after, waiting = file.read()[0].data_version, [file.prepare(rng) for _ in range(3)]
            steps = rng.choice([[*steps, file.compact], [file.punch]]) if merges else steps
            doubted = 0
            for given in waiting:
                for _ in range(rng.randrange(8 if merges else 3)):
                    rng.choice(steps)(rng)
                request = pb.Commit(inode=file.number, chunks=[given], before_version=after + 1)
                reply = records.run(content.commit, request)
                part, order = given.slices[0], late.Order(after)
                doubted += late.doubted(reply.inodes[0], reply.chunks[0], part, order)
            inode, _, found = file.read()
            wrong = [one for one, shown in zip(file.model, found, strict=True) if one != shown]
            assert len(wrong) <= doubted
            assert set(wrong) <= {given.slices[0].address for given in waiting}
            assert doubted or inode.size == file.size
            assert len(inode.erasures) <= late.ERASURES_MAX
            reported += bool(doubted)
        assert bool(reported) == merges
        assert not records.problems()

    await run_checks(store, checks)


async def test_dated_writes_take_effect_in_their_order_whenever_they_are_committed(store):
    def checks(txn):
        records, rng = Records(txn), random.Random(2)
        for number in range(100):
            file, waiting = File(records, b"%d" % number), []
            steps = [file.punch, file.truncate, file.grow, file.write] * (late.ERASURES_MAX // 2)
            for step in rng.sample(steps, rng.randrange(len(steps))):
                waiting.append(file.dated(file.prepare(rng)))
                step(rng)
                if rng.random() < 0.6:
                    records.run(content.commit, waiting.pop(rng.randrange(len(waiting))))
                file.compact(rng, waiting[0].batches[0].last_ns if waiting else time.time_ns())
            for request in rng.sample(waiting, len(waiting)):
                records.run(content.commit, request)
            inode, _, found = file.read()
            assert (found, inode.size) == (file.model, file.size)
        assert not records.problems()

    await run_checks(store, checks)


@pytest.mark.parametrize(
    ("seen", "last_s", "other_s", "is_hidden"),
    [(0, 10, 11, True), (0, 10, 9, False), (1, 10, 11, False), (0, 10, 99, False)],
    ids=["later", "earlier", "seen", "clock set back"],
)
def test_only_a_change_that_is_certainly_later_hides_a_batch(seen, last_s, other_s, is_hidden):
    other = pb.Slice(pieces=[0, 5, 0], version=1, written_ns=other_s * 10**9)
    order = late.order_of(pb.Batch(first_ns=1, last_ns=last_s * 10**9, seen=seen), None, 20 * 10**9)
    assert (
        bool(late.changed(pb.Inode(data_version=1), pb.Chunk(slices=[other]), order)) == is_hidden
    )


def test_history_of_compactions_is_bounded_and_ends_when_nothing_waits():
    count, chunk = 4000, pb.Chunk()
    for number in range(1, count + 1):
        chunk.slices.add(
            address=number, pieces=[2 * number, 1, 0], version=number, written_ns=number
        )
    late.note_compaction(chunk, range(count + 1), 0)
    del chunk.slices[:]
    assert chunk.ByteSize() < 1.2 * late.COMPACTED_BYTES
    inode, batch = pb.Inode(data_version=count), pb.Batch(last_ns=1)
    running, ended = (late.changed(inode, chunk, late.order_of(batch, one, 0)) for one in (None, 0))
    assert len(running) > 1024 and running[-1] == (2 * count, 2 * count + 1)
    assert ended == [(2, running[0][0] - 1), *running]
    late.note_compaction(chunk, (), count)
    assert not chunk.compacted
