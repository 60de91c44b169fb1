# SPDX-License-Identifier: BSD-3-Clause
"""The mark of the MDS that a chunkserver remembers."""

from pathlib import Path

from gateway.chunkserver.mds_mark import MdsMark
from gateway.proto import cluster_pb2 as cl

MARKS = 60_000


def resident_pages():
    return int(Path("/proc/self/statm").read_text().split()[1])


def test_marks_take_no_memory_and_the_last_one_is_saved(tmp_path):
    kept, before = MdsMark(tmp_path), resident_pages()
    kept.highest_chunk(7)
    counters = {"chunkserver_id": 3, "copyset_id": 9}
    for revision in range(1, MARKS + 1):
        kept.hear(cl.MdsMark(revision=revision, nonce=1, counters=counters))
    assert resident_pages() - before < 2048
    kept.save(at_once=True)
    loaded = MdsMark(tmp_path)
    assert (loaded.mark.revision, loaded.highest_chunk(0)) == (MARKS, 7)
