# SPDX-License-Identifier: BSD-3-Clause
"""What the status says about replicas that are behind, from one heartbeat a second."""

from dataclasses import replace

import pytest
from support.memory_store import MemoryStore

from gateway.health import advice, faults, health
from gateway.mds import status
from gateway.mds.copysets import changes, copysets, identity, pool
from gateway.mds.copysets.liveness import Liveness, Presence
from gateway.mds.copysets.table import CopysetTable
from gateway.mds.schedulers.progress import Progress
from gateway.mds.store import Space, get_record, put_record, u32
from gateway.mds.volumes.provisioned import UsedPools
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

MIB, GIB = 1 << 20, 1 << 30
COPYSETS = (1, 2, 3)


class Cluster:
    """Chunkserver 1 leads three copysets on the chunkservers 1 to 3. Chunkserver 4 is empty."""

    def __init__(self):
        self.store, self.now_ms, self.term, self.last = MemoryStore(), 1_000_000, 1, 100
        self.restart_mds()
        self.running, self.full = {1, 2, 3, 4}, set()
        self.behind = {}  # by copyset and member: the fields of its MemberProgress
        self.store.run(self._fill)
        self.run(1)

    def restart_mds(self):
        self.liveness = Liveness(30_000, 1_800_000, 3000, started_ms=self.now_ms)

    @staticmethod
    def _fill(txn):
        pool.settle(txn, 3)
        identity.settle(txn)
        for i in range(1, 5):
            record = st.ChunkserverRecord(
                id=i, uuid=f"d{i}", ip=f"10.0.0.{i}", port=6710, data_directory=f"/srv/{i}",
                capacity_bytes=1 << 40, used_bytes=0, registered_us=1,
            )  # fmt: skip
            put_record(txn, Space.CHUNKSERVERS, u32(i), record)
        members = [st.MemberRecord(member_id=i, learner=False, revision=1) for i in (1, 2, 3)]
        for number in COPYSETS:
            record = st.CopysetRecord(
                logical_pool_id=1, copyset_id=number, configuration_epoch=1, members=members
            )
            copysets.put(txn, record)

    def _report(self, number):
        report = cl.CopysetReport(
            logical_pool_id=1, copyset_id=number, leader=True, member_id=1, term=self.term,
            last_index=self.last, applied_index=self.last, stored_bytes=GIB,
        )  # fmt: skip
        for member in {2, 3, *(m for n, m in self.behind if n == number)}:
            well = {"match_index": self.last, "heard_ms_ago": 5, "copying": False}
            report.progress.add(member_id=member, **well | self.behind.get((number, member), {}))
        return report

    def run(self, seconds, each=lambda: None):
        """Returns the states that the cluster had."""
        states = set()
        for _ in range(seconds):
            self.now_ms += 1000
            each()
            for i in self.running:
                reports = [self._report(number) for number in COPYSETS if i == 1]
                space = cl.SpaceReport(shortage=cl.SpaceReport.SPACE) if i in self.full else None
                self.liveness.heard(i, Presence(self.now_ms, 1 << 40, 0, reports, space=space))
            states.add(self.status().state)
        return states

    def status(self):
        table = CopysetTable()
        self.store.run(table.load)
        report = self.store.run(
            lambda txn: status.status(txn, self.liveness, self.now_ms, table, UsedPools())
        )
        return health.describe(report, "mds", {})

    def listed(self):
        request = cl.ListCopysetsRequest()
        return self.store.run(
            lambda txn: status.describe(txn, request, self.liveness, self.now_ms)
        ).copysets

    def needs_copy(self, number, member=3, **fields):
        self.behind[number, member] = {"match_index": 0, "copying": True, **fields}

    def copy(self, number, member=3, sent=10 * MIB, written=0):
        fields = self.behind[number, member]
        fields["sent_bytes"] = fields.get("sent_bytes", 0) + sent
        fields["left_bytes"] += written - sent

    def round(self, seconds, *, rate=10 * MIB, rest=0, estimate=None, number=1, member=3):
        """One round of a copy, interrupted if it leaves a `rest`.

        Returns for each second whether the chunkserver was named as not catching up.
        """
        size, named = seconds * rate + rest, []
        for second in range(1, seconds + 1):
            left = (size - second * rate) * (estimate or size) // size
            self.needs_copy(number, member, sent_bytes=second * rate, left_bytes=left)
            self.run(1)
            named.append(bool(self.status().repair.outpaced))
        return named

    def rounds(self, *seconds, **options):
        return [named for one in seconds for named in self.round(one, **options)]

    def begin_move(self):
        """Moves a replica of copyset 1 from chunkserver 3 to 4, and returns the new member."""

        def begin(txn):
            record = get_record(txn, Space.COPYSETS, copysets.key(1, 1), st.CopysetRecord)
            changes.begin(txn, record, (4, 3), st.ChangeRecord.LOST, 1)
            return changes.get(txn, record).add

        return self.store.run(begin)

    def retire(self, chunkserver):
        def mark(txn):
            record = get_record(txn, Space.CHUNKSERVERS, u32(chunkserver), st.ChunkserverRecord)
            record.retiring = True
            put_record(txn, Space.CHUNKSERVERS, u32(chunkserver), record)

        self.store.run(mark)


