# SPDX-License-Identifier: BSD-3-Clause
"""The queue of the stage keeps every slice in some place, and keeps older releases away."""

import errno
import random

import pytest
from support.fs import raises_errno
from support.fs_records import Records, run_checks

from gateway.fs import layout
from gateway.fs.layout import BLOCK, CHUNK
from gateway.fs.service import content, reclaim, reservations, staging, systems, tree
from gateway.fs.service.tree import Tree
from gateway.mds.store import Space, u64
from gateway.mds.store.sqlite import SqliteStore
from gateway.proto import fs_pb2 as pb


@pytest.fixture
async def store(tmp_path, monkeypatch):
    monkeypatch.setattr(tree, "GARBAGE_DELAY_S", 0)
    opened = await SqliteStore.open(tmp_path / "store.sqlite")
    yield opened
    await opened.close()


class Staged(Records):
    """`volume` and `objects` have the addresses that hold data."""

    def __init__(self, txn, size=1 << 30):
        super().__init__(txn, data="s3://bucket")
        self.volume, self.objects, self.claims = set(), set(), staging.Claims()
        self.set_session(pb.Session(id=1, format=layout.FORMAT))
        self.set_stage(size)

    @property
    def described(self):
        return self.run(systems.describe).descriptions[0]

    def set_session(self, session):
        self.run(Tree.put, Space.FS_SESSIONS, u64(session.id), session.SerializeToString())

    def set_stage(self, size, number=7):
        uuid = self.described.file_system.uuid
        self.run(staging.configure, pb.SetStage(uuid=uuid, bytes=size, id=number))

    def new_slice(self, position, length, staged=True):
        part = super().new_slice(position, length)
        part.staged_s = int(staged)
        (self.volume if staged else self.objects).add(part.address)
        return part

    def move(self, **fields):
        return list(self.run(self.claims.move, pb.MoveStaged(**fields)).staged)

    def slices(self):
        found = (pb.Chunk.FromString(value) for _, value in self.run(Tree.scan, Space.FS_CHUNKS))
        return [part for chunk in found for part in chunk.slices]

    def collect(self):
        for space, place in ((Space.FS_GARBAGE, self.objects), (Space.FS_TRIMS, self.volume)):
            while garbage := self.run(reclaim.due_garbage, space):
                for one in (one for found in garbage for one in found.ranges):
                    place -= set(range(one.start, one.end, BLOCK))
                self.run(reclaim.reclaimed, pb.Keys(keys=[one.key for one in garbage]), space)


@pytest.mark.parametrize("seed", range(2))
async def test_no_slice_is_lost_or_leaked_by_uploads_that_race_with_changes(store, seed):
    def checks(txn):
        records, rng, uploads, uploaded = Staged(txn), random.Random(seed), [], []
        number = records.create(b"file")

        def new_chunk():
            part = records.new_slice(
                rng.randrange(4) * BLOCK, rng.randint(1, 2 * BLOCK), rng.random() < 0.8
            )
            return pb.Chunk(index=rng.randrange(3), slices=[part])

        def write():
            records.run(content.commit, pb.Commit(inode=number, chunks=[new_chunk()]))

        def compact():
            inode, chunk = records.run(Tree.inode, number), new_chunk()
            is_late = inode.size < (chunk.index + 1) * CHUNK or rng.random() < 0.3
            request = pb.Compact(inode=number, truncations=inode.truncations + is_late, chunk=chunk)
            request.replaces.extend(part.address for part in records.slices()[::3])
            records.run(content.compact, request)

        def abandon():
            start, end = layout.span_of(new_chunk().slices[0])
            records.run(reservations.reserve, pb.Reserve(abandon=[pb.Range(start=start, end=end)]))

        def take():  # as several mounts do whose claims have expired
            records.claims = staging.Claims()
            uploads.extend(records.move(count=rng.randrange(4), with_stuck=True))

        def upload():
            if uploads:
                uploaded.append(uploads.pop(rng.randrange(len(uploads))))
                records.objects.add(uploaded[-1].slice.address)

        def report():
            if uploaded:
                records.move(moved=[uploaded.pop(rng.randrange(len(uploaded)))])

        def truncate():
            records.resize(number, rng.randrange(3) * CHUNK + rng.randrange(3) * BLOCK)

        def stick():
            records.move(stuck=uploads[:1])

        steps = [write, write, compact, abandon, take, upload, report, truncate, stick]
        for turn in range(400):
            rng.choice([*steps, records.collect])()
            for part in records.slices():
                assert part.address in (records.volume if part.staged_s else records.objects)
            assert turn % 10 or records.problems() == []
        while records.totals.staged or uploads or uploaded:
            for step in (take, upload, upload, report, report):
                step()
        records.collect()
        assert records.volume == set()
        assert records.objects == {part.address for part in records.slices()}
        assert (records.totals.trims, records.totals.garbage, records.problems()) == (0, 0, [])

    await run_checks(store, checks)


