# SPDX-License-Identifier: BSD-3-Clause
"""A daemon's folder is its own, and it ends when it is told to."""

import asyncio
import os
import signal
import socket
from pathlib import Path

import pytest
from support.waiting import LIMIT_S

from gateway.daemon import background
from gateway.daemon.folder import exclusive, make_folder
from gateway.daemon.lifecycle import Stopper, run_daemon
from gateway.errors import BusyError, CopygateError, InvalidArgumentError


def test_a_folder_is_made_for_this_user_alone(tmp_path: Path) -> None:
    made = make_folder(tmp_path / "a/b", "the folder")
    assert made.stat().st_mode & 0o777 == 0o700


def test_a_file_in_its_place_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("kept")
    for path in (tmp_path / "file", tmp_path / "file/below"):
        with pytest.raises(InvalidArgumentError, match=str(tmp_path)):
            make_folder(path, "the folder")


def test_a_second_holder_is_refused_and_told_who_has_it(tmp_path: Path) -> None:
    with exclusive(tmp_path, "the folder"):
        with pytest.raises(BusyError) as refused, exclusive(tmp_path, "the folder"):
            pass
        assert refused.value.context["pid"] == str(os.getpid())
    with exclusive(tmp_path, "the folder"):
        pass


def test_a_signal_ends_a_daemon_that_runs() -> None:
    ended = []

    async def daemon(stopper: Stopper) -> None:
        asyncio.get_running_loop().call_later(0.05, os.kill, os.getpid(), signal.SIGTERM)
        await stopper.wait()
        ended.append("in order")

    run_daemon(daemon)
    assert ended == ["in order"]


def test_a_background_task_that_fails_ends_the_daemon_and_is_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    ended = []

    async def broken() -> None:
        await asyncio.sleep(0)
        raise ValueError("a defect")

    async def daemon(stopper: Stopper) -> None:
        task = background.start(broken(), "the sweep")
        await stopper.wait()
        await background.stop(task)
        ended.append("in order")

    with pytest.raises(CopygateError, match="the sweep failed"):
        run_daemon(daemon)
    assert ended == ["in order"]
    assert "a defect" in caplog.text


def test_a_background_task_that_is_cancelled_by_what_it_waits_for_has_failed() -> None:
    async def broken() -> None:
        other = asyncio.ensure_future(asyncio.sleep(60))
        asyncio.get_running_loop().call_soon(other.cancel)
        await other

    async def daemon(stopper: Stopper) -> None:
        task = background.start(broken(), "the sweep")
        await stopper.wait()
        await background.stop(task)

    with pytest.raises(CopygateError, match="the sweep failed"):
        run_daemon(daemon)


def test_a_background_task_that_is_stopped_is_no_failure() -> None:
    async def daemon(stopper: Stopper) -> None:
        await background.stop(background.start(asyncio.sleep(60), "the sweep"))

    run_daemon(daemon)


def test_systemd_is_told_when_everything_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        systemd.settimeout(LIMIT_S)

        async def daemon(stopper: Stopper) -> None:
            assert "NOTIFY_SOCKET" not in os.environ, "children do not speak for us"
            asyncio.get_running_loop().call_later(0.05, os.kill, os.getpid(), signal.SIGTERM)
            await stopper.wait()

        run_daemon(daemon)
        assert systemd.recv(100) == b"READY=1"


def test_a_signal_ends_a_daemon_that_starts() -> None:
    undone = []

    async def daemon(stopper: Stopper) -> None:
        asyncio.get_running_loop().call_later(0.05, os.kill, os.getpid(), signal.SIGTERM)
        try:
            await asyncio.sleep(60)
        finally:
            undone.append("what was started")

    run_daemon(daemon)
    assert undone == ["what was started"]
