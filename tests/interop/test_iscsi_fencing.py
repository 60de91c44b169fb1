# SPDX-License-Identifier: BSD-3-Clause
"""After a fence has completed, no earlier write of the fenced initiator changes the volume."""

import contextlib

import copygate
import pytest
from support import raw_iscsi as raw
from support import scsi
from support.iscsi_targets import Targets
from support.process import says
from support.raw_iscsi import RawSession
from support.stack import hanging
from support.waiting import wait_until

from gateway.proto import nameserver2_pb2 as ns

NEVER = "3600"
KEY_A, KEY_B = 0xA, 0xB
OLD, NEW = b"o" * 4096, b"n" * 4096
KIND = scsi.WRITE_EXCLUSIVE_RO
FILLER_LBA = 4096
UNALLOCATED_LBA = 3 << 21


def _connect(target, node, **options):
    name = f"iqn.2026-11.test:{node}"
    session = RawSession(target.portal(), target.name, initiator=name, **options)
    session.run(scsi.test_unit_ready())
    return session


def _good(session, cdb, data=b"", in_length=0):
    def attempt():
        answer = session.run(cdb, data, in_length=in_length)
        return None if answer.status == scsi.BUSY or answer.key == scsi.NOT_READY else answer

    answer = wait_until(attempt, f"command {cdb.hex()}")
    assert answer.status == scsi.GOOD, answer
    return answer.data


def _reserve_out(action, key, action_key=0):
    return scsi.persistent_out(action, KIND), scsi.reserve_parameters(key, action_key)


def _received(session):
    """Returns once the target has received all earlier commands."""
    session.execute(scsi.inquiry(), in_length=255, attribute=raw.HEAD_OF_QUEUE)


def _take_over(session, group):
    data = scsi.set_groups_list([(scsi.ACTIVE_OPTIMIZED, group)])
    _good(session, scsi.set_target_port_groups(len(data)), data)


def _reset(session):
    def complete():
        request = session.manage(raw.LUN_RESET)
        return session.wait([request]) and request.answer.status == raw.FUNCTION_COMPLETE

    wait_until(complete, "a reset")  # a standby gateway rejects it if the machine is too slow


FENCES = {
    "preempt": lambda b: _good(b, *_reserve_out(scsi.PREEMPT, KEY_B, KEY_A)),
    "preempt-and-abort": lambda b: _good(b, *_reserve_out(scsi.PREEMPT_AND_ABORT, KEY_B, KEY_A)),
    "reset": _reset,
}
STATUS = {
    "preempt": scsi.RESERVATION_CONFLICT,
    "preempt-and-abort": scsi.TASK_ABORTED,
    "reset": scsi.TASK_ABORTED,
}


def _changes(lba):
    """One command of each kind that changes data, each for its own block of OLD."""
    ranges = scsi.unmap_list([(lba + 8, 8), (lba + 16, 8)])
    return [
        (scsi.write16(lba, 8), NEW),
        (scsi.unmap(len(ranges)), ranges),
        (scsi.write_same16(lba + 24, 8), NEW[:512]),
        (scsi.write_same16(lba + 32, 8), bytes(512)),
        (scsi.compare_and_write(lba + 40, 8), OLD + NEW),
        (scsi.orwrite16(lba + 48, 8), b"\x80" * 4096),
        (scsi.write_verify16(lba + 56, 8), NEW),
    ]


class Cluster:
    """Node a holds the reservation and node b is registered. The first 8 blocks hold OLD."""

    def __init__(self, targets, resources, timeout, limited):
        stack = targets.stack
        self.targets, self.stack, self.resources = targets, stack, resources
        targets.volume(size="4G")
        self.api = resources.enter_context(
            copygate.connect(stack.mds_address, mds_grpc=f"127.0.0.1:{stack.grpc_port}")
        )
        if limited:
            self.api.limits.set("disk", write_bandwidth="64K")
        self.target = targets.gateway("a", 1, timeout=timeout)
        self.a = self.join(self.target, "a", KEY_A)
        self.b = self.join(self.target, "b", KEY_B)
        _good(self.a, *_reserve_out(scsi.RESERVE, KEY_A))
        _good(self.a, scsi.write16(0, 64), OLD * 8)

    def join(self, target, node, key):
        session = self.resources.enter_context(_connect(target, node))
        _good(session, *_reserve_out(scsi.REGISTER_AND_IGNORE, 0, key))
        return session

    def standby(self):
        self.second = self.targets.gateway("b", 2, standby=True, timeout=NEVER)
        return self.join(self.second, "b", KEY_B)

    def block_writes(self):
        """Incurs two minutes of debt, for which every further write waits."""
        _good(self.a, scsi.write16(FILLER_LBA, 16384), OLD * 2048)

    def submit_changes(self, **options):
        tasks = [self.a.submit(cdb, data, **options) for cdb, data in _changes(0)]
        _received(self.a)
        return tasks

    def remove_limit(self):
        """Returns when every write that waited has run."""
        self.api.limits.set("disk", clear=True)
        _good(self.b, scsi.write16(FILLER_LBA, 8), OLD)

    def assert_unchanged(self):
        """A read waits for every answered command that can still change its blocks."""
        assert _good(self.b, scsi.read16(0, 64), in_length=32768) == OLD * 8


