# SPDX-License-Identifier: BSD-3-Clause
"""The default of --chunk-cache."""

from pathlib import Path

import pytest

from gateway.chunkserver import memory

MIB, GIB = 1 << 20, 1 << 30


@pytest.mark.parametrize(
    ("usable", "cache"), [(GIB, 96 * MIB), (24 * GIB, 768 * MIB), (1024 * GIB, 4 * GIB)]
)
def test_the_cache_is_a_small_part_of_the_memory(usable: int, cache: int) -> None:
    assert memory.chunk_cache_bytes(usable) == cache


def test_without_control_groups_the_machine_s_memory_counts(tmp_path: Path) -> None:
    assert memory.usable(tmp_path / "none", tmp_path) > 256 * MIB


@pytest.mark.parametrize("limited", ["memory.max", "a/memory.max", "a/b/memory.high"])
def test_the_limit_of_any_group_above_the_process_counts(tmp_path: Path, limited: str) -> None:
    (tmp_path / "cgroup").write_text("1:name=systemd:/other\n0::/a/b\n")
    (tmp_path / "a/b").mkdir(parents=True)
    (tmp_path / "a/b/memory.max").write_text("max\n")
    (tmp_path / limited).write_text(f"{64 * MIB}\n")
    assert memory.usable(tmp_path / "cgroup", tmp_path) == 64 * MIB
