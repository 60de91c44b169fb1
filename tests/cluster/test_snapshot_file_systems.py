# SPDX-License-Identifier: BSD-3-Clause
"""Databases on the kernel's file systems on volumes in use: each snapshot comes up as after a power
failure, and has what was committed before it."""

import contextlib
import os
import sqlite3
from pathlib import Path
from threading import Event, Thread

import pytest
from support.mounts import device, missing, mounted
from support.tools import copygate, copygate_json, run
from support.up import Up
from support.waiting import LIMIT_S, wait_until

DISKS = {"disk": "ext4", "logs": "xfs"}
SNAPSHOTS = 5

pytestmark = pytest.mark.skipif(missing() is not None, reason=missing() or "")


def connect(folder: Path) -> sqlite3.Connection:
    database = sqlite3.connect(folder / "data", isolation_level=None, timeout=LIMIT_S)
    database.execute("PRAGMA synchronous=EXTRA")
    return database


class Commits:
    """Transactions, each in one database after the other."""

    def __init__(self, folders: list[Path]) -> None:
        self.folders = folders
        self.done = 0
        self.stop = Event()
        self.thread = Thread(target=self.run)
        self.error: BaseException | None = None

    def run(self) -> None:
        try:
            databases = [connect(folder) for folder in self.folders]
            for database in databases:
                database.execute("CREATE TABLE t (n INTEGER PRIMARY KEY, data BLOB)")
            while not self.stop.is_set():
                for database in databases:
                    values = (self.done + 1, os.urandom(5000))
                    database.execute("INSERT INTO t VALUES (?, ?)", values)
                self.done += 1
            for database in databases:
                database.close()
        except BaseException as error:  # noqa: BLE001 - the test's thread raises it
            self.error = error

    def __enter__(self) -> Commits:
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop.set()
        self.thread.join()
        assert self.error is None, self.error


def committed(folder: Path) -> int:
    database = connect(folder)
    assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    first, last, count = database.execute("SELECT min(n), max(n), count(*) FROM t").fetchone()
    database.close()
    assert (first, count) == (1, last)
    return int(last)


def test_databases_recover_from_each_snapshot_with_all_that_was_committed(tmp_path: Path) -> None:
    with Up(tmp_path / "up") as up, contextlib.ExitStack() as stack:
        where = ("--mds", up.ready["mds"], "--mds-grpc", up.ready["mds_grpc"])
        copygate(*where, "volume", "create", "logs", "1GiB")
        folders = []
        for name, kind in DISKS.items():
            uri = up.uri.replace("disk", name, 1)
            loop = stack.enter_context(device(uri, tmp_path / f"{name}.fuse"))
            run(f"mkfs.{kind}", "-q", loop)
            folders.append(stack.enter_context(mounted(loop, kind, tmp_path / name)))
        before = []
        with Commits(folders) as commits:
            for number in range(SNAPSHOTS):
                known = commits.done
                wait_until(lambda n=known: commits.done > n + 5 or commits.error, "commits")
                before.append(commits.done)
                copygate_json(*where, "snapshot", "create", f"disk@s{number}", "--group", "logs")
        print(f"{commits.done} commits, snapshots after {before}")
        for number, least in enumerate(before):
            found = []
            for name, kind in DISKS.items():
                copy = f"{name}{number}"
                copygate(*where, "clone", f"{name}@s{number}", copy)
                folder = tmp_path / copy
                with (
                    device(up.uri.replace("disk", copy, 1), folder / "fuse") as loop,
                    mounted(loop, kind, folder / "mount") as mount,
                ):
                    found.append(committed(mount))
            # Each transaction is in the first database before it is in the second.
            assert least <= found[1] <= found[0] <= found[1] + 1
