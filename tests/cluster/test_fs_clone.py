# SPDX-License-Identifier: BSD-3-Clause
"""Copies of a running cluster that only the claims among the objects tell from the original."""

import shutil

from support.fs import Shares, needs_fuse
from support.tools import run

pytestmark = needs_fuse

PARTS = ("mds", "chunkserver", "fs-0")


def save(folder, name):
    (folder / name).mkdir()
    run("cp", "-a", *(folder / part for part in PARTS), folder / name)


def put_back(folder, name):
    """The directories stay, as on a cloned disk."""
    for part in PARTS:
        for file in (folder / part).iterdir():
            shutil.rmtree(file) if file.is_dir() else file.unlink()
        run("cp", "-a", f"{folder / name / part}/.", folder / part)


def test_clone_and_accepted_copy_are_refused_until_a_takeover(stack, tmp_path):
    with Shares(stack) as shares:
        service, folder = shares.service().start(), stack.folder
        daemons = service, stack.chunkserver, stack.mds
        shares.fs("create", "shared", "--data", tmp_path / "objects")
        point = shares.mount("shared", "--cache-size", "none")
        (point / "old").write_text("old")
        for daemon in daemons:
            daemon.kill()
        save(folder, "clone")
        for daemon in reversed(daemons):
            daemon.start()
        (point / "new").write_text("new")  # at an address that the clone would collect
        assert shares.mounts[point].stop() == 0
        for daemon in daemons:
            daemon.stop()
        save(folder, "original")

        put_back(folder, "clone")
        for daemon in reversed(daemons):
            daemon.start()
        assert "has claimed" in shares.fs("mount", "shared", point, status=7)["error"]["message"]
        shares.fs("delete", "shared", "--yes", "--force", status=7)
        reader = shares.mount("shared", "--read-only")
        assert (reader / "old").read_text() == "old"
        for daemon in (shares.mounts[reader], *daemons):
            daemon.stop()

        put_back(folder, "original")
        for daemon in reversed(daemons):
            daemon.start()
        shares.mounts[point].start()
        assert (point / "new").read_text() == "new"
        for daemon in (shares.mounts[point], service):
            daemon.stop()

        shares.service("--accept-old-copy", name="original/fs-0").start()
        assert "take-over" in shares.fs("mount", "shared", point, status=7)["error"]["message"]
        shares.fs("take-over", "shared", "--yes")
        shares.mounts[point].start()
        (point / "more").write_text("more")
        assert shares.fs("check", "shared", "--deep")["ok"]
