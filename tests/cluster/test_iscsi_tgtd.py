# SPDX-License-Identifier: BSD-3-Clause
"""The real tgtd as our child: set up, changed while it runs, killed, ended. Its own backing store
of plain files takes the place of ours: what is tested here does not depend on it."""

import asyncio
import contextlib
import os
import signal
import socket
import subprocess
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest
from support.process import free_port, runs
from support.tools import run, which
from support.waiting import LIMIT_S, eventually, wait_until

from gateway.daemon.child import end_orphan
from gateway.errors import (
    BusyError,
    DeadlineError,
    ExistsError,
    InvalidArgumentError,
    NotFoundError,
    UnavailableError,
)
from gateway.iscsi.launch import environment, launch_command
from gateway.iscsi.listeners import Listeners
from gateway.iscsi.plan import GUARD, Account, Lun, Wanted
from gateway.iscsi.target import Target
from gateway.iscsi.tgtd import Tgtd, encode, socket_path

pytestmark = pytest.mark.skipif(
    which("tgtd") is None, reason="no tgtd: packaging/install-deps.sh run installs it"
)

IQN = "iqn.2026-11.io.copygate:v"
CHAP = Account("alice", "secret-of-alice")
NEW_CHAP = Account("alice", "other-of-alice")
MUTUAL = Account("gate", "secret-of-gate")


@pytest.fixture
def short() -> Iterator[Path]:
    """A folder whose paths fit into a unix socket's address."""
    with tempfile.TemporaryDirectory(prefix="cg-", dir="/tmp") as folder:
        yield Path(folder)


def disk(folder: Path, name: str = "disk") -> str:
    path = folder / name
    with path.open("wb") as file:
        file.truncate(64 << 20)
    return str(path)


def program_of(pid: int | None) -> str | None:
    """What a process runs; None when it is gone."""
    return Path(f"/proc/{pid}/comm").read_text().strip() if pid and runs(pid) else None


def all_words() -> bytes:
    """The command lines of this machine."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            found.append(path.read_bytes())
    return b"\n".join(found)


def wanted(folder: Path, **changes: object) -> Wanted:
    values: dict[str, object] = {
        "luns": frozenset({Lun(1, disk(folder), bstype="rdwr")}),
        "portals": frozenset({f"127.0.0.1:{free_port()}"}),
    }
    return Wanted(IQN, **{**values, **changes})  # type: ignore[arg-type]


def url(target: Target, account: Account | None = None, lun: int = 1) -> str:
    login = f"{account.user}%{account.secret}@" if account else ""
    return f"iscsi://{login}{min(target.wanted.portals)}/{IQN}/{lun}"


def capacity(target: Target, account: Account | None = None, lun: int = 1, who: str = "a") -> bool:
    """Whether an initiator can log in and read the unit's capacity."""
    words = ["iscsi-readcapacity16", "-i", f"iqn.2026-11.test:{who}", url(target, account, lun)]
    done = run(*words, status=None)
    return done.returncode == 0 and "Total size:" in done.stdout


async def can(*arguments: object, **options: object) -> bool:
    return await asyncio.to_thread(capacity, *arguments, **options)  # type: ignore[arg-type]


@pytest.fixture
async def start(short: Path) -> AsyncIterator[Callable[[Wanted], Target]]:
    targets = []

    def make(what: Wanted) -> Target:
        targets.append(Target(short / str(len(targets)), what))
        targets[-1].start()
        return targets[-1]

    yield make
    for target in targets:
        await target.stop()


async def test_a_target_serves_and_ends(
    short: Path, start: Callable[[Wanted], Target], tmp_path: Path
) -> None:
    target = start(wanted(tmp_path))
    await target.settled(LIMIT_S)
    assert target.serves, target.reason
    assert await can(target)
    pid = target.pid
    assert program_of(pid) == "tgtd"
    await target.stop()
    assert program_of(pid) is None
    assert not target.folder.exists()


async def test_it_listens_only_where_it_was_told(
    start: Callable[[Wanted], Target], tmp_path: Path
) -> None:
    target = start(wanted(tmp_path))
    await target.settled(LIMIT_S)
    listening = (await asyncio.to_thread(run, "ss", "-Hltnp")).stdout.splitlines()
    assert not [line for line in listening if f"pid={target.pid}," in line]
    ours = {line.split()[3] for line in listening if f"pid={os.getpid()}," in line}
    assert target.wanted.portals <= ours


async def test_initiators_are_not_pinged(start: Callable[[Wanted], Target], tmp_path: Path) -> None:
    """libiscsi 1.19 loses its connection by it. Dead hosts are found by TCP."""
    target = start(wanted(tmp_path))
    await target.settled(LIMIT_S)
    words = ("tgtadm", "-C", "1", "--lld", "iscsi", "--op", "show", "--mode", "target")
    shown = await asyncio.to_thread(run, *words, env=environment(target.folder))
    assert IQN in shown.stdout
    assert "Nop interval" not in shown.stdout


