# SPDX-License-Identifier: BSD-3-Clause
"""Volumes with data in thousands of segments, which take one block for each."""

from gateway.base.streams import parallel

BLOCK = 4096
CHUNK = 16 << 20
SEGMENT = 1 << 30
STREAMS = 64


def offset_in(segment):
    """Consecutive segments use different chunks and blocks."""
    return segment * SEGMENT + segment % 64 * CHUNK + segment % 4093 * BLOCK


def block_of(segment, version):
    return (segment << 8 | version).to_bytes(8, "little") * (BLOCK // 8)


def write_segments(session, name, segments, version=1):
    with session.core() as client, client.open_volume(name, io_timeout=300) as volume:

        def write(segment):
            return volume.pwrite(block_of(segment, version), offset_in(segment))

        sum(parallel(write, segments, STREAMS))


def check_segments(session, name, versions):
    """The volume has these versions, by segment, and no other data."""
    with session.core() as client, client.open_volume(name, read_only=True) as volume:

        def is_wrong(segment):
            return volume.pread(BLOCK, offset_in(segment)) != block_of(segment, versions[segment])

        results = zip(versions, parallel(is_wrong, versions, STREAMS), strict=True)
        wrong = [segment for segment, result in results if result]
        assert not wrong, f"{name} has wrong data in the segments {wrong[:10]}"
        found = {(e.offset, e.length) for e in volume.data_extents(volume.info().size, 0)}
        for offset, length in found - {(offset_in(segment), BLOCK) for segment in versions}:
            assert not any(volume.pread(length, offset)), f"{name} has other data at {offset}"
