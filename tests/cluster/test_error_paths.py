# SPDX-License-Identifier: BSD-3-Clause
"""Errors name a volume in a directory by its full path."""

from pathlib import Path

from support.tools import copygate
from support.up import Up


def test_refusals_name_the_full_path(tmp_path: Path) -> None:
    with Up(tmp_path) as up:

        def run(command: str, status: int = 0) -> str:
            return str(copygate("--mds", up.ready["mds"], *command.split(), status=status).stderr)

        run("volume create a --folder")
        run("volume create a/b --folder")
        run("volume create a/b/db 64M")
        run("snapshot create a/b/db@one")
        run("clone a/b/db@one db")
        refused = run("volume delete a/b/db --with-snapshots --permanent", 5)
        assert "/a/b/db has snapshots that are needed by /db" in refused
        assert "/a/b/db@one is needed" in run("snapshot delete a/b/db@one", 5)
        run("snapshot protect a/b/db@one")
        assert "/a/b/db@one is protected" in run("snapshot delete a/b/db@one", 5)
