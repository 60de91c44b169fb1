# SPDX-License-Identifier: BSD-3-Clause
"""Three replicas as their user meets them: `copygate up --replicas 3`, copysets that move,
chunkservers that are killed, wiped and replaced, all under a verified load."""

import asyncio
import contextlib
import json
import os
import shutil
import signal
import socket
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from support.advice import await_health, follow_advice
from support.cells import default_layout
from support.libnbd import close, connect
from support.process import Daemon, says, tcp_accepts
from support.stack import Stack, processes_of
from support.tools import run
from support.up import Up
from support.waiting import wait_until
from support.writer import Writer

from gateway.api.copysets import Copysets
from gateway.client.mds import MdsClient
from gateway.errors import BusyError, DeadlineError

pytestmark = pytest.mark.timeout(240)

SIZE = 1 << 30


@pytest.fixture
def up(data_folder: Path) -> Iterator[Up]:
    """It runs."""
    made = Up(data_folder, "--replicas", "3")
    made.daemon.start()
    try:
        yield made
    finally:
        made.daemon.kill()


def _load(uri: str, seed: int = 4) -> Writer:
    writer = Writer(uri, default_layout(SIZE), seed=seed).start()
    wait_until(lambda: writer.stats.acknowledged > 500, "load")
    return writer


def _goes_on(writer: Writer) -> None:
    writer.advance(300)


def _lives(pid: int) -> bool:
    """Whether there is a process that has not ended; who takes the orphans may be slow to."""
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except FileNotFoundError, ProcessLookupError:
        return False
    return state != "Z"


@contextlib.contextmanager
def _without_the_main_leader(up: Up) -> Iterator[None]:
    """Kills the chunkserver that leads most. Inside the block it cannot start again."""
    most = max(up.status()["chunkservers"], key=lambda s: s["leaders"])
    pids = {s["address"]: s["pid"] for s in up.ready["chunkservers"]}
    folder = Path(most["data"])
    intact = (folder / "format").read_bytes()
    _destroy_format(folder)
    os.kill(pids[most["address"]], signal.SIGKILL)
    yield
    wait_until(lambda: "is damaged" in up.answer.read_text(), "a start that fails")
    (folder / "format").write_bytes(intact)


def test_up_with_three_replicas_serves_and_survives_the_death_of_any_chunkserver(up: Up) -> None:
    status = up.status()
    assert status["replicas"] == 3
    assert [s["data"] for s in status["chunkservers"]] == [
        str(up.folder / "data" / f"chunkserver-{n}") for n in (1, 2, 3)
    ]
    assert len({s["zone"] for s in status["chunkservers"]}) == 3
    assert status["copysets"]["leaderless"] == 0, "it is ready only when there are leaders"
    writer = _load(up.uri)
    with _without_the_main_leader(up):
        writer.prove_unblocked()
    assert not writer.stats.errors
    wait_until(lambda: up.status()["healthy"], "the chunkserver is started again")
    writer.verify()
    writer.stop()


def test_up_keeps_its_replicas_over_restarts_and_leaves_no_process(up: Up) -> None:
    handle = connect(up.uri)
    handle.pwrite(b"here", 1 << 20)
    close(handle)
    family = processes_of(up.daemon.pid)
    assert len(family) == 4, "itself and three chunkservers"
    assert up.daemon.stop() == 0
    assert not [p for p in family if _lives(p)]
    refused = run(*up.daemon.argv[:-2], "--replicas", "1", status=2)
    assert "created with 3 replicas" in refused.stderr
    up.daemon.argv = up.daemon.argv[:-2]
    up.daemon.start()
    assert up.ready["replicas"] == 3, "it knows"
    handle = connect(up.uri)
    assert handle.pread(4, 1 << 20) == b"here"
    close(handle)


def test_children_end_with_an_up_that_is_killed_and_the_next_one_starts(up: Up) -> None:
    children = [int(s["pid"]) for s in up.ready["chunkservers"]]
    os.kill(children[0], signal.SIGSTOP)  # it cannot see that its parent is gone
    os.kill(up.daemon.pid, signal.SIGKILL)
    up.daemon.wait()
    wait_until(lambda: not any(_lives(p) for p in children[1:]), "children ended")
    up.daemon.start()
    assert not _lives(children[0])
    wait_until(lambda: up.status()["healthy"], "health")


def test_who_waits_for_leaders_is_told(up: Up) -> None:
    """Chunkservers that stand still while they start."""
    up.daemon.stop()
    up.daemon.launch()
    wait_until(lambda: len(processes_of(up.daemon.pid)) == 4, "children")
    children = [pid for pid in processes_of(up.daemon.pid) if pid != up.daemon.pid]
    for pid in children:
        os.kill(pid, signal.SIGSTOP)
    try:
        wait_until(lambda: says(up.answer, "copysets have no leader yet"), "the reason")
    finally:
        for pid in children:
            os.kill(pid, signal.SIGCONT)
    up.daemon.wait_ready()


