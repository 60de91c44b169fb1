# SPDX-License-Identifier: BSD-3-Clause
"""A volume is used while it is being restored."""

import random
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event
from typing import Any

import pytest
from support.advice import follow_advice
from support.libnbd import connect, nbd
from support.process import free_port
from support.tools import copygate, copygate_json, same
from support.up import Up
from support.waiting import LIMIT_S, wait_until

from gateway.api.backups import Backups
from gateway.backup.operations import restore_lazy
from gateway.backup.repository import Repository
from gateway.backup.target import Target
from gateway.base.progress import Monitor
from gateway.base.session import Session
from gateway.client.mds import MdsClient
from gateway.core import Client
from gateway.errors import CopygateError, DeadlineError
from gateway.rpc.endpoint import Endpoint
from gateway.volumes import namespace

MIB = 1 << 20
SIZE = 48 * MIB


class Restore:
    """Restores the last backup to "again", and fills nothing before it is told."""

    def __init__(self, up: Up, target: Path) -> None:
        self.session = Session(up.ready["mds"], up.ready["mds_grpc"])
        self.repository = Repository(Target(str(target)), None)
        self.go = Event()
        self.fails = False

    @contextmanager
    def running(
        self, monkeypatch: pytest.MonkeyPatch, listen: str | None = None
    ) -> Iterator[Future[int]]:
        begun = Event()
        fill: Callable[..., int] = restore_lazy._fill

        def held(*arguments: Any) -> int:
            begun.set()
            self.go.wait()
            if self.fails:
                raise CopygateError("as if it had been killed")
            return fill(*arguments)

        with self.session, monkeypatch.context() as patch, ThreadPoolExecutor(1) as pool:
            patch.setattr(restore_lazy, "_fill", held)
            (backup,) = self.repository.backups()
            restoring = pool.submit(
                restore_lazy.restore_lazily,
                *(self.session, self.repository, backup, "again"),
                listen=listen,
                streams=4,
                monitor=Monitor(),
            )
            try:
                assert begun.wait(LIMIT_S)
                yield restoring
            finally:
                self.go.set()


