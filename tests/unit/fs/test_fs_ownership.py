# SPDX-License-Identifier: BSD-3-Clause
"""Of two copies of a metadata store, at most one may write and delete the objects."""

import errno
import itertools
import os
import shutil
import tempfile
from pathlib import Path

import pytest
from support.fs import raises_errno
from support.fs_records import run_checks

from gateway.fs import layout
from gateway.fs.marks import Terms
from gateway.fs.service import home, ownership, systems
from gateway.fs.service.tree import Tree
from gateway.mds.store.sqlite import SqliteStore
from gateway.proto import fs_pb2 as pb

HOME, ELSEWHERE = pb.Home(born_ns=10**9), pb.Home(born_ns=2 * 10**9)


@pytest.fixture
async def store(tmp_path):
    opened = await SqliteStore.open(tmp_path / "store.sqlite")
    yield opened
    await opened.close()


class Cluster:
    """A file system's record, and the steps of a client. `place` is the set of claims."""

    def __init__(self, txn, place, system=None):
        self.txn, self.place, self.system, self.revision = txn, place, pb.FileSystem(), 0
        self.system.CopyFrom(system or pb.FileSystem(name="a", data="/data", created_s=5))

    def start(self, where=HOME):
        Terms(self.txn).begin(self.txn)
        ownership.begin(self.txn, [self.system], where)
        return self

    def copy(self):
        return Cluster(self.txn, self.place, self.system)

    def ask(self, found, **fields):
        self.revision += 1
        request = pb.Claim(found=sorted(found), **fields)
        return ownership.claim(Tree(self.txn, self.system), request, revision=self.revision)

    def steps(self):
        """Yields after each access to the place, and at last whether it may go on."""
        for renew in (True, False):
            reply = self.ask(self.place, renew=renew)
            yield None
            self.place.difference_update(reply.names)
            if reply.message:
                break
            if renew:
                self.place.add(reply.value)
                yield None
        yield not reply.message

    def claim(self):
        return [*self.steps()][-1]


async def test_copy_elsewhere_is_refused_even_if_it_starts_first(store):
    def checks(txn):
        original = Cluster(txn, set()).start()
        copy = original.copy().start(ELSEWHERE)
        assert not copy.claim()
        with raises_errno(errno.EROFS):
            ownership.admit(copy.system)
        assert original.start().claim()
        assert not copy.start().claim()  # with the original's home, but too late

    await run_checks(store, checks)


@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
async def test_only_one_of_two_clones_goes_on_in_any_order(store, restarts):
    def checks(txn):
        winners = set()
        for turns in itertools.combinations(range(8), 4):
            first = Cluster(txn, set()).start()
            assert first.claim()
            pair = first, first.copy().start() if restarts else first.copy()
            runs, results = [one.steps() for one in pair], [None, None]
            for side in (int(turn in turns) for turn in range(8)):
                results[side] = next(runs[side], results[side])
            assert None not in results
            assert sum(results) <= 1
            winners.add(tuple(results))
            later = [pair[side].claim() for side in (1, 0, 1, 0)]
            assert later == [results[1] or not results[0], results[0]] * 2
            assert len(first.place) == 1
        assert len(winners) == 3

    await run_checks(store, checks)


async def test_moved_file_system_shares_no_claim_with_its_source(store):
    """The two services can be in terms with the same number."""

    def checks(txn):
        source = Cluster(txn, set()).start()
        source.ask(source.place, renew=True)  # its client was killed
        target = source.copy()
        ownership.adopt(txn, target.system)
        assert target.claim()
        assert not source.start().claim()

    await run_checks(store, checks)


async def test_interrupted_and_late_claims_do_not_refuse_their_owner(store):
    def checks(txn):
        only = Cluster(txn, set()).start()
        late = [only.start().ask(only.place, renew=True).value for _ in range(3)]
        only.place.add(late.pop())
        for claim in late:
            assert only.start().claim()
            only.place.add(claim)
        assert only.claim()
        assert len(only.place) == 1

    await run_checks(store, checks)


