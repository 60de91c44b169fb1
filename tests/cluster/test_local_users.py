# SPDX-License-Identifier: BSD-3-Clause
"""Nobody gets in by default: another user of the machine neither reads nor changes a volume."""

import contextlib
import json
import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from support import iscsi
from support.iscsi_service import secret_file
from support.libnbd import close, connect
from support.process import free_port
from support.tools import CLEAN_ENV, COPYGATE, copygate, copygate_json, run
from support.up import Up
from support.waiting import wait_until

from gateway.nbd.nbdkit import find_plugin

pytestmark = pytest.mark.timeout(120)

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as other users")
STRANGER = 12345
GROUP = "games"  # Debian has it, and nobody is in it
GROUP_ID = 60
MEMBER = 5  # the user games

# As much as a program of one's own can try: each socket and each port, as each protocol's client.
INTRUDER = """
import pathlib, socket, sys
from gateway.core import Client
from gateway.errors import CopygateError
folder = pathlib.Path(sys.argv[1])
for path in [folder, *(folder / name for name in ("mds", "mds.grpc", "chunkserver", "nbd"))]:
    with socket.socket(socket.AF_UNIX) as sock:
        try:
            sock.connect(str(path))
            print("in:", path)
        except PermissionError:
            pass
try:
    print("in:", Client(f"unix:{folder}/mds").open_volume("disk", open_timeout=1))
except CopygateError as error:
    print(type(error).__name__)
# The door for local reads is in the abstract namespace, which has no permissions.
for line in pathlib.Path("/proc/net/unix").read_text().splitlines()[1:]:
    name = line.partition("@")[2]
    if str(folder) in name:
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as sock:
            sock.connect("\\0" + name)
            try:
                sock.send((1).to_bytes(4, "little") + bytes(28))
                print("in:" if sock.recv(100) else "door closed")
            except (BrokenPipeError, ConnectionResetError):
                print("door closed")
for table in ("/proc/net/tcp", "/proc/net/tcp6"):
    for line in pathlib.Path(table).read_text().splitlines()[1:]:
        local, state, inode = line.split()[1], line.split()[3], line.split()[9]
        if state == "0A" and inode in sys.argv[2:]:
            print("port:", int(local.rpartition(":")[2], 16))
"""


def inodes(pid: int) -> list[str]:
    """Of the sockets of a process."""
    links = []
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # it has just been closed
            links.append(str(descriptor.readlink()))
    return [link[8:-1] for link in links if link.startswith("socket:[")]


@pytest.fixture
def open_folder() -> Iterator[Path]:
    """That others may enter, so that only the store itself keeps them away."""
    folder = Path(tempfile.mkdtemp(prefix="cg-", dir="/tmp"))
    folder.chmod(0o755)
    yield folder
    shutil.rmtree(folder)


def as_user(*words: str | Path, groups: str = "", status: int | None = 0) -> str:
    """Runs a program as a stranger."""
    who = ["--reuid", str(STRANGER), "--regid", str(STRANGER)]
    who += ["--groups", groups] if groups else ["--clear-groups"]
    done = run("setpriv", *who, *words, env=CLEAN_ENV | {"HOME": "/nowhere"}, status=status)
    return done.stdout + done.stderr


@as_root
def test_another_user_of_the_machine_gets_at_nothing(open_folder: Path) -> None:
    with Up(open_folder) as up:
        folder = Path(up.ready["mds"].removeprefix("unix:")).parent
        folder.parent.chmod(0o755)
        tried = as_user(
            sys.executable, "-P", "-c", INTRUDER, folder, *inodes(up.daemon.pid),
        )  # fmt: skip
        assert "in:" not in tried
        assert "door closed" in tried
        assert "port:" not in tried, "nothing listens on TCP"
        assert "Error" in tried
        assert "this user has no cluster running" in as_user(COPYGATE, "volume", "list", status=8)
        with pytest.raises(AssertionError):
            as_user("nbdinfo", up.uri)
        assert len(copygate_json("volume", "list")) == 1, "its own user need not say where"


@as_root
def test_a_group_that_is_named_may_use_the_store(open_folder: Path) -> None:
    with Up(open_folder, "--group", GROUP) as up:
        Path(up.ready["mds"].removeprefix("unix:")).parent.parent.chmod(0o755)
        assert "/disk" in as_user(COPYGATE, "volume", "list", groups=str(GROUP_ID))
        image = open_folder / "image"
        image.write_bytes(b"of a member" * 1000)
        image.chmod(0o644)
        as_user(COPYGATE, "import", image, "theirs", groups=str(GROUP_ID))
        assert "disk" in as_user("nbdinfo", up.uri, groups=str(GROUP_ID))
        assert "this user has no cluster running" in as_user(COPYGATE, "volume", "list", status=8)


