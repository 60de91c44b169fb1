# SPDX-License-Identifier: BSD-3-Clause
"""Snapshots that are taken while a volume is written show one moment: no write without all those
that had been acknowledged before it began."""

import asyncio
import itertools
import random
import signal
import struct
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from threading import Event, Thread

import pytest
from support.relay import Relay
from support.stack import SHORT_LEASE_S, Stack
from support.tools import copygate_json
from support.up import Up
from support.waiting import wait_until

from gateway.client.mds import MdsClient
from gateway.core import Client, Volume

MIB = 1 << 20
BLOCK = 4096
LANES = 16
SLOTS = 48
"""Blocks of a lane, which are written in turn, again and again."""
SNAPSHOTS = 12


@dataclass
class Write:
    began: int
    ended: int | None = None
    """By the same clock, which counts events."""


@dataclass
class Alternating:
    """Several volumes as one: a lane's writes go to one after the other."""

    volumes: list[Volume]

    def _at(self, offset: int) -> Volume:
        return self.volumes[offset // (16 * MIB) % len(self.volumes)]

    def pwrite(self, data: bytes, offset: int) -> None:
        self._at(offset).pwrite(data, offset)

    def pread(self, length: int, offset: int) -> bytes:
        return self._at(offset).pread(length, offset)


@dataclass
class Journal:
    """What was written when. A lane does one write after the other; all lanes at once."""

    volume: Volume | Alternating
    clock: Iterator[int] = field(default_factory=lambda: itertools.count(1))
    lanes: list[list[Write]] = field(default_factory=lambda: [[] for _ in range(LANES)])
    done: Event = field(default_factory=Event)
    errors: list[BaseException] = field(default_factory=list)

    def offset(self, lane: int, number: int) -> int:
        # Over several chunks, and neighbours of other lanes.
        slot = number % SLOTS
        return slot % 4 * 16 * MIB + (slot // 4 * LANES + lane) * BLOCK

    def write(self, lane: int) -> None:
        try:
            while not self.done.is_set():
                number = len(self.lanes[lane])
                write = Write(next(self.clock))
                self.lanes[lane].append(write)
                data = struct.pack("<QQ", number + 1, lane) * (BLOCK // 16)
                self.volume.pwrite(data, self.offset(lane, number))
                write.ended = next(self.clock)
        except BaseException as error:  # noqa: BLE001 - the test's thread raises it
            self.errors.append(error)

    def content(self, shown: Volume | Alternating) -> list[dict[int, int]]:
        """The number of the write, from 1 on, that each slot of each lane has; 0: none."""
        found: list[dict[int, int]] = []
        for lane in range(LANES):
            found.append({})
            for slot in range(SLOTS):
                data = shown.pread(BLOCK, self.offset(lane, slot))
                number, of_lane = struct.unpack_from("<QQ", data)
                assert data == struct.pack("<QQ", number, of_lane) * (BLOCK // 16), "a torn block"
                assert not number or (of_lane == lane and (number - 1) % SLOTS == slot)
                found[lane][slot] = number
        return found

    def check(self, content: list[dict[int, int]], asked: int, answered: int) -> None:
        """``asked``, ``answered``: when the snapshot was."""
        latest = asked
        for lane, slots in enumerate(content):
            for number in filter(None, slots.values()):
                latest = max(latest, self.lanes[lane][number - 1].began)
        assert latest < answered, "it has what was written after it"
        for lane, slots in enumerate(content):
            for slot, number in slots.items():
                # The next write to the same block.
                following = number - 1 + SLOTS if number else slot
                if following < len(self.lanes[lane]):
                    ended = self.lanes[lane][following].ended
                    assert ended is None or ended > latest, "an acknowledged write is missing"


@contextmanager
def writing(journal: Journal) -> Iterator[None]:
    threads = [Thread(target=journal.write, args=(lane,)) for lane in range(LANES)]
    for thread in threads:
        thread.start()
    try:
        # Every slot is written before the first snapshot.
        wait_until(lambda: journal.errors or min(map(len, journal.lanes)) > SLOTS, "load")
        yield
    finally:
        journal.done.set()
        for thread in threads:
            thread.join()
    assert not journal.errors, journal.errors


@pytest.mark.parametrize("replicas", [1, 3])
def test_a_snapshot_has_no_write_without_those_acknowledged_before(
    replicas: int, tmp_path: Path
) -> None:
    pick = random.Random(replicas)
    with Up(tmp_path / "up", "--replicas", str(replicas)) as up:
        where = ("--mds", up.ready["mds"], "--mds-grpc", up.ready["mds_grpc"])
        with Client(up.ready["mds"]) as client, client.open_volume("disk") as volume:
            journal, taken = Journal(volume), {}
            with writing(journal):
                for number in range(SNAPSHOTS):
                    time.sleep(pick.random() / 4)
                    asked = next(journal.clock)
                    made = copygate_json(*where, "snapshot", "create", f"disk@s{number}")
                    if made["pending"]:  # the command does not wait for ever
                        listing = (*where, "snapshot", "list", "disk")
                        wait_until(lambda w=listing: not copygate_json(*w)[-1]["pending"])
                    taken[f"disk@s{number}"] = asked, next(journal.clock)
                    if number == SNAPSHOTS // 2:
                        copygate_json(*where, "snapshot", "delete", "disk@s1")
                        del taken["disk@s1"]
            for name, (asked, answered) in taken.items():
                with client.open_volume(name) as snapshot:
                    journal.check(journal.content(snapshot), asked, answered)


def test_volumes_that_get_a_snapshot_together_show_one_moment(tmp_path: Path) -> None:
    pick = random.Random(4)
    names = ["disk", "logs", "more"]
    with Up(tmp_path / "up") as up, Client(up.ready["mds"]) as client, ExitStack() as stack:
        where = ("--mds", up.ready["mds"], "--mds-grpc", up.ready["mds_grpc"])
        for name in names[1:]:
            copygate_json(*where, "volume", "create", name, "1GiB")
        # Two share a connection to the metadata server, the third has its own.
        other = stack.enter_context(Client(up.ready["mds"]))
        volumes = [
            stack.enter_context((other if name == "more" else client).open_volume(name))
            for name in names
        ]
        journal, taken = Journal(Alternating(volumes)), {}
        with writing(journal):
            for number in range(SNAPSHOTS):
                time.sleep(pick.random() / 4)
                asked = next(journal.clock)
                options = [part for name in names[1:] for part in ("--group", name)]
                made = copygate_json(*where, "snapshot", "create", f"disk@s{number}", *options)
                taken[f"s{number}"] = asked, next(journal.clock)
                assert [one["path"] for one in made] == [f"/{name}@s{number}" for name in names]
                assert not any(one["pending"] for one in made)
        for mark, (asked, answered) in taken.items():
            with ExitStack() as opened:
                shown = [
                    opened.enter_context(client.open_volume(f"{name}@{mark}")) for name in names
                ]
                journal.check(journal.content(Alternating(shown)), asked, answered)


@contextmanager
def far_away(mds: str | int) -> Iterator[tuple[str, Callable[[float], None]]]:
    """An address of the metadata server from which everything comes later, and a function that
    lets nothing through for so many seconds."""
    loop = asyncio.new_event_loop()
    relay = Relay(mds)
    relay.delay_s = 0.03
    thread = Thread(target=loop.run_forever)
    thread.start()

    def cut(seconds: float) -> None:
        loop.call_soon_threadsafe(relay.cut)
        loop.call_soon_threadsafe(loop.call_later, seconds, relay.mend)

    try:
        asyncio.run_coroutine_threadsafe(relay.start(), loop).result()
        yield f"127.0.0.1:{relay.port}", cut
        asyncio.run_coroutine_threadsafe(relay.close(), loop).result()
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def test_a_snapshot_of_a_volume_that_several_write_shows_one_moment(tmp_path: Path) -> None:
    """One of them learns of it later than the others."""
    pick = random.Random(5)
    with Up(tmp_path / "up") as up, ExitStack() as stack:
        where = ("--mds", up.ready["mds"], "--mds-grpc", up.ready["mds_grpc"])
        far, _ = stack.enter_context(far_away(up.ready["mds"].removeprefix("unix:")))
        clients = [stack.enter_context(Client(address)) for address in (up.ready["mds"], far)]
        sharing = [stack.enter_context(c.open_volume("disk", shared=True)) for c in clients]
        stack.enter_context(clients[0].open_volume("disk", read_only=True))
        sessions = copygate_json(*where, "status")["sessions"]
        assert sum(session["writes"] for session in sessions) == len(sharing) < len(sessions)
        journal, taken = Journal(Alternating(sharing)), {}
        with writing(journal):
            for number in range(SNAPSHOTS):
                time.sleep(pick.random() / 4)
                asked = next(journal.clock)
                made = copygate_json(*where, "snapshot", "create", f"disk@s{number}")
                taken[f"disk@s{number}"] = asked, next(journal.clock)
                assert not made["pending"]
        for name, (asked, answered) in taken.items():
            with clients[0].open_volume(name) as snapshot:
                journal.check(journal.content(snapshot), asked, answered)


def test_who_shares_a_volume_is_waited_for_when_the_server_has_let_its_lease_run_out(
    tmp_path: Path,
) -> None:
    """The metadata server stands still, and one of the two gets through to it a second later."""
    lease_s = SHORT_LEASE_S

    async def snapshot(address: str) -> None:
        async with MdsClient(address) as metadata:
            await metadata.create_snapshot("disk@s")

    with ExitStack() as opened:
        stack = opened.enter_context(Stack(tmp_path))
        stack.restart_mds(lease_s=lease_s)
        stack.create_volume("disk", "1G")
        far, cut = opened.enter_context(far_away(stack.mds_port))
        clients = [opened.enter_context(Client(address)) for address in (stack.mds_address, far)]
        sharing = [opened.enter_context(c.open_volume("disk", shared=True)) for c in clients]
        journal = Journal(Alternating(sharing))
        with writing(journal):
            cut(1.4 * lease_s + 1)
            time.sleep(0.3 * lease_s)  # the call that waits there renews the lease once more
            stack.mds.send_signal(signal.SIGSTOP)
            time.sleep(1.1 * lease_s)
            stack.mds.send_signal(signal.SIGCONT)
            asked = next(journal.clock)
            asyncio.run(snapshot(f"127.0.0.1:{stack.grpc_port}"))
            wait_until(
                lambda: not stack.copygate_json("snapshot", "list", "disk")[-1]["pending"],
                "the snapshot",
            )
            answered = next(journal.clock)
        with clients[0].open_volume("disk@s") as shown:
            journal.check(journal.content(shown), asked, answered)