@pytest.fixture
def make(targets: Targets):
    with contextlib.ExitStack() as resources:
        yield lambda timeout=NEVER, limited=False: Cluster(targets, resources, timeout, limited)


def _statuses(session, tasks):
    assert session.wait(tasks), "no response"
    return {task.answer.status for task in tasks}


@pytest.mark.parametrize("fence", FENCES)
def test_changes_that_wait_for_a_limit_are_dropped(make, fence):
    cluster = make(limited=True)
    cluster.block_writes()
    tasks = cluster.submit_changes()
    FENCES[fence](cluster.b)
    assert _statuses(cluster.a, tasks) == {STATUS[fence]}
    cluster.assert_unchanged()


def test_changes_behind_an_ordered_command_are_aborted(make):
    cluster = make(limited=True)
    cluster.block_writes()
    tasks = cluster.submit_changes(attribute=raw.ORDERED)
    cdb, data = _reserve_out(scsi.PREEMPT_AND_ABORT, KEY_B, KEY_A)
    assert cluster.b.execute(cdb, data, attribute=raw.HEAD_OF_QUEUE).status == scsi.GOOD
    assert _statuses(cluster.a, tasks) == {scsi.TASK_ABORTED}
    cluster.assert_unchanged()


def test_preemption_neither_waits_for_nor_drops_writes_of_the_survivor(make):
    cluster = make(limited=True)
    cluster.block_writes()
    cluster.submit_changes()
    own = cluster.b.submit(scsi.write16(128, 8), NEW)
    FENCES["preempt-and-abort"](cluster.b)
    assert own.answer is None
    cluster.remove_limit()
    cluster.assert_unchanged()
    assert _statuses(cluster.b, [own]) == {scsi.GOOD}
    assert _good(cluster.b, scsi.read16(128, 8), in_length=4096) == NEW


@pytest.mark.parametrize("fence", FENCES)
def test_fence_through_the_standby_gateway_drops_waiting_changes(make, fence):
    cluster = make(limited=True)
    standby = cluster.standby()
    cluster.block_writes()
    tasks = cluster.submit_changes()
    FENCES[fence](standby)
    assert _statuses(cluster.a, tasks) == {STATUS[fence]}
    cluster.assert_unchanged()


def test_reset_through_the_standby_gateway_ends_a_reserve(make):
    cluster = make()
    standby = cluster.standby()
    _good(cluster.a, *_reserve_out(scsi.CLEAR, KEY_A))
    _good(cluster.a, scsi.reserve6())
    assert cluster.b.run(scsi.write16(0, 8), NEW).status == scsi.RESERVATION_CONFLICT
    _reset(standby)
    assert cluster.a.execute(scsi.test_unit_ready()).code == 0x2900
    _good(cluster.b, scsi.reserve6())


def test_reset_is_rejected_if_the_active_gateway_cannot_be_told(make):
    cluster = make()
    standby = cluster.standby()
    with hanging(cluster.stack.mds):
        requests = [standby.manage(raw.LUN_RESET) for _ in range(3)]
        assert _statuses(standby, requests) == {raw.FUNCTION_REJECTED}
        standby.manage(raw.LUN_RESET)
        standby.close()
    _good(cluster.b, scsi.write16(0, 8), NEW)
    wait_until(lambda: "test:b" not in cluster.second.sessions(), "tgtd to release the session")


@pytest.mark.parametrize("fence", ["preempt-and-abort", "reset"])
def test_writes_whose_data_arrives_after_the_fence_are_aborted(make, fence):
    cluster = make()
    _good(cluster.a, *_reserve_out(scsi.RELEASE, KEY_A))
    # The session does not read, so it does not answer the target's requests for the data.
    tasks = [cluster.a.submit(scsi.write16(0, 2048), NEW * 256) for _ in range(4)]
    cluster.a.submit(scsi.write16(FILLER_LBA, 8), NEW)
    wait_until(lambda: _good(cluster.b, scsi.read16(FILLER_LBA, 8), in_length=4096) == NEW, "IO")
    FENCES[fence](cluster.b)
    assert scsi.GOOD not in _statuses(cluster.a, tasks)
    cluster.assert_unchanged()


