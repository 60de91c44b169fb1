# SPDX-License-Identifier: BSD-3-Clause
"""Chunk maps and write buffers against plain byte arrays."""

import random

from hypothesis import given
from hypothesis import strategies as st

from gateway.fs import layout
from gateway.fs.client.buffer import Buffer
from gateway.proto import fs_pb2 as pb

SIZE = 40_000
spans = st.tuples(st.integers(0, SIZE // 2), st.integers(1, 50) | st.integers(1, SIZE // 2))


class Stored:
    """A chunk, the data of its slices, and the bytes that it should show."""

    def __init__(self):
        self.chunk, self.data, self.expected = pb.Chunk(), {}, bytearray(SIZE)
        self._next = 0

    def store(self, data, places):
        self._next += layout.CHUNK
        self.data[self._next] = bytes(data)
        part = pb.Slice(address=self._next, length=len(data), checksums=bytes(4))
        part.pieces.extend(layout.pack(places))
        return part

    def free(self, dropped):
        for address, _ in dropped:
            del self.data[address]

    def write(self, start, length):
        data = self.expected[start : start + length] = random.Random(self._next).randbytes(length)
        self.free(layout.overlay(self.chunk, self.store(data, [(start, start + length)])))

    def image(self, chunk):
        found = bytearray(SIZE)
        for part, (at, length, offset) in layout.locate(chunk, 0, SIZE):
            found[at : at + length] = self.data[part.address][offset : offset + length]
        return found

    def copy(self):
        """The compacted copy of the slices that should be rewritten, and their addresses."""
        parts = layout.to_compact(self.chunk)
        image, places = self.image(pb.Chunk(slices=parts)), layout.compacted(parts)
        new = parts and self.store(b"".join(image[a:b] for a, b in places), places)
        return new, [part.address for part in parts]

    def check(self):
        assert self.image(self.chunk) == self.expected
        assert set(self.data) == {part.address for part in self.chunk.slices}
        assert all(map(layout.is_valid, self.chunk.slices))
        places = layout.merged(layout.covered(self.chunk.slices))
        assert layout.used(self.chunk) == sum(end - start for start, end in places)


@given(st.lists(spans, min_size=20, max_size=60), st.lists(spans, max_size=4), st.integers(0, SIZE))
def test_compaction_keeps_writes_that_overtake_it_and_comes_to_an_end(before, during, cut):
    stored = Stored()
    for span in before:
        stored.write(*span)
    stored.free(layout.erase(stored.chunk, [(cut, layout.CHUNK)]))
    stored.expected[cut:] = bytes(SIZE - cut)
    stored.check()
    for _ in range(8):
        new, replaced = stored.copy()
        while during:
            stored.write(*during.pop())
        if new:
            stored.free(layout.substitute(stored.chunk, new, replaced))
        stored.check()
    assert layout.to_compact(stored.chunk) == []


@given(st.lists(st.tuples(st.integers(0, 200), st.binary(min_size=1, max_size=40)), min_size=1))
def test_a_buffer_has_the_last_write_of_each_byte(writes):
    buffer, expected = Buffer(), {}
    for position, data in writes:
        buffer.write(position, data)
        expected.update(enumerate(data, position))
    assert buffer.spans() == layout.merged((at, at + 1) for at in expected)
    assert buffer.content() == bytes(expected[at] for at in sorted(expected))
    assert buffer.length == len(expected)
    found = {at: byte for start, run in buffer.read(50, 150) for at, byte in enumerate(run, start)}
    assert found == {at: byte for at, byte in expected.items() if 50 <= at < 150}
