# SPDX-License-Identifier: BSD-3-Clause
"""Late data gives the file that committing it at once would have given, or its loss is reported."""

import random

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
        self.records.run(content.commit, pb.Commit(inode=self.number, chunks=[self.prepare(rng)]))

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

    def compact(self, rng):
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
            self.records.run(content.compact, request)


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
                doubted += late.doubted(reply.inodes[0], reply.chunks[0], given.slices[0], after)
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