@pytest.fixture
def cluster():
    return Cluster()


def test_replica_that_lacks_one_entry_and_stands_still_is_a_fault(cluster):
    cluster.behind[2, 3] = {"match_index": 99}  # as an earlier release reports it
    assert cluster.run(9) == {"healthy"}
    cluster.run(2)
    found = cluster.status()
    assert (found.state, found.copysets.degraded) == ("degraded", 1)
    assert [server.lagging for server in found.chunkservers] == [0, 0, 1, 0]
    assert [m.lagging for m in cluster.listed()[1].members] == [False, False, True]
    [step] = found.next
    assert "restart chunkserver 3" in step
    assert any("not advancing" in fault for fault in found.faults)
    cluster.term += 1  # a new leader knows nothing of it
    cluster.behind[2, 3] = {"match_index": 0}
    assert cluster.run(3) == {"degraded"}
    cluster.behind[2, 3] = {"match_index": 99}  # its first answer is no progress
    assert cluster.run(1) == {"degraded"}
    cluster.behind.clear()
    assert cluster.run(1) == {"healthy"}
    assert cluster.status().repair is None


@pytest.mark.parametrize(("written", "lag"), [(0, 0), (1, 1), (5000, 4000)])
def test_idle_or_busy_cluster_stays_healthy(cluster, written, lag):
    def write():
        cluster.last += written
        cluster.behind[1, 3] = {"match_index": cluster.last - lag}

    assert cluster.run(30, write) == {"healthy"}
    cluster.term += 1
    cluster.behind[1, 3] = {"match_index": 0}
    assert cluster.run(1) | cluster.run(30, write) == {"healthy"}


def test_missing_reports_do_not_count_as_standing_still(cluster):
    cluster.behind[1, 3] = {"match_index": 99}
    cluster.run(1)
    cluster.now_ms += 600_000
    assert cluster.run(1) == {"healthy"}


def test_io_is_blocked_when_the_majority_needs_a_stalled_replica(cluster):
    cluster.behind[1, 3] = {"match_index": 99}
    cluster.running.remove(2)
    cluster.run(11)
    found = cluster.status()
    assert advice.headline(found) == "UNAVAILABLE: IO to 1 of 3 copysets is blocked"
    assert "without a leader" not in advice.copyset_summary(found)
    assert [one.blocked for one in cluster.listed()] == [True, False, False]
    assert not any("force" in step for step in found.next)


def test_advice_fits_the_cause_of_a_stall(cluster):
    cluster.behind[1, 3] = {"match_index": 99, "heard_ms_ago": 20_000}
    cluster.run(11)
    [step] = cluster.status().next
    assert "between chunkserver 1 and chunkserver 3" in step
    cluster.full.add(3)
    cluster.run(1)
    assert all("space" in step for step in cluster.status().next)
    cluster.full.clear()
    cluster.running.remove(3)
    cluster.run(60)
    assert cluster.status().next[0].startswith("start chunkserver 3")
    assert cluster.status().repair is None
    cluster.running.add(3)
    cluster.run(3)
    assert cluster.status().state == "degraded"
    assert not cluster.status().repair.stalls