def _destroy_format(chunkserver: Path) -> None:
    for name in ("format", "format.tmp"):  # and its second copy
        (chunkserver / name).write_bytes(b"garbage")


def test_a_child_that_cannot_start_is_told_and_two_are_enough(up: Up) -> None:
    up.daemon.stop()
    _destroy_format(up.folder / "data" / "chunkserver-2")
    up.daemon.start()
    assert len(up.ready["chunkservers"]) == 2
    wait_until(lambda: "chunkserver 2 exited during startup" in up.answer.read_text(), "the reason")
    handle = connect(up.uri)
    handle.pwrite(b"two of three", 0)
    close(handle)
    assert not up.status()["healthy"]
    up.daemon.stop()
    _destroy_format(up.folder / "data" / "chunkserver-3")
    up.daemon.launch()
    assert up.daemon.wait() == 1
    assert "is damaged" in up.answer.read_text()


def _taken_behind_a_free_one() -> socket.socket:
    """A socket that listens at the port behind one that is free."""
    while True:
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            taken = socket.socket()
            try:
                taken.bind(("127.0.0.1", free.getsockname()[1] + 1))
            except OSError, OverflowError:  # in use, or 65536
                taken.close()
            else:
                taken.listen()
                return taken


def test_a_new_store_whose_second_port_is_taken_says_so_at_once(data_folder: Path) -> None:
    with _taken_behind_a_free_one() as taken:
        port = taken.getsockname()[1]
        listen = ("--chunkserver-listen", f"127.0.0.1:{port - 1}")
        new = Up(data_folder, "--replicas", "3", *listen)
        new.daemon.launch()
        try:
            assert new.daemon.wait() == 1
        finally:
            new.daemon.kill()
    error = new.answer.read_text().rpartition("\n{\n")[2]
    assert f"chunkserver 2 exited during startup: cannot listen on 127.0.0.1:{port}" in error


@pytest.fixture
def trio(stack_factory: Any) -> Stack:
    """Three chunkservers in zones of their own."""
    return stack_factory(  # type: ignore[no-any-return]
        replicas=3, chunkserver_options=("--wal-size", "64M"), mds_options=("--copysets", "2")
    )


@pytest.fixture
def loaded(trio: Stack) -> Iterator[tuple[Stack, Writer]]:
    """The same, with a volume under a verified load."""
    trio.create_volume("disk", str(SIZE))
    writer = _load(trio.gateway("disk").uri)
    yield trio, writer
    with contextlib.suppress(AssertionError):
        writer.stop(verify=False)


def _members(stack: Stack, copyset: str) -> set[int]:
    found = stack.copygate_json("copyset", "show", copyset)
    return {m["chunkserver"] for m in found["members"] if m["role"] != "learner"}


def _behind(stack: Stack, copyset: str) -> int:
    """Entries that the members lack together."""
    found = stack.copygate_json("copyset", "show", copyset)
    return sum(m["behind"] or 0 for m in found["members"])


def _begin_move(stack: Stack, target: Daemon) -> None:
    """To chunkserver 4, which is paused just before, so that the move does not end. If that took so
    long that it counts as offline, it goes on, and is asked for anew."""

    async def ask() -> None:
        async with MdsClient(f"127.0.0.1:{stack.grpc_port}") as client:
            assert not await client.move_replica((1, 1), 1, 4)

    def begun() -> bool:
        target.send_signal(signal.SIGSTOP)
        try:
            asyncio.run(ask())
        except BusyError:
            target.send_signal(signal.SIGCONT)
            return False
        return True

    wait_until(begun, "the move to begin", interval=1)


def _moved(stack: Stack, copyset: str, members: set[int]) -> bool:
    found = stack.copygate_json("copyset", "show", copyset)
    return found["change"] is None and _members(stack, copyset) == members


def test_a_replica_moves_under_load_through_restarts_of_mds_and_chunkservers(
    loaded: tuple[Stack, Writer],
) -> None:
    stack, writer = loaded
    target = stack.add_chunkserver()
    move = ("copyset", "move", "1-1", "--from", "1", "--to", "4")
    _begin_move(stack, target)
    stack.mds.kill()
    stack.mds.start()
    assert "is moving" in stack.copygate(*move).stdout, "it is under way, and asked for again"
    found = stack.copygate_json("copyset", "show", "1-1")
    assert found["change"]["from"] == 1
    assert found["change"]["to"] == 4
    stack.chunkservers[1].kill()
    stack.chunkservers[1].start()
    target.send_signal(signal.SIGCONT)
    wait_until(lambda: _moved(stack, "1-1", {2, 3, 4}), "the move", interval=0.2)
    assert "is on chunkserver 4" in stack.copygate(*move).stdout
    _goes_on(writer)
    # The chunks of the replica that went are deleted; the new one has some.
    gone, new = (stack.data_folders[n] / "chunks" / "1-1" for n in (0, 3))
    wait_until(lambda: not list(gone.glob("chunk_*")), "the old replica is deleted")
    assert list(new.glob("chunk_*"))
    writer.verify()
    writer.stop()


