# SPDX-License-Identifier: BSD-3-Clause
"""`copygate iscsi` on real processes: a store, a gateway, tgtd with our backing store, libiscsi."""

import asyncio
import contextlib
import json
import os
import shutil
import signal
import socket
import sqlite3
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from support.iscsi import missing
from support.iscsi_service import PREFIX, Iscsi, reaches, secret_file
from support.libnbd import close, connect
from support.process import Daemon, free_port, runs
from support.stack import Stack, temporary_stack
from support.tools import CLEAN_ENV, COPYGATE, run
from support.waiting import wait_until

from gateway.client.mds import MdsClient

pytestmark = pytest.mark.skipif(missing() is not None, reason=str(missing()))

SECRET, MUTUAL = "secret-of-alice", "secret-of-gate"


def test_export_twice_and_unexport_twice(iscsi: Iscsi) -> None:
    first = iscsi.export("a")
    assert (first["changed"], first["state"]) == (True, "serving")
    (portal,) = first["portals"]
    assert reaches(portal)
    (pid,) = iscsi.tgtds()
    again = iscsi.export_as_is("a")
    assert (again["changed"], again["state"], again["portals"]) == (False, "serving", [portal])
    assert iscsi.tgtds() == [pid]
    assert iscsi.state("a") == "serving: None"
    gone = iscsi.command("unexport", "a")
    assert "no longer exported" in gone.stdout
    assert not reaches(portal)
    assert iscsi.tgtds() == []
    assert "/a is not exported" in iscsi.command("unexport", "a").stdout
    assert iscsi.exports() == {}


def test_data_survive_a_kill_of_tgtd(iscsi: Iscsi, tmp_path: Path) -> None:
    (portal,) = iscsi.export("a")["portals"]
    url = f"iscsi://{portal}/{PREFIX}:a/1"
    data = tmp_path / "data"
    data.write_bytes(os.urandom(1 << 20))
    run("qemu-img", "convert", "-n", "-f", "raw", "-O", "raw", data, url)
    (first,) = iscsi.tgtds()
    os.kill(first, signal.SIGKILL)
    wait_until(lambda: reaches(portal), "tgtd's return", interval=0.1)
    (second,) = iscsi.tgtds()
    assert second != first
    back = tmp_path / "back"
    run("qemu-img", "dd", "-f", "raw", "-O", "raw", f"if={url}", f"of={back}", "bs=1M", "count=1")
    assert back.read_bytes() == data.read_bytes()


def test_a_snapshot_is_a_unit_that_cannot_be_written(iscsi: Iscsi, tmp_path: Path) -> None:
    (portal,) = iscsi.export("a")["portals"]
    url = f"iscsi://{portal}/{PREFIX}:a"
    then, now = tmp_path / "then", tmp_path / "now"
    then.write_bytes(os.urandom(1 << 20))
    now.write_bytes(os.urandom(1 << 20))
    run("qemu-img", "convert", "-n", "-f", "raw", "-O", "raw", then, f"{url}/1")
    iscsi.stack.copygate("snapshot", "create", "a@monday")
    run("qemu-img", "convert", "-n", "-f", "raw", "-O", "raw", now, f"{url}/1")
    assert iscsi.export_as_is("a@monday", "--iqn", f"{PREFIX}:a")["state"] == "serving"
    for unit, data in ((1, now), (2, then)):
        back = tmp_path / "back"
        words = [f"if={url}/{unit}", f"of={back}", "bs=1M", "count=1"]
        run("qemu-img", "dd", "-f", "raw", "-O", "raw", *words)
        assert back.read_bytes() == data.read_bytes()
    refused = run("qemu-io", "-f", "raw", "-c", "write 0 4096", f"{url}/2", status=None)
    assert refused.returncode != 0
    held = iscsi.stack.copygate("snapshot", "delete", "a@monday", status=None)
    assert "exported over iSCSI" in held.stderr
    iscsi.command("unexport", "a@monday")
    iscsi.stack.copygate("snapshot", "delete", "a@monday")