def test_copies_that_wait_for_their_turn_count_and_are_not_stalled(cluster):
    for number in COPYSETS:
        cluster.needs_copy(number, left_bytes=1000 * MIB, sent_bytes=0, copying=number < 3)
    cluster.run(1)
    assert str(cluster.status().repair) == "3 replicas, 2.93 GiB left, time unknown"
    cluster.run(90, lambda: cluster.copy(1))
    found = cluster.status()
    assert str(found.repair) == "3 replicas, 2.051 GiB left, 10 MiB/s, about 3 min"
    assert found.next[0].startswith("wait")
    cluster.run(61)
    [stall] = cluster.status().repair.stalls
    assert (stall.chunkserver, stall.replicas) == (3, 3)
    assert cluster.status().repair.seconds_left is None


def test_estimate_allows_for_writes_and_for_the_slowest_disk(cluster):
    cluster.needs_copy(1, 3, left_bytes=2000 * MIB)
    cluster.needs_copy(2, 2, left_bytes=9000 * MIB)
    cluster.needs_copy(3, 3, left_bytes=0)

    def advance(written):
        cluster.copy(1)
        cluster.copy(3, sent=0, written=written)

    cluster.run(1)
    cluster.run(10, lambda: (advance(8 * MIB), cluster.copy(2, 2, 100 * MIB)))
    repair = cluster.status().repair
    assert repair.rate == 110 * MIB
    assert repair.seconds_left == pytest.approx(1980 / 2, abs=1)
    cluster.behind.pop((2, 2))
    cluster.run(120, lambda: advance(11 * MIB))
    found = cluster.status()
    assert (found.repair.seconds_left, found.repair.outpaced) == (None, (3,))
    assert "--copy-rate" in found.next[0]
    assert all(cluster.round(5)), "a new round does not end the fault"


