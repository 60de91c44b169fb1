# SPDX-License-Identifier: BSD-3-Clause
"""A second cluster has the states of a volume, whatever is lost, and gives them back."""

import functools
import random
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from support import forked, libnbd
from support.stack import Stack, hanging
from support.tools import CLEAN_ENV, COPYGATE, copygate, copygate_json, same
from support.up import Up
from support.waiting import wait_until

from gateway.api.replication import Replication
from gateway.base.session import Session
from gateway.client.mds import MdsClient
from gateway.core import Client
from gateway.errors import CopygateError, NotFoundError
from gateway.transfer import replication as replica
from gateway.transfer.replication import _differing

MIB = 1 << 20
SIZE = 64 * MIB


class Site:
    """A cluster, its commands, and what its volume "vol1" has to hold."""

    def __init__(self, up: Up) -> None:
        self.up = up
        self.mds = up.ready["mds"]
        self.where = ("--mds", self.mds, "--mds-grpc", up.ready["mds_grpc"])
        self.content = bytearray(SIZE)

    def run(self, *arguments: str | Path, **kwargs: Any) -> Any:
        return copygate(*self.where, *arguments, **kwargs)

    def ask(self, *arguments: str | Path, **kwargs: Any) -> Any:
        return copygate_json(*self.where, *arguments, **kwargs)

    def change(self, seed: int, count: int, volume: str = "vol1") -> None:
        """Random writes and trims."""
        pick = random.Random(seed)
        with Client(self.mds) as client, client.open_volume(volume) as opened:
            for _ in range(count):
                length = 4096 * pick.choice((1, 1, 2, 16, 300))
                offset = 4096 * pick.randrange((SIZE - length) // 4096)
                trimmed = pick.random() < 0.3
                data = bytes(length) if trimmed else pick.randbytes(length)
                self.content[offset : offset + length] = data
                if trimmed:
                    opened.trim(length, offset)
                else:
                    opened.pwrite(data, offset)

    def read(self, name: str) -> bytes:
        with Client(self.mds) as client, client.open_volume(name, read_only=True) as opened:
            return bytes(opened.pread(SIZE, 0))

    def last(self) -> str:
        (found,) = self.ask("replicas")
        return str(found["last"])


@pytest.fixture
def sites(tmp_path: Path) -> Iterator[tuple[Site, Site]]:
    with Up(tmp_path / "here") as here, Up(tmp_path / "there") as there:
        found = Site(here), Site(there)
        found[0].run("volume", "create", "vol1", "1G")
        yield found


def test_the_last_state_is_the_last_that_came(tmp_path: Path) -> None:
    """Though it has an earlier date than those from before a clock was set back."""
    with Up(tmp_path / "up") as up:
        site = Site(up)
        site.run("volume", "create", "replicas", "--folder")
        site.run("volume", "create", "replicas/vol1", "64M")
        for seed, date in enumerate(("20260101T000000Z", "20991231T000000Z", "20260102T000000Z")):
            site.change(seed, 1, "replicas/vol1")
            site.run("snapshot", "create", f"replicas/vol1@replica-0123abcd-{date}-abcdef")
        last = bytes(site.content)
        site.change(4, 1, "replicas/vol1")
        site.run("snapshot", "create", "replicas/vol1@replica-mine")

        def settled() -> bool:
            """On a busy machine the store may not have heard that a client has closed it."""
            return not any(s["pending"] for s in site.ask("snapshot", "list", "replicas/vol1"))

        wait_until(settled, "no snapshot is pending")
        assert site.last().endswith("-20260102T000000Z-abcdef")
        site.run("promote", "vol1")
        assert same(site.read("vol1"), last)


def test_max_age_fails_for_a_missing_or_postdated_replica(sites: tuple[Site, Site]) -> None:
    here, there = sites
    there.run("replicas", "--max-age", "1h", status=1)
    here.run("replicate", "vol1", "--to", there.mds)
    there.run("replicas", "--max-age", "1h", "vol1")
    listed = there.ask("replicas", "--max-age", "1h", "vol1", "vol2", status=1)
    assert [(r["volume"], r["states"]) for r in listed] == [("/vol1", 1), ("/vol2", 0)]
    there.run("snapshot", "create", "replicas/vol1@replica-0123abcd-20991231T000000Z-abcdef")
    assert "in the future" in there.run("replicas", "--max-age", "1h", status=1).stderr


def test_run_without_rules_leaves_the_kept_states(sites: tuple[Site, Site]) -> None:
    here, there = sites
    with Session(here.mds) as session:
        send = functools.partial(Replication(session).replicate, "vol1", there.mds)
        kept = [send(keep="9h").state for _ in range(2)]
        manual = send()
        assert manual.deleted == ()
        latest = send()
    assert latest.deleted == (manual.state,)
    printed = here.run("replicate", "vol1", "--to", there.mds, "--keep", "none").stdout
    assert all(f"deleted /replicas/vol1@{name}" in printed for name in (*kept, latest.state))
    assert there.ask("replicas")[0]["states"] == 1


async def test_pending_snapshot_is_not_reported_as_a_state(long_lease: None, stack: Stack) -> None:
    """The sender deletes a snapshot that stays pending, so it must not count as arrived."""
    stack.copygate("volume", "create", "replicas", "--folder")
    stack.create_volume("replicas/vol1", "64M")
    gateway = stack.gateway("replicas/vol1")
    handle = libnbd.connect(gateway.uri)
    handle.pwrite(b"data", 0)
    state = "/replicas/vol1@replica-0123abcd-20260101T000000Z-abcdef"
    with hanging(gateway.daemon):
        async with MdsClient(f"127.0.0.1:{stack.grpc_port}") as mds:
            assert (await mds.create_snapshot(state, wait_s=0)).is_pending
        (found,) = stack.copygate_json("replicas")
        assert (found["last"], found["states"]) == (None, 0)
        stack.copygate("replicas", "--max-age", "520w", status=1)
    wait_until(lambda: stack.copygate_json("replicas")[0]["last"] == state, "the state")
    libnbd.close(handle)


def test_each_state_is_there_and_only_what_changed_is_copied(sites: tuple[Site, Site]) -> None:
    here, there = sites
    here.change(1, 60)
    here.run("replicate", "vol1", "--to", there.mds, "--keep", "9h")
    states = {there.last(): bytes(here.content)}
    for seed in (2, 3):
        here.change(seed, 2)
        sent = here.ask("replicate", "vol1", "--to", there.mds, "--keep", "9h")
        assert sent["copied"] <= 2 * 300 * 4096
        states[there.last()] = bytes(here.content)
    assert same(there.read(there.last()), here.content)
    # What somebody writes to the replica is put right.
    there.change(4, 20, "/replicas/vol1")
    here.run("volume", "resize", "vol1", "2G")
    here.run("replicate", "vol1", "--to", there.mds)
    assert same(there.read(there.last()), here.content)
    assert there.ask("volume", "info", "/replicas/vol1")["size"] == 2 << 30
    assert _kept(here, "vol1") == 1
    refused = here.run("replicate", "vol1", "--to", here.mds, status=2)
    assert "own cluster" in refused.stderr


def _kept(site: Site, volume: str) -> int:
    return sum(not s["deleting"] for s in site.ask("snapshot", "list", volume))


def _deleting(site: Site, volume: str) -> int:
    return sum(s["deleting"] for s in site.ask("snapshot", "list", volume))


def test_a_lost_site_comes_back_with_what_changed(sites: tuple[Site, Site]) -> None:
    here, there = sites
    here.change(1, 60)
    sent = here.ask("replicate", "vol1", "--to", there.mds)
    before = bytes(here.content)
    here.change(2, 5)  # is lost with the site, or stays there alone
    there.run("promote", "vol1")
    assert same(there.read("vol1"), before)
    there.content[:] = before
    there.change(3, 5)
    # The site is back, and both have been written: nothing is mixed.
    assert "outdated" in here.run("replicate", "vol1", "--to", there.mds, status=5).stderr
    assert there.ask("replicas")[0]["last"].endswith(sent["state"])
    assert same(there.read("vol1"), there.content)
    back = there.ask("replicate", "vol1", "--to", here.mds)
    assert back["copied"] <= 5 * 300 * 4096
    here.run("promote", "vol1", status=4)
    here.run("volume", "rename", "vol1", "vol1-old")
    here.run("volume", "forget-jobs", "vol1-old")
    here.run("volume", "accept", "vol1-old")
    here.run("promote", "vol1")
    assert same(here.read("vol1"), there.content)
    assert same(here.read("vol1-old"), here.content)
    # And the other way again.
    there.run("volume", "rename", "/replicas/vol1", "/replicas/vol1-old")
    here.content[:] = there.content
    here.change(4, 5)
    again = here.ask("replicate", "vol1", "--to", there.mds)
    assert again["copied"] <= 5 * 300 * 4096
    assert same(there.read(f"/replicas/vol1@{again['state']}"), here.content)


class _StoppedError(Exception):
    """As if the process had been killed."""


def test_a_site_with_restored_metadata_sends_everything(
    sites: tuple[Site, Site], tmp_path: Path
) -> None:
    """The state of which it knows has been deleted since, here and there."""
    here, there = sites
    here.change(1, 60)
    here.run("replicate", "vol1", "--to", there.mds)
    mds = ("mds", "--data", here.up.folder / "data" / "mds")
    here.run(*mds, "backup", tmp_path / "metadata")
    here.change(2, 60)
    here.run("replicate", "vol1", "--to", there.mds)
    wait_until(lambda: _deleting(here, "vol1") == 0, "the chunks have forgotten it")
    here.up.daemon.stop()
    here.run(*mds, "restore", tmp_path / "metadata", "--set-aside")
    here.up.daemon.launch()
    wait_until(lambda: here.run("status", status=None).returncode == 0, "it can be asked")
    here.run("mds", "recover")
    here.up.daemon.wait_ready()
    here.run("replicate", "vol1", "--to", there.mds)
    assert same(there.read(there.last()), here.content)


def test_a_state_that_is_deleted_meanwhile_is_noticed(
    sites: tuple[Site, Site], monkeypatch: pytest.MonkeyPatch
) -> None:
    here, there = sites
    here.change(1, 20)
    here.run("replicate", "vol1", "--to", there.mds)
    (base,) = (s["path"] for s in here.ask("snapshot", "list", "vol1"))

    def differing(*arguments: Any) -> Any:
        here.run("snapshot", "delete", base)
        return _differing(*arguments)

    monkeypatch.setattr(replica, "_differing", differing)
    with (
        Session(here.mds, here.where[3]) as ours,
        Session(there.mds, there.where[3]) as theirs,
        Client(here.mds) as reader,
        Client(there.mds) as writer,
        pytest.raises(CopygateError, match="deleted"),
    ):
        source, target = replica.Site(ours, reader), replica.Site(theirs, writer)
        replica.Transfer(source, target, "/vol1").run(lambda _: None)


def test_copies_that_never_begin_leave_one_snapshot(sites: tuple[Site, Site]) -> None:
    here, there = sites
    here.change(1, 20)

    def stop(_percent: int) -> None:
        raise _StoppedError

    for _ in range(3):
        with (
            Session(here.mds, here.where[3]) as ours,
            Session(there.mds, there.where[3]) as theirs,
            Client(here.mds) as reader,
            Client(there.mds) as writer,
            pytest.raises(_StoppedError),
        ):
            source, target = (
                replica.Site(ours, reader),
                replica.Site(theirs, writer),
            )
            replica.Transfer(source, target, "/vol1").run(stop)
    assert _kept(here, "vol1") == 1
    refused = here.run("replicate", "vol1", "--to", there.mds, "--keep", "24h,365d", status=2)
    assert "150" in refused.stderr

    # The unfinished replica cannot shrink for a smaller volume that takes the name.
    here.run("volume", "rename", "vol1", "old")
    here.run("volume", "create", "vol1", "64M")
    assert "another volume" in here.run("replicate", "vol1", "--to", there.mds, status=2).stderr


def test_slow_deletions_do_not_use_up_the_snapshots_of_a_replica(sites, monkeypatch):
    here, there = sites
    here.change(1, 10)
    deleted, of_volume = [], replica.snapshots.of_volume

    def listing(session, path):
        return [replace(s, is_being_deleted=s.path in deleted) for s in of_volume(session, path)]

    monkeypatch.setattr(replica, "NOTE_S", 0.0)
    monkeypatch.setattr(replica, "DELETING_MAX", 2)
    monkeypatch.setattr(replica.snapshots, "delete", lambda _, path: deleted.append(path))
    monkeypatch.setattr(replica.snapshots, "of_volume", listing)
    with Session(here.mds) as session:
        Replication(session).replicate("vol1", there.mds)
    assert len(deleted) == 3
    assert same(there.read(there.last()), here.content)


def test_an_interrupted_copy_goes_on_where_it_was(
    sites: tuple[Site, Site], monkeypatch: pytest.MonkeyPatch
) -> None:
    here, there = sites
    monkeypatch.setattr(replica, "NOTE_S", 0.0)
    here.change(1, 200)

    def stop(percent: int) -> None:
        if percent >= 60:
            raise _StoppedError

    with (
        Session(here.mds, here.where[3]) as ours,
        Session(there.mds, there.where[3]) as theirs,
        Client(here.mds) as reader,
        Client(there.mds) as writer,
    ):
        sites_ = replica.Site(ours, reader), replica.Site(theirs, writer)
        with pytest.raises(_StoppedError):
            replica.Transfer(*sites_, "/vol1").run(stop)
        (found,) = there.ask("replicas")
        assert found["last"] is None
        there.run("promote", "vol1", status=3)
        assert there.ask("volume", "info", "/replicas/vol1")["rewrite"] == "replication"
        there.run("volume", "accept", "/replicas/vol1")
        there.change(2, 5, "/replicas/vol1")
        here.change(3, 20)  # not a part of the state that was begun
        sent = replica.Transfer(*sites_, "/vol1").run(lambda _: None)
        assert sent.resumed
        assert sent.copied < 0.7 * SIZE
        assert same(there.read(there.last()), here.content)
        assert not replica.Transfer(*sites_, "/vol1").run(lambda _: None).resumed
    assert same(there.read(there.last()), here.content)
    assert all(".part-" not in s["name"] or s["deleting"]
               for s in there.ask("snapshot", "list", "/replicas/vol1"))  # fmt: skip


def test_once_exits_although_an_interval_is_configured(
    sites: tuple[Site, Site], tmp_path: Path
) -> None:
    here, there = sites
    here.change(1, 5)
    settings = tmp_path / "copygate.toml"
    settings.write_text(f'[replicate]\nto = "{there.mds}"\nevery = "5m"\nkeep = "24h,7d"\n')
    here.run("replicate", "vol1", "--once", env=CLEAN_ENV | {"COPYGATE_CONFIG": str(settings)})
    assert same(there.read(there.last()), here.content)


def test_whatever_is_killed_it_goes_on(sites: tuple[Site, Site]) -> None:
    here, there = sites
    here.change(1, 200)
    command = [COPYGATE, *here.where, "replicate", "vol1", "--to", there.mds]
    process = forked.Popen([*command, "--every", "1s", "--rate", "20M"], env=CLEAN_ENV)
    try:
        wait_until(lambda: bool(there.ask("replicas")), "a replica")
        process.kill()
        process.wait()
        process = forked.Popen([*command, "--every", "1s"], env=CLEAN_ENV)
        wait_until(lambda: there.last() != "None", "a state")
        for site, seed in ((there, 2), (here, 3)):
            here.change(seed, 100)
            changed = time.time()
            site.up.daemon.kill()
            site.up.daemon.start()
            wait_until(lambda at=changed: _taken(there) > at, "a later state")  # type: ignore[misc]
            assert same(wait_until(lambda: _read_last(there), "the last state"), here.content)
    finally:
        process.kill()
        process.wait()


def _read_last(site: Site) -> bytes | None:
    """None if the next state has replaced the last one before it could be opened."""
    try:
        return site.read(site.last())
    except NotFoundError:
        return None


def _taken(site: Site) -> float:
    (found,) = site.ask("replicas")
    return time.time() - float(found["age_s"]) - 1