def test_a_wiped_chunkserver_comes_back_as_another_and_takes_its_old_place(
    loaded: tuple[Stack, Writer],
) -> None:
    stack, writer = loaded
    first = stack.chunkservers[0]
    first.kill()
    shutil.rmtree(stack.data_folders[0])
    _goes_on(writer)
    first.start()

    def registered() -> bool:
        return len(stack.copygate_json("status")["chunkservers"]) == 4

    wait_until(registered, "another registration")
    follow_advice(stack, "--to NEW-ID", NEW_ID=4)
    await_health(stack)
    status = stack.copygate_json("status")
    assert [s["copysets"] for s in status["chunkservers"]] == [0, 2, 2, 2]
    stack.chunkservers[1].kill()
    _goes_on(writer)
    assert not writer.stats.errors
    stack.chunkservers[1].start()
    writer.verify()
    writer.stop()


def test_the_last_replica_of_three_goes_on_when_told_to(
    loaded: tuple[Stack, Writer],
) -> None:
    stack, writer = loaded
    writer.pause()  # what was acknowledged is everywhere, but for a moment's lag
    for copyset in stack.copysets():
        wait_until(
            lambda c=copyset["copyset"]: not _behind(stack, c), "all replicas have everything"
        )
    for number in (1, 2):
        stack.chunkservers[number].kill()
        shutil.rmtree(stack.data_folders[number])

    def stuck() -> bool:
        return bool(stack.copygate_json("status")["copysets"]["without_majority"] == 2)

    wait_until(stuck, "the loss of the majority")
    refused = stack.copygate("copyset", "force", "--all", status=2)
    assert "--yes" in refused.stderr
    with stack.new_session() as session:
        seen = [replace(loss, lost=(2,)) for loss in Copysets(session).losses()]
        with pytest.raises(BusyError, match="has changed"):
            Copysets(session).force([loss.copyset for loss in seen], if_losses=seen)
    [forced] = follow_advice(stack, "copyset force --all", "--yes", "--json")
    [first, second] = json.loads(forced.stdout)
    assert first["survivor"] == second["survivor"] == 1
    assert (first["lost"], first["volumes"]) == ([2, 3], ["/disk"])
    assert "/disk is held after a recovery from older replicas" in stack.copygate("status").stdout
    follow_advice(stack, "volume accept /disk")
    for number in (1, 2):
        stack.chunkservers[number].start()
    for copyset in ("1-1", "1-2"):
        wait_until(lambda c=copyset: _members(stack, c) == {1, 4, 5}, "new replicas")
    assert len(follow_advice(stack, "--forget")) == 2
    await_health(stack)
    writer.switch(stack.gateway("disk").uri)
    writer.resume()
    _goes_on(writer)
    writer.verify()
    writer.stop()


def test_leadership_is_handed_over_without_an_error(loaded: tuple[Stack, Writer]) -> None:
    stack, writer = loaded
    for target in (1, 2, 3, 1):
        stack.copygate("copyset", "transfer", "1-1", "--to", str(target))
        assert stack.copygate_json("copyset", "show", "1-1")["leader"] == target
        _goes_on(writer)
    assert not writer.stats.errors
    writer.verify()
    writer.stop()


def test_transfer_to_a_leader_that_has_just_died_fails(trio: Stack) -> None:
    with trio.new_session() as session:
        copysets = Copysets(session)
        copysets.transfer_leader("1-1", 1)
        trio.chunkservers[0].kill()
        time.sleep(0.1)  # for a heartbeat that was already sent
        with pytest.raises(DeadlineError):
            copysets.transfer_leader("1-1", 1)


def test_a_restart_without_the_mds_waits_for_it_and_the_others_go_on(
    loaded: tuple[Stack, Writer],
) -> None:
    """Only the MDS can tell whether a folder is the newest of its kind."""
    stack, writer = loaded
    stack.mds.kill()
    returning = stack.chunkservers[0]
    returning.kill()
    returning.launch()
    wait_until(lambda: says(returning.log, "; retrying"), "waiting for the MDS")
    _goes_on(writer)
    assert not tcp_accepts(stack.chunkserver_ports[0])
    stack.mds.start()
    returning.wait_ready()
    stack.wait_for_leaders()
    _goes_on(writer)
    writer.verify()
    writer.stop()


def test_deleted_volumes_are_deleted_on_every_replica(trio: Stack) -> None:
    trio.create_volume("disk", "1G")
    gateway = trio.gateway("disk")
    handle = connect(gateway.uri)
    for offset in range(0, 1 << 30, 16 << 20):
        handle.pwrite(b"x" * 4096, offset)
    close(handle)
    gateway.daemon.stop()

    def chunks() -> list[int]:
        return [len(list((f / "chunks").glob("1-*/chunk_*"))) for f in trio.data_folders]

    wait_until(lambda: min(chunks()) >= 64, "chunks on all three")
    trio.copygate("volume", "delete", "disk", "--permanent")
    wait_until(lambda: max(chunks()) == 0, "chunks deleted on all three", interval=0.2)