def test_estimate_that_falls_chunk_by_chunk_gives_a_time(cluster):
    cluster.needs_copy(1, left_bytes=100 * MIB)
    cluster.run(90, lambda: cluster.copy(1, sent=MIB // 8, written=MIB // 8))
    assert str(cluster.status().repair) == "1 replica, 100 MiB left, 128 KiB/s, about 13 min"


def test_next_round_of_a_long_copy_keeps_an_estimate(cluster):
    cluster.needs_copy(1, left_bytes=3010 * MIB)
    cluster.run(300, lambda: cluster.copy(1))
    cluster.needs_copy(1, left_bytes=1500 * MIB)  # the clients wrote half as fast
    cluster.run(20, lambda: cluster.copy(1))
    repair = cluster.status().repair
    assert (repair.seconds_left, repair.outpaced) == (pytest.approx(1300 / 5, rel=0.1), ())


def assert_not_catching_up(found, chunkserver):
    name = f"chunkserver {chunkserver}"
    assert (found.repair.outpaced, found.repair.seconds_left) == ((chunkserver,), None)
    assert name in str(found.repair)
    assert any(name in fault and "catching up" in fault for fault in found.faults)
    assert any(name in step and "--copy-rate" in step for step in found.next)
    hints = [fault.hint or "" for fault in faults.find(found)]
    assert not any("wait" in text for text in (*found.next, *hints))


@pytest.mark.parametrize(
    ("seconds", "options"),
    [
        pytest.param([37, 38, 37, 38], {}, id="equal"),
        pytest.param([3] * 25, {}, id="short"),
        pytest.param([100] * 4, {}, id="longer than the window"),
        pytest.param([10, 20, 40, 80], {}, id="growing"),
        pytest.param([20, 10] * 4, {}, id="alternating"),
        pytest.param([25] * 4, {"estimate": 20 * MIB}, id="underestimated"),
        pytest.param([25] * 4, {"rest": 50 * GIB}, id="interrupted"),
    ],
)
def test_rounds_that_do_not_shrink_are_a_fault(cluster, seconds, options):
    cluster.rounds(*seconds, **options)
    assert all(cluster.rounds(*seconds[-2:], **options))
    assert_not_catching_up(cluster.status(), 3)


@pytest.mark.parametrize(
    ("seconds", "options"),
    [
        pytest.param([300, 5], {}, id="long first copy"),
        pytest.param([50, 49, 48, 47, 46, 45], {}, id="slowly"),
        pytest.param([3, 80, 40, 20, 10, 5], {}, id="after a small one"),
        pytest.param([80, 40, 20, 10, 5], {"estimate": GIB}, id="constant estimate"),
        pytest.param([80, 3, 3, 3, 3, 3, 3], {}, id="a few short ones"),
    ],
)
def test_shrinking_rounds_are_no_fault(cluster, seconds, options):
    assert not any(cluster.rounds(*seconds, **options))


@pytest.mark.parametrize("estimate", [None, 80 * GIB])
def test_two_interruptions_are_no_fault(cluster, estimate):
    named = cluster.rounds(80, 40, rest=GIB, estimate=estimate)
    named += cluster.round(200, estimate=estimate) + cluster.round(60)
    named += cluster.round(10, rest=100 * MIB)
    assert not any(named)
    assert cluster.status().repair.seconds_left


def test_copy_that_resumes_after_each_interruption_is_no_fault(cluster):
    for tenths in range(9, 0, -1):
        assert not any(cluster.round(20, rest=tenths * 200 * MIB))


def test_round_that_did_not_shrink_gives_no_time(cluster):
    cluster.rounds(38, 38)
    assert not any(cluster.round(30, rest=80 * MIB))
    assert cluster.status().repair.seconds_left is None


def test_fault_ends_when_a_round_shrinks(cluster):
    assert cluster.rounds(25, 25, 25, 25, 10)[-1]
    assert not any(cluster.round(5))


def test_fault_ends_when_a_copy_gets_past_its_interruptions(cluster):
    cluster.rounds(25, 25, 25, 25, rest=750 * MIB)
    named = cluster.round(100)
    assert all(named[:25])
    assert not any(named[35:])


@pytest.mark.parametrize("between", ["log", "caught up", "turn", "leader", "no reports"])
def test_rounds_are_compared_across_other_events(cluster, between):
    for _ in range(4):
        cluster.round(25)
        match between:
            case "log":
                cluster.behind[1, 3] = {"match_index": 99, "left_bytes": 4096}
            case "caught up":
                cluster.behind.clear()
            case "turn":
                cluster.needs_copy(1, copying=False, sent_bytes=0, left_bytes=GIB)
                cluster.round(70, number=2)
                del cluster.behind[2, 3]
            case "leader":
                cluster.term += 1
                cluster.behind[1, 3] = {"match_index": 0}
            case "no reports":
                cluster.needs_copy(1, sent_bytes=MIB, left_bytes=GIB)
                cluster.now_ms += 600_000
        cluster.run(3)
    assert all(cluster.round(25))


def test_rounds_of_different_replicas_and_repairs_are_not_compared(cluster):
    for number in COPYSETS * 4:
        assert not any(cluster.round(20, number=number))
        cluster.behind.clear()


def test_new_mds_finds_the_fault_again(cluster):
    cluster.rounds(25, 25, 25, 25)
    cluster.restart_mds()
    cluster.rounds(25, 25, 25, 25, 5)
    assert_not_catching_up(cluster.status(), 3)


def test_rebuild_that_does_not_converge_is_a_fault(cluster):
    cluster.running.remove(3)
    cluster.now_ms += 1_800_000
    cluster.run(1)
    cluster.rounds(25, 25, 25, 25, 5, member=cluster.begin_move())
    assert_not_catching_up(cluster.status(), 4)
    table = CopysetTable()
    cluster.store.run(table.load)
    progress = Progress(table, cluster.liveness)
    progress.observe(cluster.now_ms)
    [(_, stall)] = progress.stalled(cluster.now_ms)
    assert "chunkserver 4" in stall


def test_missing_replicas_bring_no_advice_to_wait(cluster):
    found = cluster.status()
    [fault] = faults.of_pools(replace(found, pools=(replace(found.pools[0], missing_replicas=1),)))
    assert "wait" not in fault.hint


def test_catching_up_from_the_log_is_measured(cluster):
    cluster.last = 100_000
    fields = cluster.behind[1, 3] = {"match_index": 100}

    def receive():
        fields["match_index"] += 256
        fields["left_bytes"] = (cluster.last - fields["match_index"]) * 4096

    cluster.run(10, receive)
    assert str(cluster.status().repair) == "1 replica, 380.2 MiB left, 1 MiB/s, about 6 min"
    cluster.run(10)
    assert str(cluster.status().repair) == "1 replica, 380.2 MiB left, 0 B/s, time unknown"


def test_copy_from_an_earlier_release_has_no_figures_and_is_not_stalled(cluster):
    cluster.needs_copy(1)
    cluster.run(1)
    assert "earlier release" in str(cluster.status().repair)
    cluster.needs_copy(2, left_bytes=GIB)
    cluster.run(120)
    assert str(cluster.status().repair) == "2 replicas, at least 1 GiB left, 0 B/s, time unknown"
    assert not cluster.status().repair.stalls
    cluster.run(5, lambda: cluster.copy(2))
    assert cluster.status().repair.rate
    assert cluster.status().repair.seconds_left is None


def test_rebuild_counts_the_replicas_that_have_no_disk_yet(cluster):
    cluster.running.remove(3)
    cluster.now_ms += 1_800_000
    cluster.run(1)
    assert (cluster.status().repair.replicas, cluster.status().repair.left) == (3, 3 * GIB)
    member = cluster.begin_move()
    cluster.behind[1, member] = {"match_index": 0, "left_bytes": 4096}  # it has not answered yet
    cluster.run(1)
    assert cluster.status().repair.left == 3 * GIB
    cluster.needs_copy(1, member, left_bytes=GIB)
    cluster.run(1)
    cluster.run(32, lambda: cluster.copy(1, member, 16 * MIB))
    assert str(cluster.status().repair) == "3 replicas, 2.5 GiB left, 16 MiB/s, about 2 min"


def test_one_full_disk_refuses_new_data_only_while_another_member_is_away(cluster):
    cluster.full.add(2)
    assert cluster.run(5) == {"degraded"}
    cluster.running.remove(3)
    cluster.run(5)
    assert (cluster.status().state, cluster.status().copysets.full) == ("full", 3)
    cluster.running.remove(2)
    cluster.full.clear()
    cluster.run(5)
    assert cluster.status().copysets.full == 0, "a lost majority is no lack of space"
    assert not any(one.blocked for one in cluster.listed())


def test_member_that_never_answered_is_late(cluster):
    cluster.behind[1, 3] = {"heard_ms_ago": None}
    assert cluster.run(1) == {"degraded"}


def test_replica_far_behind_stays_late_under_a_new_mds_and_a_new_leader(cluster):
    cluster.last = 100_000
    cluster.behind[1, 3] = {"match_index": 100}
    cluster.restart_mds()
    assert cluster.run(1) == {"degraded"}
    cluster.term += 1
    cluster.behind[1, 3] = {"match_index": 0}
    assert cluster.run(1) == {"degraded"}


def test_io_continues_while_a_majority_advances(cluster):
    cluster.last = 100_000
    cluster.behind[1, 2] = {"match_index": 99}
    fields = cluster.behind[1, 3] = {"match_index": 100}
    cluster.running.remove(2)
    cluster.run(15, lambda: fields.update(match_index=fields["match_index"] + 1))
    assert cluster.status().state == "degraded"
    assert not any(one.blocked for one in cluster.listed())


def test_stall_names_the_unreachable_replica_and_promises_no_end(cluster):
    cluster.needs_copy(1, left_bytes=GIB)
    cluster.behind[2, 3] = {"match_index": 99, "left_bytes": 4096}
    cluster.run(3, lambda: cluster.copy(1))
    assert cluster.status().repair.seconds_left
    cluster.needs_copy(3, left_bytes=GIB, heard_ms_ago=20_000)
    cluster.run(11, lambda: cluster.copy(1))
    repair = cluster.status().repair
    [stall] = repair.stalls
    assert (stall.replicas, stall.copyset, stall.unheard) == (2, "1-3", True)
    assert repair.seconds_left is None


def test_time_spent_on_a_copy_is_no_stall_of_the_log_after_it(cluster):
    cluster.needs_copy(1, left_bytes=MIB)
    cluster.run(20)
    cluster.behind[1, 3] = {"match_index": 0, "left_bytes": 4096}
    cluster.run(1)
    assert not cluster.status().repair.stalls


@pytest.mark.parametrize(
    "then",
    [
        pytest.param({}, id="caught up"),
        pytest.param({"match_index": 90, "left_bytes": 4096}, id="log"),
        pytest.param(
            {"match_index": 0, "copying": True, "sent_bytes": 10 * MIB, "left_bytes": GIB},
            id="next round",
        ),
    ],
)
def test_end_of_a_round_keeps_the_rate(cluster, then):
    cluster.needs_copy(1, left_bytes=50 * MIB)
    cluster.needs_copy(2, left_bytes=GIB)
    cluster.run(4, lambda: cluster.copy(1))
    cluster.behind[1, 3] = then
    cluster.run(1)
    repair = cluster.status().repair
    assert (repair.rate, repair.outpaced) == (10 * MIB, ())


def test_list_of_chunks_gives_no_estimate_of_the_time(cluster):
    cluster.needs_copy(1, left_bytes=100 * MIB)
    cluster.run(3)
    cluster.copy(1, sent=2000)
    cluster.run(1)
    assert cluster.status().repair.seconds_left is None
    cluster.run(1, lambda: cluster.copy(1))
    assert cluster.status().repair.seconds_left < 60


def test_first_figures_of_a_leader_are_no_progress(cluster):
    cluster.last = 100_000
    cluster.needs_copy(1, left_bytes=GIB)
    cluster.behind[2, 3] = {"match_index": 0, "left_bytes": GIB, "heard_ms_ago": None}
    cluster.run(1)
    cluster.behind[2, 3] = {"match_index": 50_000, "left_bytes": GIB // 2}
    cluster.run(1)
    cluster.term += 1
    cluster.needs_copy(1, left_bytes=GIB // 2, sent_bytes=MIB)
    cluster.run(1)
    assert cluster.status().repair.rate == 0


def test_later_repair_of_a_disk_is_measured_anew(cluster):
    cluster.needs_copy(1, left_bytes=GIB)
    cluster.run(3, lambda: cluster.copy(1))
    cluster.behind.clear()
    cluster.run(1)
    cluster.now_ms += 600_000
    cluster.needs_copy(1, left_bytes=GIB)
    cluster.run(1)
    assert cluster.status().repair.rate is None
    cluster.run(3, lambda: cluster.copy(1, sent=MIB))
    assert cluster.status().repair.rate == MIB


def test_replicas_of_a_silent_disk_count_once_it_is_being_replaced(cluster):
    cluster.retire(2)  # it still runs
    cluster.running.remove(3)
    cluster.run(5)
    cluster.behind[1, 2] = {"match_index": 99}
    cluster.run(1)
    assert cluster.status().repair is None
    cluster.begin_move()
    assert cluster.status().repair.replicas == 1
    cluster.retire(3)
    assert cluster.status().repair.replicas == 3


def test_copyset_without_a_leader_is_not_being_repaired(cluster):
    cluster.needs_copy(1, left_bytes=GIB)
    cluster.retire(1)
    cluster.run(1)
    cluster.running.remove(1)
    cluster.run(5)
    assert cluster.status().repair is None
