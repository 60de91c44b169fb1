# SPDX-License-Identifier: BSD-3-Clause
"""Which chunk has a byte of a volume."""

from hypothesis import given
from hypothesis import strategies as st

from gateway.api.volumes import chunk_of

CHUNK = 16 << 20


def test_without_stripes_chunks_follow_each_other():
    assert chunk_of(3 * CHUNK + 5, CHUNK, 0, 0) == (3, 5)
    assert chunk_of(3 * CHUNK + 5, CHUNK, 4096, 1) == (3, 5)


def test_stripes_go_round_their_chunks():
    def place(offset):
        return chunk_of(offset, CHUNK, 1 << 20, 4)

    assert place(0) == (0, 0)
    assert place((1 << 20) + 7) == (1, 7)
    assert place(4 << 20) == (0, 1 << 20)
    assert place(4 * CHUNK) == (4, 0)


@given(st.sets(st.integers(0, 1 << 40), max_size=50), st.integers(12, 24), st.integers(1, 64))
def test_no_two_bytes_are_at_one_place(offsets, unit_bits, count):
    places = {chunk_of(offset, CHUNK, 1 << unit_bits, count) for offset in offsets}
    assert len(places) == len(offsets)
    assert all(inside < CHUNK for _, inside in places)
