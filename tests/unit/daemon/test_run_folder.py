# SPDX-License-Identifier: BSD-3-Clause
"""Sockets are where only their user gets at them, and commands find them there."""

import grp
import os
import socket
import stat
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from gateway.attach import request
from gateway.daemon import run_folder as rf
from gateway.errors import InvalidArgumentError, UnavailableError
from gateway.iscsi import control


@pytest.fixture
def base(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Where this user's run folders are; short, as sockets need it."""
    with tempfile.TemporaryDirectory(prefix="cg-", dir="/tmp") as folder:
        monkeypatch.setenv("COPYGATE_RUN_FOLDER", f"{folder}/run")
        monkeypatch.setattr(rf, "SYSTEM", Path(folder) / "system")
        yield Path(folder) / "run"


def served(folder: rf.RunFolder) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX)
    sock.bind(folder.endpoint(rf.MDS).path)
    sock.listen()
    return sock


def test_it_is_for_its_user_alone_has_a_short_name_and_goes_at_the_end(
    base: Path, tmp_path: Path
) -> None:
    data = tmp_path / ("long" * 30)
    data.mkdir()
    with rf.run_folder(data) as folder:
        assert stat.S_IMODE(folder.path.stat().st_mode) == 0o700
        assert (folder.path / "data").readlink() == data
        assert rf.chunkserver_socket(folder) == f"unix:{folder.path}/chunkserver"
        with served(folder):
            with rf.run_folder(data) as again:  # a second start, which is refused later
                assert again == folder
            assert (folder.path / "data").readlink() == data
        (folder.path / rf.MDS).unlink()
    assert not list(base.iterdir())


def test_a_group_is_let_in_and_must_be_there(base: Path, tmp_path: Path) -> None:
    group = grp.getgrgid(os.getegid()).gr_name
    with rf.run_folder(tmp_path, group) as folder, served(folder):
        assert stat.S_IMODE(folder.path.stat().st_mode) == 0o750
        rf.for_user_and_group(folder.endpoint(rf.MDS), group)
        assert stat.S_IMODE((folder.path / rf.MDS).stat().st_mode) == 0o660
        rf.for_user_and_group(folder.endpoint(rf.MDS), None)
        assert stat.S_IMODE((folder.path / rf.MDS).stat().st_mode) == 0o600
    with (
        pytest.raises(InvalidArgumentError, match="group does not exist"),
        rf.run_folder(tmp_path, "x-y"),
    ):
        pass


def test_what_somebody_else_may_have_planted_is_not_used(base: Path, tmp_path: Path) -> None:
    (base.parent / "theirs").mkdir()
    base.symlink_to(base.parent / "theirs")
    with pytest.raises(InvalidArgumentError, match="not safe"), rf.run_folder(tmp_path):
        pass
    assert rf.stores() == []
    base.unlink()
    base.mkdir()
    base.chmod(0o777)
    with pytest.raises(InvalidArgumentError, match="not safe"), rf.run_folder(tmp_path):
        pass


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can make another user's folder")
def test_another_users_folder_in_tmp_is_not_used(
    monkeypatch: pytest.MonkeyPatch, base: Path, tmp_path: Path
) -> None:
    planted = Path(tempfile.mkdtemp(prefix="cg-", dir="/tmp"))
    monkeypatch.setenv("COPYGATE_RUN_FOLDER", str(planted))
    os.chown(planted, 12345, 12345)
    with pytest.raises(InvalidArgumentError, match="not safe"), rf.run_folder(tmp_path):
        pass
    planted.rmdir()


def test_the_only_store_is_found_and_of_several_none_is_guessed(base: Path, tmp_path: Path) -> None:
    with pytest.raises(UnavailableError) as nowhere:
        rf.the_store()
    assert "copygate up" in nowhere.value.hint
    (tmp_path / "a").mkdir()
    (tmp_path / "b").mkdir()
    with rf.run_folder(tmp_path / "a") as a, rf.run_folder(tmp_path / "b") as b:
        first, second = served(a), served(b)
        with pytest.raises(InvalidArgumentError, match="2 clusters are running here") as several:
            rf.the_store()
        assert str(tmp_path / "b") in str(several.value)
        assert f"--mds unix:{b.path}/mds" in several.value.hint
        second.close()  # killed: its socket is still there
        assert rf.the_store() == rf.Store(a.endpoint(rf.MDS), str(tmp_path / "a"))
        first.close()
        for folder in (a, b):
            (folder.path / rf.MDS).unlink()


def test_a_path_that_messages_cannot_carry_is_refused(
    monkeypatch: pytest.MonkeyPatch, base: Path, tmp_path: Path
) -> None:
    monkeypatch.setenv("COPYGATE_RUN_FOLDER", str(base / ("x" * 40)))
    with (
        rf.run_folder(tmp_path) as folder,
        pytest.raises(InvalidArgumentError, match="too long") as refused,
    ):
        rf.chunkserver_socket(folder)
    assert "COPYGATE_RUN_FOLDER" in refused.value.hint


@pytest.mark.skipif(os.geteuid() != 0, reason="only root is somebody else through sudo")
def test_sudo_finds_the_caller_s_store(
    monkeypatch: pytest.MonkeyPatch, base: Path, tmp_path: Path
) -> None:
    users = base / "users"
    monkeypatch.setattr(rf, "USERS", users)
    monkeypatch.setenv("COPYGATE_RUN_FOLDER", str(users / "1000/copygate"))
    with rf.run_folder(tmp_path) as folder, served(folder):
        monkeypatch.delenv("COPYGATE_RUN_FOLDER")
        assert rf.stores() == []
        monkeypatch.setenv("SUDO_UID", "1000")
        assert [store.data for store in rf.stores()] == [str(tmp_path)]
        (folder.path / rf.MDS).unlink()


def test_named_run_folder_holds_the_iscsi_gateway(base, monkeypatch):
    monkeypatch.setenv("RUNTIME_DIRECTORY", str(base.parent / "service"))
    monkeypatch.setattr(control, "SERVICE", base.parent)
    assert control.default_folder() == control.folder_to_ask(None) == base / "iscsi"
    monkeypatch.delenv("COPYGATE_RUN_FOLDER")
    assert control.folder_to_ask(None) == base.parent


def test_named_run_folder_hides_the_nbd_services_from_attach(base, monkeypatch):
    service = base.parent / "units/disk/nbd.sock"
    service.parent.mkdir(parents=True)
    service.touch()
    tried = []
    monkeypatch.setattr(request, "UNITS", base.parent / "units")
    monkeypatch.setattr(request, "accepts", lambda server: tried.append(Path(server.path)))
    with pytest.raises(UnavailableError):
        request.find_server("disk")
    assert {place.parent for place in tried} == {base}
    monkeypatch.delenv("COPYGATE_RUN_FOLDER")
    monkeypatch.setenv("RUNTIME_DIRECTORY", str(base))
    with pytest.raises(UnavailableError):
        request.find_server("disk")
    assert service in tried