def test_waiting_changes_do_not_survive_a_takeover_and_a_takeover_back(make):
    cluster = make(limited=True)
    standby = cluster.standby()
    cluster.block_writes()
    tasks = cluster.submit_changes()
    _take_over(standby, 2)
    assert _statuses(cluster.a, tasks) == {scsi.CHECK_CONDITION}
    _take_over(cluster.b, 1)
    cluster.assert_unchanged()


def test_waiting_changes_of_a_closed_session_are_dropped(make):
    cluster = make(limited=True)
    cluster.block_writes()
    cluster.submit_changes()
    cluster.a.close()
    wait_until(lambda: "test:a" not in cluster.target.sessions(), "tgtd to release the session")
    cluster.assert_unchanged()


@pytest.mark.parametrize("timeout", [NEVER, "1"], ids=["running", "timed-out"])
def test_reset_drops_a_write_that_waits_for_an_allocation(make, timeout):
    cluster = make(timeout)
    with hanging(cluster.stack.mds):
        task = cluster.a.submit(scsi.write16(UNALLOCATED_LBA, 8), NEW)
        _received(cluster.a)
        if timeout != NEVER:
            assert _statuses(cluster.a, [task]) == {scsi.BUSY}
        _reset(cluster.b)
    _good(cluster.b, scsi.write16(UNALLOCATED_LBA + 8, 8), OLD)
    assert _good(cluster.b, scsi.read16(UNALLOCATED_LBA, 8), in_length=4096) == bytes(4096)


@pytest.mark.parametrize("timeout", [NEVER, "1"], ids=["running", "timed-out"])
def test_preemption_waits_for_a_sent_write_and_drops_those_behind_it(make, timeout):
    """The compare-and-write crosses a chunk boundary, so it waits for the first write's range."""
    cluster = make(timeout)
    a, b = cluster.a, cluster.b
    lba = (16 << 20) // 512 - 8
    _good(a, scsi.write16(lba, 16), OLD * 2)
    with hanging(cluster.targets.storage):
        sent = a.submit(scsi.write16(lba, 8), NEW)
        behind = a.submit(scsi.compare_and_write(lba, 16), NEW + OLD + b"c" * 8192)
        _received(a)
        if timeout != NEVER:
            assert _statuses(a, [sent, behind]) == {scsi.BUSY}
        fence = b.submit(*_reserve_out(scsi.PREEMPT_AND_ABORT, KEY_B, KEY_A))
        assert not b.wait([fence], 2) or fence.answer.status == scsi.BUSY
    if _statuses(b, [fence]) != {scsi.GOOD}:
        FENCES["preempt-and-abort"](b)
    assert a.wait([sent, behind])
    assert _good(b, scsi.read16(lba, 16), in_length=8192) == NEW + OLD


def _stop(cluster):
    cluster.target.stop()


def _fail_to_take_over(cluster):
    """As a gateway's takeover that fails after its probe: the epoch is raised, not confirmed."""
    ours = {"fileName": "/disk", "sessionID": "0" * 32}
    with cluster.stack.new_session() as session:
        session.call(ns.OpenFileRequest(process=ns.ClientProcess(gateway="third"), **ours))
        session.call(ns.IncreaseFileEpochRequest(**ours))
    wait_until(lambda: says(cluster.target.log, "LUN 1 is standby"), "the end of the writer")


@pytest.mark.parametrize("end", [_stop, _fail_to_take_over], ids=["stopped", "fenced"])
def test_preemption_needs_a_takeover_after_a_gateway_has_closed_with_a_sent_write(make, end):
    cluster = make("1")
    standby = cluster.standby()
    with hanging(cluster.targets.storage):
        assert cluster.a.run(scsi.write16(0, 8), NEW).status == scsi.BUSY
        end(cluster)
        start = cluster.second.log.stat().st_size
        fence = standby.submit(*_reserve_out(scsi.PREEMPT_AND_ABORT, KEY_B, KEY_A))

        def takes_over():
            return b"LUN 1 is opening" in cluster.second.log.read_bytes()[start:]

        wait_until(lambda: standby.wait([fence], 0.1) or takes_over(), "a takeover")
        assert fence.answer is None
    if _statuses(standby, [fence]) != {scsi.GOOD}:
        FENCES["preempt-and-abort"](standby)
