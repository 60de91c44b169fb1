# SPDX-License-Identifier: BSD-3-Clause
"""A chunkserver measures the disk space of its replicas."""

import itertools
import os
from types import SimpleNamespace

from gateway.chunkserver.sizes import REFRESH_S, SETTLE_S, Sizes

MIB = 1 << 20


def replica(number=1, applied_index=1, *, incomplete=False):
    return SimpleNamespace(
        pool=1, copyset=number, member=1, applied_index=applied_index, incomplete=incomplete
    )


def write(folder, number, name, size):
    """A sparse file of 16 MiB; returns its allocated bytes."""
    path = folder / "chunks" / f"1-{number}" / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(os.urandom(size))
    os.truncate(path, 16 * MIB)
    return path.stat().st_blocks * 512


def test_size_is_the_allocated_space_of_chunks_and_partial_copies(tmp_path):
    expected = write(tmp_path, 1, "chunk_1", MIB) + write(tmp_path, 1, "copy_2", MIB)
    write(tmp_path, 1, "member", 100)
    sizes = Sizes(tmp_path, lambda: 0)
    assert sizes.of(replica()) is None
    sizes.measure([replica(), replica(2)])
    assert sizes.of(replica()) == expected < 16 * MIB
    assert sizes.of(replica(2)) is None, "its directory is missing"


def test_idle_replica_is_measured_again_only_after_a_write_or_a_long_time(tmp_path):
    clock = SimpleNamespace(now=0)
    sizes = Sizes(tmp_path, lambda: clock.now)

    def measured(after_s, copyset):
        clock.now += after_s
        sizes.measure([copyset])
        return sizes.of(copyset)

    one = write(tmp_path, 1, "chunk_1", MIB)
    assert measured(0, replica()) == measured(SETTLE_S, replica()) == one
    two = one + write(tmp_path, 1, "chunk_2", MIB)
    assert measured(1, replica()) == one
    assert measured(REFRESH_S, replica()) == measured(SETTLE_S, replica()) == two
    three = two + write(tmp_path, 1, "chunk_3", MIB)
    assert measured(1, replica(applied_index=2)) == three


def test_slow_disk_is_measured_in_slices_and_a_copy_does_not_wait_for_it(tmp_path):
    large = sum(write(tmp_path, 1, f"chunk_{n}", 4096) for n in range(40))
    copied = write(tmp_path, 2, "copy_1", 4096)
    ticks = itertools.count()
    sizes = Sizes(tmp_path, lambda: next(ticks) * 0.005)
    replicas = [replica(), replica(2, incomplete=True)]
    sizes.measure(replicas)
    assert list(map(sizes.of, replicas)) == [None, copied]
    for _ in range(40):
        sizes.measure(replicas)
    assert sizes.of(replica()) == large