async def test_slices_count_against_the_bound_until_they_are_trimmed(store):
    def checks(txn):
        records = Staged(txn, CHUNK)
        records.write(records.create(b"file"), 0, CHUNK // 4)
        assert records.run(staging.state) == pb.StageState(room=3 * CHUNK // 4, queued=CHUNK // 4)
        records.move(moved=records.move(count=1))
        assert records.run(staging.state) == pb.StageState(room=3 * CHUNK // 4)
        records.collect()
        assert records.run(staging.state).room == CHUNK
        records.run(lambda one: staging.set_short(one, is_short=True))
        assert records.run(staging.state).room == 0

    await run_checks(store, checks)


async def test_a_cluster_that_has_lost_the_objects_stages_nothing(store):
    def checks(txn):
        def contest(tree):
            tree.system.ownership.is_contested = True
            return staging.state(tree)

        assert Staged(txn, CHUNK).run(contest).room == 0

    await run_checks(store, checks)


async def test_claimed_and_stuck_slices_do_not_hold_up_the_others(store, monkeypatch):
    def checks(txn):
        records = Staged(txn)
        addresses = [records.write(records.create(b"%d" % n), 0, 1) for n in range(3)]
        taken = [one for _ in range(4) for one in records.move(count=1)]
        assert [one.slice.address for one in taken] == addresses
        records.move(stuck=taken[:1])
        later_ns = tree.time.time_ns() + 100 * 10**9
        monkeypatch.setattr(tree.time, "time_ns", lambda: later_ns)
        assert (records.described.stuck_slices, records.described.staged_age_s >= 100) == (1, True)
        records.claims = staging.Claims()
        assert records.move(count=3, busy=addresses[1:2]) == taken[2:]
        records.move(moved=taken[1:])
        assert (records.described.staged_age_s, records.move(count=3)) == (0, [])
        assert len(records.move(count=3, with_stuck=True)) == 1

    await run_checks(store, checks)


async def test_older_releases_are_refused_for_as_long_as_a_slice_may_be_staged(store):
    def checks(txn):
        def is_fenced():
            """Older services look for any such key."""
            return txn.count(Space.FILES) == 1 and not staging.is_foreign(txn)

        records = Staged(txn)
        number = records.create(b"file")
        records.set_stage(0)
        for step in (
            lambda: None,
            lambda: records.write(number, 0, 1),  # it was on its way
            lambda: records.run(Tree.delete, Space.FS_SESSIONS, u64(1)),
            lambda: records.move(moved=records.move(count=1)),
        ):
            step()
            records.run(staging.retire)
            assert is_fenced()
        records.collect()
        records.run(staging.retire)
        assert not is_fenced()

        with raises_errno(errno.EBUSY):
            records.set_stage(CHUNK)  # that volume is being deleted
        with raises_errno(errno.EINVAL):
            records.write(number, 0, 1)

    await run_checks(store, checks)


async def test_a_check_finds_a_staged_slice_that_the_queue_lacks(store):
    def checks(txn):
        records = Staged(txn)
        records.write(records.create(b"file"), 0, 1)
        records.run(Tree.delete, Space.FS_STAGED, layout.queue_key(records.slices()[0]))
        assert ["stage" in problem for problem in records.problems()] == [True]

    await run_checks(store, checks)
