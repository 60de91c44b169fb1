# SPDX-License-Identifier: BSD-3-Clause
"""The parts of attaching that need no kernel driver. tests/vm/test_attach.py has the others."""

import contextlib
import os
import resource
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.waiting import LIMIT_S, wait_until

from gateway.attach import foreground, launch, manager, notes
from gateway.attach.request import Request
from gateway.base.progress import Monitor
from gateway.base.session import Session
from gateway.cli.app import App
from gateway.cli.main import cli
from gateway.errors import BusyError, InvalidArgumentError, OperationCancelledError
from gateway.rpc.endpoint import Endpoint


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(notes, "FOLDER", tmp_path / "attach")
    return notes.FOLDER


def parse(command: launch.Command, monkeypatch: pytest.MonkeyPatch) -> tuple[App, Request]:
    """What the background process makes of its command line and environment."""
    received: list[Request] = []
    app = App()
    monkeypatch.setattr("gateway.cli.attach.run", lambda _app, request, _: received.append(request))
    monkeypatch.setattr(os, "environ", dict(command.environment))
    assert command.arguments[:4] == (sys.executable, "-P", "-m", "gateway.cli.main")
    cli.main(command.arguments[4:], standalone_mode=False, obj=app, auto_envvar_prefix="COPYGATE")
    return app, received[0]


def test_nbd_supervisor_receives_the_request(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = Endpoint(path=str(tmp_path / "nbd.sock"))
    request = Request.checked(
        "/-dir/vol", server=str(server), read_only=True, timeout_s=7, log_level="debug"
    )
    assert parse(launch.nbd_command(request, server), monkeypatch)[1] == request


def test_ublk_server_ignores_the_settings_of_the_machine(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "other").write_text("other password")
    config = tmp_path / "copygate.toml"
    config.write_text(f'[client]\nroot_password_file = "{tmp_path}/other"\n')
    monkeypatch.setenv("COPYGATE_CONFIG", str(config))
    monkeypatch.setenv("COPYGATE_ROOT_PASSWORD_FILE", str(tmp_path / "other"))
    monkeypatch.setenv("COPYGATE_ATTACH_READ_ONLY", "1")
    request = Request.checked("vol", by="ublk")
    session = Session(f"unix:{tmp_path}/mds", owner="root", password="secret")  # noqa: S106

    command = launch.ublk_command(request, session)
    app, received = parse(command, monkeypatch)

    assert received == request
    assert (app.mds, app.owner, app.root_password()) == (session.mds, "root", "secret")
    assert "secret" not in repr(command)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"by": "iscsi"}, "by must be one of nbd, ublk"),
        ({"timeout_s": 0}, "timeout_s must be"),
        ({"timeout_s": 3601}, "timeout_s must be"),
        ({"timeout_s": 1.5}, "timeout_s must be"),
        ({"log_level": "loud"}, "log_level must be"),
        ({"by": "ublk", "server": "unix:/nowhere"}, "--server requires --by nbd"),
    ],
)
def test_invalid_options_are_refused_before_attaching(options: dict, message: str) -> None:
    with pytest.raises(InvalidArgumentError, match=message):
        manager.attach(Session(), "vol", **options)


def test_detach_succeeds_if_the_volume_is_not_attached() -> None:
    assert manager.detach("/absent") == manager.Detached("absent", False, ())


@pytest.mark.parametrize("obstacle", ["attach", "attach/vol/lock/file"])
def test_hint_names_no_option_if_the_directory_is_unusable(obstacle: str, tmp_path: Path) -> None:
    (tmp_path / obstacle).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / obstacle).touch()
    with pytest.raises(InvalidArgumentError) as caught:
        foreground._be_the_only_one("vol")
    assert "path" in caught.value.hint
    assert "--" not in caught.value.hint


def start(script: str) -> contextlib.AbstractContextManager[launch.Starting]:
    return launch.start(Request.checked("vol"), launch.Command(("sh", "-c", script), os.environ))


@pytest.mark.parametrize(
    ("script", "ready"),
    [("echo /dev/nbd0", True), (f"exit {BusyError.exit_code}", True), ("exit 1", False)],
)
def test_process_is_ready_if_it_prints_or_another_process_has_the_lock(
    script: str, ready: bool
) -> None:
    with start(script) as process:
        assert process.wait_ready(Monitor()) is ready


def test_process_leaves_no_zombie(folder: Path) -> None:
    with start("echo $$ >&2; echo ready") as process:
        assert process.wait_ready(Monitor())
    entry = Path("/proc", (folder / "vol/log").read_text().strip())
    wait_until(lambda: not entry.exists(), "the removal of the exited process")


def test_wait_can_be_cancelled(tmp_path: Path) -> None:
    cancel = threading.Event()
    silent = tmp_path / "silent"
    silent.touch()
    with start(f"while [ -e {silent} ]; do sleep 0.05; done") as process:
        try:
            assert not process.responds(Monitor(cancel=cancel), 0)
            cancel.set()
            with pytest.raises(OperationCancelledError):
                process.responds(Monitor(cancel=cancel), LIMIT_S)
        finally:
            silent.unlink()


@pytest.fixture
def many_open_files() -> Iterator[None]:
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(limits[0], 2048), limits[1]))
    descriptors = [os.open(os.devnull, os.O_RDONLY) for _ in range(1024)]
    yield
    for descriptor in descriptors:
        os.close(descriptor)
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)


@pytest.mark.usefixtures("many_open_files")
def test_wait_works_in_a_program_with_many_open_files() -> None:
    with start("echo ready") as process:
        assert process.wait_ready(Monitor())