def test_it_is_read_and_written_before_it_is_there(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Up(tmp_path / "up", "--replicas", "3") as up:
        where = ("--mds", up.ready["mds"], "--mds-grpc", up.ready["mds_grpc"])
        content = bytearray(SIZE)
        with Client(up.ready["mds"]) as client, client.open_volume("disk") as volume:
            for offset, length in ((0, 9 * MIB), (20 * MIB + 4096, 8192), (40 * MIB, 5 * MIB)):
                content[offset : offset + length] = random.Random(offset).randbytes(length)
                volume.pwrite(content[offset : offset + length], offset)
        copygate(*where, "backup", "create", "disk", tmp_path / "backups")

        restore = Restore(up, tmp_path / "backups")
        restore.fails = True
        with Client(up.ready["mds"]) as client, ThreadPoolExecutor(1) as pool:
            with restore.running(monkeypatch) as restoring:
                volume = client.open_volume("again")
                assert same(volume.pread(SIZE, 0), content)
                for offset, data in ((5000, b"new" * 100), (41 * MIB, b"n" * MIB)):
                    volume.pwrite(data, offset)
                    content[offset : offset + len(data)] = data
                volume.trim(MIB, 2 * MIB)
                content[2 * MIB : 3 * MIB] = bytes(MIB)
                assert same(volume.pread(SIZE, 0), content)
                refused = copygate(*where, "snapshot", "create", "again@early", status=5)
                assert "is being restored" in refused.stderr
                restore.go.set()
                with pytest.raises(CopygateError, match="killed"):
                    restoring.result(LIMIT_S)

            # Who has it open waits for whoever goes on.
            reading = pool.submit(volume.pread, SIZE, 0)
            with pytest.raises(TimeoutError):
                reading.result(0.5)
            restore = Restore(up, tmp_path / "backups")
            with restore.running(monkeypatch, "127.0.0.1:0") as restoring:
                assert same(reading.result(LIMIT_S), content)
                restore.go.set()
                assert 0 < restoring.result(LIMIT_S) < 14 * MIB
            assert same(volume.pread(SIZE, 0), content)
            assert not any(extent.inherited for extent in volume.block_status(SIZE, 0))
            volume.close()
        assert "parent" not in copygate_json(*where, "volume", "info", "again")
        copygate(*where, "snapshot", "create", "again@late")
        backups = (tmp_path / "backups", "disk")
        copygate(*where, "backup", "restore", *backups, "disk", "--lazy", status=4)


def test_an_interrupted_restore_gets_nothing_from_the_next_one_at_its_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def killed(*_):
        raise CopygateError("as if it had been killed")

    listen = f"127.0.0.1:{free_port()}"
    with (
        Up(tmp_path / "up") as up,
        Session(up.ready["mds"], up.ready["mds_grpc"]) as session,
        Client(up.ready["mds"]) as client,
    ):
        empty, backups = (Backups(session, str(tmp_path / name)) for name in ("empty", "backups"))
        empty.create("disk")
        with client.open_volume("disk") as volume:
            volume.pwrite(b"x" * MIB, 0)
        backups.create("disk")
        with monkeypatch.context() as patch, pytest.raises(CopygateError, match="killed"):
            patch.setattr(restore_lazy, "_fill", killed)
            backups.restore("disk", "first", lazy=True, listen=listen)
        with (
            Restore(up, tmp_path / "empty").running(monkeypatch, listen),
            client.open_volume("first", read_only=True, io_timeout=0.5) as volume,
        ):
            for call in (volume.block_status, volume.pread):
                with pytest.raises(DeadlineError):
                    call(MIB, 0)
        backups.restore("disk", "first", lazy=True, listen=listen)
        with client.open_volume("first") as volume:
            assert same(volume.pread(MIB, 0), b"x" * MIB)


def test_a_restore_that_lacks_only_its_last_step_is_resumed_without_an_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def killed(*_):
        raise CopygateError("as if it had been killed")

    with (
        Up(tmp_path / "up") as up,
        Session(up.ready["mds"], up.ready["mds_grpc"]) as session,
        Client(up.ready["mds"]) as client,
    ):
        with client.open_volume("disk") as volume:
            volume.pwrite(b"x" * MIB, MIB)
        backups = Backups(session, str(tmp_path / "backups"))
        backups.create("disk")
        for name, owner, step, options in (
            ("a", MdsClient, "detach_clone", {}),
            ("b", restore_lazy, "_fill", {"lazy": True, "listen": "127.0.0.1:0"}),
        ):
            with monkeypatch.context() as patch, pytest.raises(CopygateError, match="killed"):
                patch.setattr(owner, step, killed)
                backups.restore("disk", name, **options)

        monkeypatch.setattr(Endpoint, "is_local", False)  # as with an MDS on another machine
        assert backups.restore("disk", "a").resumed
        assert not namespace.get(session, "a").is_clone
        with client.open_volume("a") as volume:
            assert volume.pread(2 * MIB, 0) == bytes(MIB) + b"x" * MIB
        with pytest.raises(CopygateError, match="remote clients must be able to read"):
            backups.restore("disk", "b")


@pytest.mark.timeout(180)
def test_abandoned_restore_is_deleted_after_its_nbd_client_has_left(
    stack_factory, tmp_path, monkeypatch
):
    def killed(*_):
        raise CopygateError("as if it had been killed")

    stack = stack_factory()
    stack.create_volume("disk", "1G")
    with stack.new_session() as session, Client(stack.mds_address) as client:
        with client.open_volume("disk") as volume:
            volume.pwrite(b"x" * MIB, 0)
        backups = Backups(session, str(tmp_path / "backups"))
        backups.create("disk")
        with monkeypatch.context() as patch, pytest.raises(CopygateError, match="killed"):
            patch.setattr(restore_lazy, "_fill", killed)
            backups.restore("disk", "lazy", lazy=True)
        handle = connect(stack.gateway("lazy").uri)
        handle.aio_pread(nbd.Buffer(4096), 0)
        handle.aio_pwrite(nbd.Buffer(512), 8192)  # it needs the rest of its block
        handle.poll(500)
        assert handle.aio_in_flight() == 2
        del handle
        wait_until(lambda: not session.status().sessions, "the volume is closed", interval=0.5)
        follow_advice(stack, "volume delete")
        stack.copygate("status", "--check")
