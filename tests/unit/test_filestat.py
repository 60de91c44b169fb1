# SPDX-License-Identifier: BSD-3-Clause
"""A disk that fails is not taken for one without the file."""

import errno
import os

import pytest

from gateway import filestat
from gateway.backup.target import Target
from gateway.errors import CopygateError
from gateway.mds.store import backup

TESTS = (filestat.exists, filestat.is_dir, filestat.is_file, filestat.is_symlink)


def fail_below(monkeypatch, directory):
    def failing(real):
        def call(path=".", **options):
            if str(path).startswith(str(directory)):
                raise OSError(errno.EIO, os.strerror(errno.EIO), str(path))
            return real(path, **options)

        return call

    for name in ("stat", "lstat", "scandir"):
        monkeypatch.setattr(os, name, failing(getattr(os, name)))


def test_each_kind_of_path_is_recognized(tmp_path):
    (tmp_path / "file").touch()
    (tmp_path / "dangling").symlink_to("missing")
    expected = {
        ".": [True, True, False, False],
        "file": [True, False, True, False],
        "dangling": [False, False, False, True],
        **dict.fromkeys(("missing", "file/below", "\0"), [False] * 4),
    }
    assert {name: [test(tmp_path / name) for test in TESTS] for name in expected} == expected
    assert filestat.matching(tmp_path, "f*") == [tmp_path / "file"]
    assert filestat.matching(tmp_path / "missing", "*") == []


def test_failing_backup_target_does_not_lack_its_objects(tmp_path, monkeypatch):
    target = Target(str(tmp_path))
    fail_below(monkeypatch, tmp_path)
    with pytest.raises(CopygateError, match="Input/output error"):
        target.has("pieces/a")


def test_failing_directory_does_not_lack_metadata_backups(tmp_path, monkeypatch):
    fail_below(monkeypatch, tmp_path)
    with pytest.raises(OSError, match="Input/output error"):
        backup.dated(tmp_path)