def test_secrets_stand_nowhere_that_others_see(iscsi: Iscsi, tmp_path: Path) -> None:
    words = ["--chap", "alice", "--chap-secret-file", secret_file(tmp_path, SECRET)]
    words += ["--mutual-chap", "gate", "--mutual-chap-secret-file", secret_file(tmp_path, MUTUAL)]
    answer = iscsi.export("a", *words)
    (portal,) = answer["portals"]
    assert reaches(portal, login=f"alice%{SECRET}@")
    assert not reaches(portal)
    assert not reaches(portal, login=f"alice%{MUTUAL}@")
    shown = iscsi.command("list", "--json").stdout + iscsi.command("list").stdout
    shown += iscsi.log.read_text() + (iscsi.stack.folder / "mds.log").read_text()
    shown += json.dumps(answer)
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        # Our own initiator above had it on its command line, and is gone.
        try:
            shown += path.read_text(errors="replace")
        except OSError:
            continue
    assert SECRET not in shown
    assert MUTUAL not in shown
    # It is asked for again after a restart of tgtd.
    os.kill(iscsi.tgtds()[0], signal.SIGKILL)
    wait_until(lambda: reaches(portal, login=f"alice%{SECRET}@"), "tgtd's return", interval=0.1)
    assert not reaches(portal)


def test_an_acl_lets_in_whom_it_names(iscsi: Iscsi) -> None:
    answer = iscsi.export("a", "--acl", "iqn.2026-11.test:x", "--acl", "iqn.2026-11.test:y")
    (portal,) = answer["portals"]
    assert reaches(portal, who="x")
    assert not reaches(portal, who="z")
    iscsi.export_as_is("a", "--acl", "iqn.2026-11.test:z")
    assert reaches(portal, who="z")
    assert not reaches(portal, who="x")
    iscsi.export_as_is("a", "--acl", "any")
    assert reaches(portal, who="x")


def test_unit_0_comes_and_goes(iscsi: Iscsi) -> None:
    """It takes the place of tgtd's controller, beside other units."""
    iscsi.stack.create_volume("b", "1G")
    (portal,) = iscsi.export("a", "--lun", "0")["portals"]
    assert reaches(portal, lun=0)
    iscsi.export_as_is("b", "--iqn", f"{PREFIX}:a")
    assert reaches(portal, lun=0)
    assert reaches(portal, lun=1)
    assert iscsi.export_as_is("a", "--lun", "2")["state"] == "serving"
    assert reaches(portal, lun=2)
    assert not reaches(portal, lun=0)


@pytest.mark.usefixtures("frequent_checks")
def test_a_unit_whose_options_change_is_never_missed_by_a_session(iscsi: Iscsi) -> None:
    (portal,) = iscsi.export("a")["portals"]
    words = ["qemu-img", "bench", "-f", "raw", "-d", "1", "-c", "1000000000"]
    with subprocess.Popen([*words, f"iscsi://{portal}/{PREFIX}:a/1"]) as reader:
        try:
            for seconds in ("20", "21", "22"):
                wait_until(lambda: "linux-kvm" in iscsi.command("sessions").stdout, "a session")
                assert iscsi.export_as_is("a", "--timeout", seconds)["state"] == "serving"
                assert reader.poll() is None
        finally:
            reader.kill()


def forget_what_is_exported(stack: Stack) -> None:
    """Then a volume can be deleted below its export, as in a store that was mended by hand."""
    stack.mds.stop()
    with contextlib.closing(sqlite3.connect(stack.folder / "mds/metadata.sqlite")) as db:
        assert db.execute("DELETE FROM kv WHERE space = 15").rowcount > 0
        db.commit()
    stack.mds.start()


@pytest.mark.usefixtures("frequent_checks")
def test_a_volume_that_is_gone_is_said_and_the_others_go_on(stack: Stack, iscsi: Iscsi) -> None:
    stack.create_volume("b", "1G")
    (portal,) = iscsi.export("a")["portals"]
    (other,) = iscsi.export("b")["portals"]
    (pid,) = [p for p in iscsi.tgtds() if b"cg-" in Path(f"/proc/{p}/cmdline").read_bytes()][:1]
    iscsi.daemon.stop()
    refused = stack.copygate("volume", "delete", "b", status=None)
    assert refused.returncode != 0
    assert "unexport it first" in refused.stderr
    forget_what_is_exported(stack)
    stack.copygate("volume", "delete", "b")
    iscsi.daemon.start()
    wait_until(lambda: reaches(portal), "the other target", interval=0.1)
    missed = "not served: the volume /b does not exist"
    wait_until(lambda: iscsi.state("b") == missed, "the report of the missing volume")
    wait_until(lambda: iscsi.state("a") == "serving: None", "the report of the other target")
    assert not reaches(other, "b")
    assert iscsi.tgtds() != [pid]
    done = iscsi.export_as_is("a")
    assert done["state"] == "serving"
    # It comes back, and is served again.
    stack.copygate("volume", "recover", "b")
    wait_until(lambda: reaches(other, "b"), "its return", interval=0.2)
    assert len(iscsi.tgtds()) == 2


