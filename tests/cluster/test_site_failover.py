# SPDX-License-Identifier: BSD-3-Clause
"""The steps of docs/replication.md give an initiator the current data or no disk."""

import json
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support import libiscsi, scsi
from support.iscsi import missing
from support.iscsi_service import PREFIX
from support.process import free_address
from support.up import Up
from support.waiting import wait_until

from gateway.base.session import Session
from gateway.volumes import namespace

pytestmark = pytest.mark.skipif(missing() is not None, reason=str(missing()))

IQN = f"{PREFIX}:vol1"


class Site:
    """`copygate up` with a gateway, and a host that remembers the LUN of its disk."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.portal, self.lun = folder, free_address(), 1
        self.run_dir = tempfile.mkdtemp(prefix="cg-", dir="/tmp")  # socket paths are limited
        self.up: Up | None = None

    def start(self, *volumes: str, gateway: bool = True) -> None:
        self.kill()
        options = ("--iscsi", self.portal, "--run-dir", self.run_dir) if gateway else ()
        self.up = Up(self.folder, *options, volumes=volumes).__enter__()
        self.mds = self.up.ready["mds"]

    def kill(self) -> None:
        if self.up is not None:
            self.up.daemon.kill()
            self.up = None

    def run(self, line: str, status: int = 0) -> Any:
        assert self.up is not None
        local = ["--run-dir", self.run_dir] if line.startswith("iscsi") else []
        return self.up.copygate(*line.split(), *local, status=status)

    def replicate(self, to: Site, status: int = 0) -> str:
        return str(self.run(f"replicate vol1 --to {to.mds}", status).stderr)

    def export(self, volume: str = "vol1") -> None:
        line = f"iscsi export {volume} --iqn {IQN} --portal {self.portal} --json"
        self.lun = json.loads(self.run(line).stdout)["lun"]

    def read(self) -> bytes | None:
        """The first block; None if the host gets no disk."""
        try:
            with libiscsi.Session(self.portal, IQN, lun=self.lun) as host:
                host.clear_attentions()
                answer = host.execute(scsi.read10(0, 1), in_length=512)
        except libiscsi.IscsiError:
            return None
        return None if answer.status else answer.data.rstrip(b"\0")

    def write(self, text: bytes) -> None:
        with libiscsi.Session(self.portal, IQN, lun=self.lun) as host:
            host.clear_attentions()
            host.good(scsi.write10(0, 1), text.ljust(512, b"\0"))


@pytest.fixture
def sites(tmp_path: Path) -> Iterator[tuple[Site, Site]]:
    """The first site serves vol1, which has been replicated."""
    first, second = Site(tmp_path / "first"), Site(tmp_path / "second")
    try:
        first.start("vol1:16M")
        second.start()
        first.write(b"old")
        first.replicate(second)
        yield first, second
    finally:
        for site in (first, second):
            site.kill()
            shutil.rmtree(site.run_dir)


def fail_over(second: Site) -> None:
    second.run("promote vol1")
    second.export()
    second.write(b"new")


def fail_back(first: Site, second: Site, suffix: str = "old") -> None:
    """The manual's steps. Between them, the first site's host never gets the old volume."""
    second.replicate(first)
    second.write(b"newest")
    second.run("iscsi unexport vol1")
    second.replicate(first)
    with Session(first.mds) as session:
        wait_until(lambda: not namespace.clients(session, "vol1"), "a killed gateway's lease ends")
    for site, line in (
        (first, f"volume rename vol1 vol1-{suffix}"),
        (first, "promote vol1"),
        (first, f"volume rename /replicas/vol1 /replicas/vol1-{suffix}"),
        (second, f"volume rename /replicas/vol1 /replicas/vol1-{suffix}"),
        (first, f"replicate vol1 --to {second.mds}"),
    ):
        assert first.read() is None
        site.run(line)
    first.export()
    first.replicate(second)
    assert (first.read(), second.read()) == (b"newest", None)


def test_planned_failover_and_failback_can_be_repeated(sites: tuple[Site, Site]) -> None:
    first, second = sites
    for suffix in ("old", "older"):
        first.write(b"last")
        first.run("iscsi unexport vol1")
        first.replicate(second)
        second.run("promote vol1")
        second.export()
        first.start()
        assert (first.read(), second.read()) == (None, b"last")
        fail_back(first, second, suffix)
        second.run(f"volume rename vol1 vol1-{suffix}")


def test_lost_site_serves_nothing_if_it_returns_by_the_manual(sites: tuple[Site, Site]) -> None:
    first, second = sites
    first.kill()
    fail_over(second)
    first.start(gateway=False)
    first.run("iscsi unexport vol1")
    first.start()
    assert (first.read(), second.read()) == (None, b"new")
    fail_back(first, second)


def test_first_site_stops_serving_when_it_learns_of_the_promotion(sites: tuple[Site, Site]) -> None:
    first, second = sites
    second.run("promote vol1 test1")
    first.replicate(second)
    assert first.read() == b"old"
    fail_over(second)
    assert "has promoted" in first.replicate(second, status=5)
    wait_until(lambda: first.read() is None, "the gateway stops")
    assert "its replica was promoted" in first.run("status --check", status=1).stdout
    first.run("iscsi unexport vol1")
    fail_back(first, second)
    first.run("volume accept vol1-old")
    first.run("status --check")


def test_failback_holds_an_exported_original_and_accept_lasts(sites: tuple[Site, Site]) -> None:
    first, second = sites
    second.run("promote vol1")
    second.run("flatten vol1")
    assert "unexport /vol1" in second.replicate(first)
    wait_until(lambda: first.read() is None, "the gateway stops")
    first.run("volume accept vol1")  # it was a rehearsal
    first.replicate(second, status=5)
    wait_until(lambda: first.read() == b"old", "the gateway serves again", interval=0.5)
    second.run("volume rename vol1 test1")
    first.replicate(second)


def test_replica_is_not_both_exported_and_overwritten(sites: tuple[Site, Site]) -> None:
    first, second = sites
    assert "is a replica" in second.run("iscsi export /replicas/vol1 --read-only", status=5).stderr
    second.run("volume rename /replicas/vol1 /replicas/kept")
    second.run("volume create /replicas/vol1 16M")
    second.run(f"iscsi export /replicas/vol1 --read-only --portal {second.portal}")
    assert "unexport" in first.replicate(second, status=5)