async def test_secrets_stand_in_no_command_line(
    start: Callable[[Wanted], Target], tmp_path: Path
) -> None:
    target = start(wanted(tmp_path, accounts=frozenset({CHAP}), mutual=MUTUAL))
    await target.settled(LIMIT_S)
    assert target.serves, target.reason
    words = all_words()
    assert b"tgtd" in words
    assert CHAP.secret.encode() not in words
    assert MUTUAL.secret.encode() not in words


async def test_chap_and_acl(start: Callable[[Wanted], Target], tmp_path: Path) -> None:
    first = wanted(tmp_path, accounts=frozenset({CHAP}))
    target = start(first)
    await target.settled(LIMIT_S)
    assert await can(target, CHAP)
    assert not await can(target)
    assert not await can(target, NEW_CHAP)
    names = frozenset({"iqn.2026-11.test:b"})
    target.change(
        Wanted(IQN, first.luns, acl=names, accounts=frozenset({NEW_CHAP}), portals=first.portals)
    )
    await target.settled(LIMIT_S)
    assert target.serves, target.reason
    assert await can(target, NEW_CHAP, who="b")
    assert not await can(target, NEW_CHAP, who="a")
    assert not await can(target, CHAP, who="b")
    (report,) = await Tgtd(socket_path(target.folder)).targets()
    assert report.accounts == [NEW_CHAP.user]
    assert GUARD not in " ".join(report.accounts)
    assert report.allowed == ["iqn.2026-11.test:b"]


async def test_units_and_portals_come_and_go(
    start: Callable[[Wanted], Target], tmp_path: Path
) -> None:
    first = wanted(tmp_path)
    target = start(first)
    await target.settled(LIMIT_S)
    pid = target.pid
    (lun,) = first.luns
    second = Lun(2, disk(tmp_path, "second"), bstype="rdwr")
    portals = frozenset({f"127.0.0.1:{free_port()}"})
    target.change(Wanted(IQN, frozenset({lun, second}), portals=portals))
    await target.settled(LIMIT_S)
    assert target.serves, target.reason
    assert await can(target, lun=2)
    target.change(Wanted(IQN, frozenset({second}), portals=portals))
    await target.settled(LIMIT_S)
    assert not await can(target, lun=1)
    assert await can(target, lun=2)
    assert target.pid == pid
    assert target.restarts == 0