def test_an_mds_that_is_down_at_the_start_is_waited_for(stack: Stack, iscsi: Iscsi) -> None:
    (portal,) = iscsi.export("a")["portals"]
    iscsi.daemon.stop()
    assert not reaches(portal)
    stack.mds.stop()
    iscsi.daemon.start()
    wait_until(lambda: "; retrying" in iscsi.log.read_text(), "the message", interval=0.1)
    answer = json.loads(
        run(COPYGATE, "iscsi", "sessions", "--run-dir", iscsi.folder, "--json").stdout
    )
    assert answer["sessions"] == []
    stack.mds.start()
    wait_until(lambda: reaches(portal), "the target", interval=0.2)


def test_an_mds_that_goes_away_disturbs_nobody(stack: Stack, iscsi: Iscsi) -> None:
    (portal,) = iscsi.export("a")["portals"]
    stack.mds.kill()
    time.sleep(1)
    assert reaches(portal)
    stack.mds.start()
    assert iscsi.export_as_is("a", "--acl", "iqn.2026-11.test:x")["state"] == "serving"


def test_a_port_in_use_is_said_and_taken_when_it_is_free(iscsi: Iscsi) -> None:
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        other.listen()
        portal = f"127.0.0.1:{other.getsockname()[1]}"
        answer = iscsi.export("a", "--portal", portal, "--force", status=1)
        assert answer["state"] == "not served"
        assert "address already in use" in answer["reason"]
        assert portal in answer["reason"]
        assert iscsi.tgtds() == []
    wait_until(lambda: reaches(portal), "the target", interval=0.2)


