# SPDX-License-Identifier: BSD-3-Clause
"""Images and backups are closed to other users, unless their directory is shared with a group."""

import os
import stat

import pytest

from gateway.backup.directory import Directory
from gateway.base.progress import Monitor
from gateway.images.fitting import Layout
from gateway.images.formats import Format
from gateway.images.target import write_image

GROUP = 60 if os.geteuid() == 0 else os.getegid()
MODES = pytest.mark.parametrize(
    ("parent", "directory", "file"),
    [
        *((closed, 0o700, 0o600) for closed in (0o700, 0o755, 0o1777)),
        (0o775, 0o770, 0o660),
        (0o2750, 0o2750, 0o640),
    ],
    ids=oct,
)


@pytest.fixture(autouse=True)
def open_umask(tmp_path):
    os.chown(tmp_path, -1, GROUP)
    old = os.umask(0)
    yield
    os.umask(old)


def mode(path):
    found = path.stat()
    assert found.st_gid == GROUP or not found.st_mode & stat.S_IRWXG
    return stat.S_IMODE(found.st_mode)


def export(path, disk="raw", compression=None):
    chosen, monitor = Format(disk, compression), Monitor(None, None, None)
    write_image(path, chosen, [(0, b"x" * 512)], monitor, layout=Layout(512, 512), overwrite=True)
    return path


@MODES
def test_copies_follow_their_directory(tmp_path, parent, directory, file):
    tmp_path.chmod(parent)
    Directory(tmp_path, "target", create=False).put("pieces/a/b", b"secret")
    assert [mode(tmp_path / name) for name in ("pieces", "pieces/a")] == [directory] * 2
    assert mode(tmp_path / "pieces/a/b") == file
    assert mode(export(tmp_path / "plain")) == file
    assert mode(export(tmp_path / "container", "qcow2")) == file
    assert mode(export(tmp_path / "packed", compression="zstd")) == file
    assert mode(tmp_path) == parent


@pytest.mark.parametrize(("old", "new"), [(0o644, 0o600), (0o640, 0o640), (0o600, 0o600)], ids=oct)
def test_replaced_image_keeps_its_group_but_not_other_users(tmp_path, old, new):
    (image := tmp_path / "image").touch(old)
    os.chown(image, -1, GROUP)
    assert mode(export(image)) == new


def test_objects_of_an_earlier_release_are_closed_by_the_next_backup(tmp_path):
    tmp_path.chmod(0o755)
    for name in ("pieces", "pieces/a"):
        (tmp_path / name).mkdir(0o755)
    Directory(tmp_path, "target", create=False).put("pieces/a/b", b"secret")
    assert mode(tmp_path / "pieces") == 0o700
