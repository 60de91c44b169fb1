# SPDX-License-Identifier: BSD-3-Clause
"""What a chunkserver remembers of the MDS."""

import errno
import os
from pathlib import Path

from gateway.chunkserver import mds_mark
from gateway.proto import cluster_pb2 as cl

MARKS = 60_000


def test_it_is_remembered_on_a_full_disk(tmp_path, monkeypatch, caplog):
    mark = mds_mark.MdsMark(tmp_path)
    mark.hear(cl.MdsMark(revision=1 << 40, nonce=1))
    mark.save(at_once=True)

    def full(path, data):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(mds_mark, "replace", full)
    mark.hear(cl.MdsMark(revision=(1 << 40) + 5, nonce=2))
    mark.save(at_once=True)
    assert not caplog.records
    assert mds_mark.MdsMark(tmp_path).mark == cl.MdsMark(revision=(1 << 40) + 5, nonce=2)


def test_a_wrong_bit_never_makes_the_right_mds_an_old_one(tmp_path):
    mark = mds_mark.MdsMark(tmp_path)
    heard = cl.MdsMark(revision=1000, nonce=77)
    mark.hear(heard)
    mark.highest_chunk(5)
    mark.save(at_once=True)
    path = tmp_path / mds_mark.FILE
    sound = path.read_bytes()
    for bit in range(8 * len(sound)):
        damaged = bytearray(sound)
        damaged[bit // 8] ^= 1 << bit % 8
        path.write_bytes(damaged)
        found = mds_mark.MdsMark(tmp_path)
        assert found.mark in (None, heard)
        assert found.highest_chunk(0) in (0, 5)


def test_how_a_chunk_is_spread_does_not_make_it_the_last_one(tmp_path):
    mark = mds_mark.MdsMark(tmp_path)
    assert mark.highest_chunk((3 << 40) + 70) == 70
    assert mark.highest_chunk(71) == 71, "made while a copyset was unusable"


def test_the_file_of_an_earlier_version_is_read(tmp_path):
    heard = cl.MdsMark(revision=1000, nonce=77)
    (tmp_path / mds_mark.FILE).write_bytes(cl.StoredMdsMark(mark=heard).SerializeToString())
    assert mds_mark.MdsMark(tmp_path).mark == heard


def resident_pages():
    return int(Path("/proc/self/statm").read_text().split()[1])


def test_marks_take_no_memory_and_the_last_one_is_saved(tmp_path):
    kept, before = mds_mark.MdsMark(tmp_path), resident_pages()
    kept.highest_chunk(7)
    counters = {"chunkserver_id": 3, "copyset_id": 9}
    for revision in range(1, MARKS + 1):
        kept.hear(cl.MdsMark(revision=revision, nonce=1, counters=counters))
    assert resident_pages() - before < 2048
    kept.save(at_once=True)
    loaded = mds_mark.MdsMark(tmp_path)
    assert (loaded.mark.revision, loaded.highest_chunk(0)) == (MARKS, 7)