def test_sessions_are_listed(iscsi: Iscsi) -> None:
    (portal,) = iscsi.export("a")["portals"]
    assert "no initiator is logged in" in iscsi.command("sessions").stdout
    program = subprocess.Popen(
        ["iscsi-perf", "-i", "iqn.2026-11.test:x", f"iscsi://{portal}/{PREFIX}:a/1"],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        wait_until(
            lambda: "test:x" in iscsi.command("sessions").stdout, "the session", interval=0.1
        )
        (gateway,) = iscsi.exports()["a"]["gateways"]
        assert gateway["sessions"] == 1
    finally:
        program.kill()
        program.wait()


@pytest.mark.usefixtures("frequent_checks")
def test_resize(iscsi: Iscsi) -> None:
    (portal,) = iscsi.export("a")["portals"]
    done = iscsi.stack.copygate_json("iscsi", "resize", "a", "2G")
    assert done["targets"] == [f"{PREFIX}:a"]

    def has_two() -> bool:
        url = f"iscsi://{portal}/{PREFIX}:a/1"
        return "2147483648" in run("iscsi-readcapacity16", url, status=None).stdout

    wait_until(has_two, "the new size", interval=0.2)


def test_4kn_and_read_only(iscsi: Iscsi) -> None:
    (portal,) = iscsi.export("a", "--4kn", "--read-only")["portals"]
    url = f"iscsi://{portal}/{PREFIX}:a/1"
    assert "BLOCK LENGTH IN BYTES:4096" in run("iscsi-readcapacity16", url).stdout
    (lun,) = iscsi.exports()["a"]["luns"]
    assert (lun["block_size"], lun["read_only"]) == (4096, True)


def test_kill_of_the_gateway_leaves_no_tgtd_and_the_next_one_serves(iscsi: Iscsi) -> None:
    (portal,) = iscsi.export("a")["portals"]
    (pid,) = iscsi.tgtds()
    os.kill(iscsi.daemon.pid, signal.SIGKILL)
    iscsi.daemon.wait()
    wait_until(lambda: not runs(pid), "the end of tgtd")
    iscsi.daemon.kill()
    iscsi.daemon.start()
    wait_until(lambda: reaches(portal), "the target", interval=0.1)


def test_a_second_gateway_in_the_folder_is_refused(iscsi: Iscsi) -> None:
    done = iscsi.command("serve", status=5)
    assert "in use by another copygate" in done.stderr


def test_without_a_gateway_it_is_recorded_and_said(stack: Stack, gateways: Any) -> None:
    stack.create_volume("a", "1G")
    gateway = gateways()
    answer = gateway.export("a")
    assert answer["state"] == "recorded"
    assert "gateway not running" in gateway.command("list").stdout
    done = gateway.command("sessions", status=8)
    assert "no iSCSI gateway is running on this machine" in done.stderr
    gateway.daemon.start()
    (entry,) = gateway.exports()["a"]["gateways"]
    wait_until(lambda: reaches(entry["portals"][0]), "the target", interval=0.1)


@pytest.fixture(scope="module")
def unchanged(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Iscsi]:
    """Like `iscsi`, but shared by the tests whose commands are refused."""
    with temporary_stack(tmp_path_factory.mktemp("unchanged")) as stack:
        stack.create_volume("a", "1G")
        with contextlib.closing(Iscsi(stack)) as gateway:
            gateway.daemon.start()
            yield gateway


SHORT_SECRET = "/proc/sys/kernel/ostype"  # noqa: S105 - the file contains "Linux"


@pytest.mark.parametrize(
    ("words", "status", "message"),
    [
        (["none"], 3, "none"),
        (["a", "--iqn", "Nonsense"], 2, "not a valid target name"),
        (["a", "--lun", "256"], 2, "--lun 256"),
        (["a", "--portal", "192.0.2.1"], 2, "other machines"),
        (["a", "--portal", "192.0.2.1", "--allow-remote"], 2, "no access control"),
        (["a", "--chap", "u"], 2, "must be given together"),
        (["a", "--chap", "u", "--chap-secret-file", "/nowhere"], 2, "/nowhere"),
        (["a", "--chap", "u", "--chap-secret-file", "/dev/null"], 2, "is empty"),
        (["a", "--chap", "u", "--chap-secret-file", SHORT_SECRET], 2, "12 to 16"),
        (["a", "--acl", "x y"], 2, "not a valid initiator"),
        (
            ["a", "--no-chap", "--chap", "u", "--chap-secret-file", SHORT_SECRET],
            2,
            "--no-chap cannot be combined",
        ),
        (["a", "--gateway", "a;b"], 2, "not a valid gateway"),
    ],
)
def test_mistakes_are_said(unchanged: Iscsi, words: list[str], status: int, message: str) -> None:
    done = unchanged.command("export", *words, status=status)
    assert message in done.stderr
    assert "Traceback" not in done.stderr
    assert unchanged.exports() == {}


@pytest.fixture
def up(tmp_path: Path) -> Iterator[Callable[..., dict[str, Any]]]:
    """`copygate up` with the volumes "a" and "b" of 1 GiB, and the words given."""
    folder = Path(tempfile.mkdtemp(prefix="cg-", dir="/tmp"))
    daemons: list[Daemon] = []

    def start(*words: str) -> dict[str, Any]:
        log = tmp_path / "up.log"
        log.touch()
        daemon = Daemon(
            "up",
            [
                *(COPYGATE, "up", "--json", "--data", str(folder / "data"), "--wal-size", "64M"),
                *("--mds-listen", "127.0.0.1:0", "--grpc-listen", "127.0.0.1:0"),
                *("--chunkserver-listen", "127.0.0.1:0", "--run-dir", str(folder / "run")),
                *("--volume", "a:1G", "--volume", "b:1G", *words),
            ],
            log,
            lambda: log.read_text().rstrip().endswith("\n}"),
            env=CLEAN_ENV,
        )
        daemons.append(daemon)
        daemon.start()
        text = log.read_text().rpartition("\n--- ")[2]
        ready: dict[str, Any] = json.loads(text[text.index("\n{") :])
        return ready

    yield start
    for daemon in daemons:
        daemon.stop()
    shutil.rmtree(folder)


def test_up_exports_beside_nbd(up: Callable[..., dict[str, Any]], tmp_path: Path) -> None:
    port = free_port()
    ready = up("--iscsi", f"127.0.0.1:{port}")
    assert ready["iscsi"]["a"]["uri"] == f"iscsi://127.0.0.1:{port}/{PREFIX}:a/1"
    assert ready["iscsi"]["b"]["portals"] == [f"127.0.0.1:{port + 1}"]
    assert [item["reason"] for item in ready["iscsi"].values()] == [None, None]
    data = tmp_path / "data"
    data.write_bytes(os.urandom(1 << 20))
    run("qemu-img", "convert", "-n", "-f", "raw", "-O", "raw", data, ready["iscsi"]["a"]["uri"])
    # What was written by the one door is read by the other, which takes the volume over.
    back = tmp_path / "back"
    words = ["qemu-img", "dd", "-f", "raw", "-O", "raw", f"if={ready['volumes']['a']}"]
    run(*words, f"of={back}", "bs=1M", "count=1")
    assert back.read_bytes() == data.read_bytes()


def test_up_says_what_is_wrong_with_its_portal(up: Callable[..., dict[str, Any]]) -> None:
    for text, message in (("nonsense", "not a valid portal"), ("192.0.2.1:3260", "--allow-remote")):
        done = run(COPYGATE, "up", "--data", "/tmp/never", "--iscsi", text, status=2)
        assert message in f"{done.stderr}"
    assert not Path("/tmp/never").exists()


def _states(iscsi: Iscsi) -> list[str]:
    """How the gateways serve the volume "a", asked at one of them."""
    return [gateway["state"] for gateway in iscsi.exports()["a"]["gateways"]]


def test_two_gateways_one_has_the_volume(stack: Stack, gateways: Callable[..., Iscsi]) -> None:
    stack.create_volume("a", "1G")
    first, second = gateways("g1"), gateways("g2")
    first.daemon.start()
    (portal,) = first.export("a")["portals"]
    (pid,) = first.tgtds()
    second.daemon.start()
    (other,) = second.export("a")["portals"]
    assert other != portal
    # The second is standby, the first goes on as it was.
    assert reaches(portal)
    assert not reaches(other)
    assert first.tgtds() == [pid]
    found = first.exports()["a"]
    assert [g["group"] for g in found["gateways"]] == [1, 2]
    assert found["luns"][0]["active_gateway"] == "g1"
    wait_until(
        lambda: _states(first) == ["serving"] * 2, "the state at the other one", interval=0.1
    )
    refused = first.stack.copygate("iscsi", "export", "a", "--gateway", "g3", status=3)
    assert "known gateways:" in refused.stderr
    assert "g1, g2" in refused.stderr
    # A standby that is started again does not take the volume.
    second.daemon.stop()
    second.daemon.start()
    wait_until(lambda: second.state_of("a") == "serving", "the second gateway", interval=0.1)
    assert reaches(portal)
    assert not reaches(other)
    # The one that has it has it again after a restart.
    os.kill(pid, signal.SIGKILL)
    wait_until(lambda: reaches(portal), "the first gateway", interval=0.1)
    first.command("unexport", "a", "--gateway", "g1")
    assert not reaches(portal)
    assert [g["gateway"] for g in second.exports()["a"]["gateways"]] == ["g2"]


@pytest.mark.usefixtures("frequent_checks")
def test_a_volume_is_taken_back_from_an_nbd_client(stack: Stack, iscsi: Iscsi) -> None:
    (portal,) = iscsi.export("a")["portals"]
    assert not iscsi.exports()["a"]["luns"][0]["taken_over"]
    nbd = stack.gateway("a")
    handle = connect(nbd.uri)
    handle.pwrite(bytes(512), 0)  # the first write takes it
    wait_until(lambda: not reaches(portal), "the loss of the volume", interval=0.1)
    wait_until(lambda: iscsi.exports()["a"]["luns"][0]["taken_over"], "the report of the loss")
    assert "TAKEN OVER" in iscsi.command("list").stdout
    (pid,) = iscsi.tgtds()
    assert "taken over by the local gateway" in iscsi.command("take", "a").stdout
    assert reaches(portal)
    assert iscsi.tgtds() == [pid]
    assert not iscsi.exports()["a"]["luns"][0]["taken_over"]
    assert iscsi.command("take", "none", status=3).stderr
    close(handle)


def test_a_mistyped_gateway_is_refused(iscsi: Iscsi) -> None:
    """Nobody would serve the volume; nothing is recorded."""

    async def gateways() -> Any:
        async with MdsClient(f"127.0.0.1:{iscsi.stack.grpc_port}") as client:
            return await client.list_gateways()

    wait_until(lambda: asyncio.run(gateways()), "the gateway's first report")
    done = iscsi.command("export", "a", "--gateway", "g11", status=None)
    assert done.returncode != 0
    assert "unknown gateway g11; known gateways: g1" in done.stderr
    assert iscsi.exports() == {}