async def test_takeover_fences_the_owner_and_skips_its_addresses(store):
    def checks(txn):
        original = Cluster(txn, set()).start()
        copy = original.copy().start(ELSEWHERE)
        assert original.claim()
        copy.ask(copy.place, take_over=True, end=layout.ADDRESS_MAX // 2)
        assert original.claim()  # it overlaps the takeover
        assert copy.claim()
        assert not original.claim()
        assert copy.start(ELSEWHERE).claim()
        assert copy.system.next_address > layout.ADDRESS_MAX // 2

    await run_checks(store, checks)


async def test_earlier_release_on_etcd_trusts_only_an_older_service(store):
    def checks(txn):
        for born_s, is_trusted in ((5, True), (6, False)):
            cluster = Cluster(txn, set())
            ownership.displace(txn, [cluster.system], pb.Home(born_ns=born_s * 10**9))
            assert cluster.start(pb.Home(etcd="1 /copygate")).claim() == is_trusted

    await run_checks(store, checks)


async def test_file_system_of_an_earlier_release_adopts_only_an_older_directory(store):
    def checks(txn):
        assert not Cluster(txn, set()).start(pb.Home(born_ns=6 * 10**9)).claim()
        assert not Cluster(txn, set()).start(pb.Home(machine_ns=6 * 10**9)).claim()
        assert Cluster(txn, set()).start(pb.Home(born_ns=6 * 10**9 - 1)).claim()
        assert not systems.find(txn, "a").ownership.is_copy

    await run_checks(store, checks)


def test_home_survives_a_rename_but_no_copy(tmp_path):
    (tmp_path / "a").mkdir()
    first = home.of_directory(tmp_path / "a")
    assert first.born_ns in (0, (tmp_path / "a").stat().st_mtime_ns)
    (tmp_path / "a/file").touch()
    moved = (tmp_path / "a").rename(tmp_path / "b")
    moved.chmod(0o700)
    assert home.is_same(first, home.of_directory(moved))
    assert not home.is_same(first, home.of_directory(shutil.copytree(moved, tmp_path / "a")))
    assert not home.is_same(pb.Home(machine="a", inode=1), pb.Home(machine="b", inode=1))
    assert home.is_same(pb.Home(machine="a", inode=1, born_ns=1), pb.Home(inode=1))


def test_machine_id_counts_only_where_systemd_runs(tmp_path, monkeypatch):
    monkeypatch.setattr(home, "MACHINE_ID", tmp_path / "machine-id")
    monkeypatch.setattr(home, "SYSTEMD", tmp_path / "systemd")
    home.MACHINE_ID.write_text("abc\n")
    assert not home.of_directory(tmp_path).machine
    home.SYSTEMD.mkdir()
    found = home.of_directory(tmp_path)
    assert (found.machine, found.machine_ns) == ("abc", home.MACHINE_ID.stat().st_mtime_ns)


def test_cloned_machine_with_the_same_id_differs_in_its_network_cards(tmp_path, monkeypatch):
    monkeypatch.setattr(home, "MACHINE_ID", tmp_path / "machine-id")
    monkeypatch.setattr(home, "SYSTEMD", tmp_path)
    home.MACHINE_ID.write_text("abc\n")

    def with_cards(*cards):
        monkeypatch.setattr(home, "INTERFACES", tmp_path / "-".join(["net", *cards]))
        for name in (*cards, "virtual", "random"):
            (folder := home.INTERFACES / name).mkdir(parents=True)
            (folder / "address").write_text(name)
            (folder / "addr_assign_type").write_text("1\n" if name == "random" else "0\n")
            if name != "virtual":
                (folder / "device").mkdir()
        return home.of_directory(tmp_path)

    original = with_cards("a", "b")
    assert home.is_same(original, with_cards("b", "c"))
    assert home.is_same(original, with_cards())
    assert not home.is_same(original, with_cards("c", "d"))


@pytest.mark.parametrize("kind", ["serial", "wwid", "device/wwid", "dm/uuid"])
def test_cloned_disk_differs_in_its_identifier(tmp_path, monkeypatch, kind):
    number = tmp_path.stat().st_dev

    def on_disk(name, kind=kind, partition="1"):
        monkeypatch.setattr(home, "DISKS", Path(tempfile.mkdtemp(dir=tmp_path)))
        disk = home.DISKS / "disk"
        for file, content in ((disk / kind, name), (disk / "part/partition", partition)):
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(content + "\n")
        link = home.DISKS / f"{os.major(number)}:{os.minor(number)}"
        link.symlink_to("disk/part" if partition else "disk")
        return home.of_directory(tmp_path)

    assert home.is_same(on_disk("a"), on_disk("a", partition=""))
    assert not home.is_same(on_disk("a"), on_disk("b"))
    assert home.is_same(on_disk("a"), on_disk(""))
    assert home.is_same(on_disk("a"), on_disk("b", "serial" if kind == "wwid" else "wwid"))
