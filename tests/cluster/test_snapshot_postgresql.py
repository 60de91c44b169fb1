# SPDX-License-Identifier: BSD-3-Clause
"""PostgreSQL with its tables on one volume and its log on another: from each snapshot of both it
recovers, with all that was committed before."""

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from threading import Event, Thread

import pytest
from support.mounts import device, missing, mounted
from support.tools import copygate, copygate_json, run
from support.up import Up
from support.waiting import wait_until

PROGRAMS = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
LACKS = missing() or (PROGRAMS is None and "there is no PostgreSQL") or ""
pytestmark = pytest.mark.skipif(bool(LACKS), reason=LACKS)
SNAPSHOTS = 3
USER = ("setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups")
"""It refuses to run as root."""


@pytest.fixture
def folder() -> Iterator[Path]:
    """One that its user may enter."""
    made = Path(tempfile.mkdtemp(prefix="copygate-postgresql-"))
    made.chmod(0o755)
    yield made
    shutil.rmtree(made)


def program(name: str) -> str:
    assert PROGRAMS is not None
    return str(PROGRAMS / name)


def ask(folder: Path, query: str) -> str:
    socket = folder / "socket"
    return run("psql", "-h", socket, "-U", "postgres", "-qAtX", "-c", query).stdout.strip()


@contextmanager
def running(folder: Path) -> Iterator[None]:
    """The server on the tables in ``folder``, until it is told to stop."""
    socket = folder / "socket"
    socket.mkdir()
    shutil.chown(socket, "postgres")
    argv = [*USER, program("postgres"), "-D", str(folder / "tables/data"), "-k", str(socket)]
    argv += ["-c", "listen_addresses=", "-c", "shared_buffers=16MB"]
    with subprocess.Popen(argv, cwd="/") as server:

        def answers() -> bool:
            assert server.poll() is None, "PostgreSQL has ended"
            ready = ("pg_isready", "-q", "-h", socket, "-U", "postgres")
            return run(*ready, status=None).returncode == 0

        try:
            wait_until(answers, "PostgreSQL", interval=0.1)
            yield
        finally:
            server.send_signal(signal.SIGINT)


class Commits:
    """Transactions, one after the other."""

    def __init__(self, folder: Path) -> None:
        argv = ["psql", "-h", str(folder / "socket"), "-U", "postgres", "-qAtX"]
        self.session = subprocess.Popen(
            argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1
        )
        self.done = 0
        self.stop = Event()
        self.thread = Thread(target=self.run)

    def run(self) -> None:
        assert self.session.stdin is not None
        assert self.session.stdout is not None
        while not self.stop.is_set():
            wanted = self.done + 1
            row = f"({wanted}, '{os.urandom(1000).hex()}')"
            self.session.stdin.write("INSERT INTO t VALUES " + row + " RETURNING n;\n")  # noqa: S608 - our own numbers
            if self.session.stdout.readline() != f"{wanted}\n":
                return
            self.done = wanted

    def __enter__(self) -> Commits:
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop.set()
        self.thread.join()
        self.session.communicate()


@contextmanager
def disks(up: Up, names: tuple[str, str], folder: Path, *, fresh: bool) -> Iterator[Path]:
    """The volumes for tables and log, mounted."""
    kinds = {"tables": "ext4", "log": "xfs"}
    with ExitStack() as stack:
        for name, (place, kind) in zip(names, kinds.items(), strict=True):
            uri = up.uri.replace("disk", name, 1)
            loop = stack.enter_context(device(uri, folder / f"{place}.fuse"))
            if fresh:
                run(f"mkfs.{kind}", "-q", loop)
            mount = stack.enter_context(mounted(loop, kind, folder / place))
            if fresh:
                shutil.chown(mount, "postgres")
        yield folder


def test_postgresql_recovers_from_each_snapshot_with_all_that_was_committed(
    tmp_path: Path, folder: Path
) -> None:
    with Up(tmp_path / "up") as up:
        where = ("--mds", up.ready["mds"], "--mds-grpc", up.ready["mds_grpc"])
        copygate(*where, "volume", "create", "log", "1GiB")
        before = []
        with disks(up, ("disk", "log"), folder / "first", fresh=True) as first:
            # Blocks have checksums, which are looked at when they are read.
            options = ("--auth=trust", "--data-checksums", "--waldir", first / "log/wal")
            run(*USER, program("initdb"), "-D", first / "tables/data", *options)
            with running(first):
                ask(first, "CREATE TABLE t (n int PRIMARY KEY, data text)")
                with Commits(first) as commits:
                    for number in range(SNAPSHOTS):
                        least = commits.done + 20
                        wait_until(lambda n=least: commits.done >= n, "commits")
                        before.append(commits.done)
                        copygate_json(
                            *where, "snapshot", "create", f"disk@s{number}", "--group", "log"
                        )
        for number, least in enumerate(before):
            copies = (f"disk{number}", f"log{number}")
            for name in ("disk", "log"):
                copygate(*where, "clone", f"{name}@s{number}", f"{name}{number}")
            with disks(up, copies, folder / f"copy{number}", fresh=False) as copy:
                log = copy / "tables/data/pg_wal"
                log.unlink()
                log.symlink_to(copy / "log/wal")
                (copy / "tables/data/postmaster.pid").unlink()
                with running(copy):
                    found = ask(copy, "SELECT min(n), max(n), count(*), sum(length(data)) FROM t")
                    first_row, last, count, length = map(int, found.split("|"))
                    assert (first_row, count, length) == (1, last, 2000 * last)
                    assert last >= least