async def test_target_reports_no_old_failure_after_its_portal_was_corrected(start, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as other:
        target = start(wanted(tmp_path, portals=frozenset({f"127.0.0.1:{other.getsockname()[1]}"})))
        await target.settled(LIMIT_S)
        assert "cannot listen" in target.reason
        target.change(wanted(tmp_path))
        await target.settled(LIMIT_S)
        assert target.serves, target.reason


async def test_after_a_kill_it_is_started_and_set_up_again(
    start: Callable[[Wanted], Target], tmp_path: Path
) -> None:
    target = start(
        wanted(tmp_path, accounts=frozenset({CHAP}), acl=frozenset({"iqn.2026-11.test:a"}))
    )
    await target.settled(LIMIT_S)
    first = target.pid
    assert first is not None
    os.kill(first, signal.SIGKILL)
    await eventually(lambda: target.restarts == 1 and target.serves)
    assert target.pid != first
    assert await can(target, CHAP)
    assert not await can(target)
    assert not await can(target, CHAP, who="b")


async def test_lun_that_cannot_be_created_blocks_no_other(
    start: Callable[[Wanted], Target], tmp_path: Path
) -> None:
    good = wanted(tmp_path)
    bad = Lun(2, str(tmp_path / "later"), bstype="rdwr")
    target = start(Wanted(IQN, good.luns | {bad}, portals=good.portals))
    await target.settled(LIMIT_S)
    assert not target.serves
    assert "LUN 2 cannot be served" in str(target.reason)
    assert "No such file" in str(target.reason)
    assert await can(target, lun=1)
    disk(tmp_path, "later")
    await eventually(lambda: target.serves)
    assert await can(target, lun=2)


async def test_a_port_in_use_is_named_and_taken_when_it_is_free(
    start: Callable[[Wanted], Target], tmp_path: Path
) -> None:
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        other.listen()
        portal = f"127.0.0.1:{other.getsockname()[1]}"
        target = start(wanted(tmp_path, portals=frozenset({portal})))
        await target.settled(LIMIT_S)
        assert not target.serves
        assert portal in str(target.reason)
        assert "in use" in str(target.reason)
        assert target.pid is None
    await eventually(lambda: target.serves)


async def test_sessions_are_shown_and_end_with_the_right_to_log_in(
    start: Callable[[Wanted], Target], tmp_path: Path
) -> None:
    first = wanted(tmp_path)
    target = start(first)
    await target.settled(LIMIT_S)
    assert await target.sessions() == []
    program = subprocess.Popen(  # noqa: ASYNC220 - it runs beside
        ["iscsi-perf", "-i", "iqn.2026-11.test:a", url(target)],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        (connection,) = await eventually(target.sessions, "a session")
        assert connection.initiator == "iqn.2026-11.test:a"
        assert connection.address == "127.0.0.1"
        names = frozenset({"iqn.2026-11.test:b"})
        target.change(Wanted(IQN, first.luns, acl=names, portals=first.portals))
        await target.settled(LIMIT_S)
        assert target.serves, target.reason
        assert await target.sessions() == []
    finally:
        program.kill()
        program.wait()


async def test_stopping_ends_sessions_that_are_busy(
    start: Callable[[Wanted], Target], tmp_path: Path
) -> None:
    target = start(wanted(tmp_path))
    await target.settled(LIMIT_S)
    program = subprocess.Popen(  # noqa: ASYNC220 - it runs beside
        ["iscsi-perf", url(target)],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        await eventually(target.sessions, "a session")
        pid = target.pid
        async with asyncio.timeout(LIMIT_S):
            await target.stop()
        assert program_of(pid) is None
    finally:
        program.kill()
        program.wait()


def test_tgtd_ends_with_whoever_started_it(short: Path) -> None:
    """kill -9 of the supervisor: the kernel ends tgtd; and if not, the next run does."""
    folder = short / "t"
    folder.mkdir()
    words = launch_command(folder)
    parent = subprocess.Popen(
        ["/bin/sh", "-c", '"$@"; exit', "parent", *words],
        env=environment(folder),
        stderr=subprocess.DEVNULL,
    )
    wait_until(socket_path(folder).exists, "tgtd's socket")
    pid = int((folder / "tgtd.pid").read_text())
    assert program_of(pid) == "tgtd"
    parent.kill()
    parent.wait()
    wait_until(lambda: program_of(pid) is None, "the end of tgtd")


def test_an_orphan_is_ended(short: Path) -> None:
    folder = short / "t"
    folder.mkdir()
    words = [word for word in launch_command(folder) if word not in ("--pdeathsig", "KILL")]
    orphan = subprocess.Popen(words, env=environment(folder), stderr=subprocess.DEVNULL)
    wait_until(socket_path(folder).exists, "tgtd's socket")
    end_orphan(folder / "tgtd.pid", "tgtd")
    assert orphan.wait(timeout=LIMIT_S) == -signal.SIGKILL


async def test_refusals_are_in_words(start: Callable[[Wanted], Target], tmp_path: Path) -> None:
    target = start(wanted(tmp_path, accounts=frozenset({CHAP})))
    await target.settled(LIMIT_S)
    tgtd = Tgtd(socket_path(target.folder))
    with pytest.raises(ExistsError, match=r"cannot create target .*already exists"):
        await tgtd.new_target(1, "iqn.2026-11.io.copygate:w")
    with pytest.raises(NotFoundError, match="the target does not exist"):
        await tgtd.delete_target(7)
    with pytest.raises(NotFoundError, match="the logical unit does not exist"):
        await tgtd.delete_lun(1, 9)
    with pytest.raises(ExistsError, match="account already exists"):
        await tgtd.new_account(CHAP.user, "x" * 12)
    with pytest.raises(InvalidArgumentError, match="invalid request"):
        await tgtd.new_lun(1, 2, path="/none", bstype="rdwr", bsopts="")
    with pytest.raises(InvalidArgumentError, match="does not accept a comma"):
        await tgtd.new_lun(1, 2, path="a,bstype=null", bstype="rdwr", bsopts="")
    with pytest.raises(InvalidArgumentError, match="too long"):
        await tgtd.set_parameter(1, "a", "x" * 9000)


async def test_a_tgtd_that_is_not_there_or_silent(short: Path) -> None:
    with pytest.raises(UnavailableError, match="does not respond"):
        await Tgtd(short / "none").backing_stores()
    with socket.socket(socket.AF_UNIX) as silent:
        silent.bind(str(short / "silent"))
        silent.listen()
        with pytest.raises(DeadlineError, match="did not list its backing stores in time"):
            await Tgtd(short / "silent", timeout_s=0.1).backing_stores()


def test_a_request_is_as_tgtd_has_it() -> None:
    """sizeof(struct tgtadm_req) is 120; a text ends with a NUL and is counted."""
    assert len(encode(3, 2)) == 120
    request = encode(1, 0, "ab", tid=-1, sid=2, lun=3, cid=4, direction=1, force=1)
    assert len(request) == 123
    assert request[72:76] == (123).to_bytes(4, "little")
    assert request[8:14] == b"iscsi\0"
    assert request[76:80] == b"\xff" * 4
    assert (request[80], request[88], request[96], request[108], request[116]) == (2, 3, 4, 1, 1)


def test_a_free_port_is_free() -> None:
    check = Listeners(socket.socket.close).check
    check(f"127.0.0.1:{free_port()}")
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        other.listen()
        with pytest.raises(BusyError):
            check(f"127.0.0.1:{other.getsockname()[1]}")
    with pytest.raises(BusyError, match="cannot assign"):
        check("192.0.2.77:3260")