@as_root
@pytest.mark.skipif(bool(iscsi.missing()), reason="needs tgtd")
def test_loopback_export_without_chap_admits_only_the_users_of_the_cluster(open_folder):
    def admits(portal, uid, login=""):
        url = f"iscsi://{login}{portal}/{target}/1"
        who = ("--reuid", str(uid), "--regid", str(uid), "--clear-groups")
        return not run("setpriv", *who, "iscsi-readcapacity16", url, status=None).returncode

    def export(*words):
        copygate("iscsi", "export", "disk", *words, *run_dir)

    four, six = f"127.0.0.1:{free_port()}", f"[::1]:{free_port()}"
    run_dir, secret = ("--run-dir", str(open_folder / "g")), "0123456789abcdef"
    with Up(open_folder, "--group", GROUP, "--iscsi", four, *run_dir) as up:
        target = up.ready["iscsi"]["disk"]["iqn"]
        export("--portal", four, "--portal", six)
        for portal in (four, six, four.replace("127.0.0.1", "[::ffff:127.0.0.1]")):
            assert admits(portal, 0)
            assert admits(portal, MEMBER)
            assert not admits(portal, STRANGER)
        assert target in run("iscsi-ls", f"iscsi://{four}").stdout
        assert target not in as_user("iscsi-ls", f"iscsi://{four}", status=None)
        shown = json.loads(copygate("iscsi", "sessions", "--json", *run_dir).stdout)
        assert f"user {STRANGER}" in shown["refused"][0]["reason"]

        export("--acl", "iqn.2007-10.com.github:sahlberg:libiscsi:iscsi-readcapacity16")
        assert [admits(four, uid) for uid in (0, STRANGER)] == [True, False]
        export("--chap", "u", "--chap-secret-file", secret_file(open_folder, secret))
        assert admits(four, STRANGER, f"u%{secret}@")
        assert not admits(four, STRANGER)
        export("--no-chap", "--anyone")
        assert admits(four, STRANGER)


def test_who_opens_a_port_is_told_what_that_means(tmp_path: Path) -> None:
    with Up(tmp_path, "--mds-listen", "127.0.0.1:0") as up:
        assert len(up.ready["tcp"]) == 2, "baidu_std and gRPC"
        up.daemon.stop()
        argv = [word for word in up.daemon.argv if word != "--json"]
        up.daemon.argv = argv
        up.daemon.launch()
        wait_until(lambda: "Ctrl-C" in up.answer.read_text(), "the start")
        assert "can read, write and delete all volumes" in up.answer.read_text()


def test_a_store_that_was_at_ports_is_taken_over(tmp_path: Path) -> None:
    """Its records name 127.0.0.1 and a port, as those of earlier versions do."""
    ports = ("--mds-listen", "127.0.0.1:0", "--chunkserver-listen", "127.0.0.1:0")
    with Up(tmp_path, *ports) as up:
        assert up.status()["chunkservers"][0]["address"].startswith("127.0.0.1:")
        handle = connect(up.uri)
        handle.pwrite(b"kept", 5)
        close(handle)
        up.daemon.kill()  # its sockets stay
    with Up(tmp_path) as up:
        assert up.status()["chunkservers"][0]["address"].startswith("unix:/")
        handle = connect(up.uri)
        assert handle.pread(4, 5) == b"kept"
        close(handle)


def test_two_stores_of_one_user_do_not_meet(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "b").mkdir()
    with Up(tmp_path / "a") as a, Up(tmp_path / "b") as b:
        copygate("--mds", a.ready["mds"], "volume", "create", "only-a", "1G")
        refused = copygate("volume", "list", status=2)
        assert "2 clusters are running here" in refused.stderr
        assert len(copygate_json("--mds", b.ready["mds"], "volume", "list")) == 1


@pytest.mark.parametrize("plugin", ["c", "python"])
def test_nbdkit_finds_the_store_by_itself(plugin: str, tmp_path: Path) -> None:
    words = ["nbdkit", "-U", "-", *find_plugin(plugin), "volume=disk", "--run", 'nbdinfo "$uri"']
    environment = CLEAN_ENV
    assert "this user has no cluster running" in run(*words, env=environment, status=1).stderr
    with Up(tmp_path / "a"):
        assert "export-size: 1073741824" in run(*words, env=environment).stdout
        with Up(tmp_path / "b"):
            assert "2 clusters are running" in run(*words, env=environment, status=1).stderr
