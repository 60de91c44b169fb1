# SPDX-License-Identifier: BSD-3-Clause
"""A store that does not answer: BUSY is true, and a gateway that lost its store says so."""

import time

import pytest
from support import isolation, scsi
from support.iscsi import Lun, Target
from support.iscsi_targets import Targets
from support.libiscsi import ABORT_TASK, TASK_DOES_NOT_EXIST, Answer, Session
from support.process import free_port
from support.stack import SHORT_LEASE_S, hanging
from support.waiting import wait_until

from gateway.proto import iscsi_pb2

OLD, NEW = b"o" * 4096, b"n" * 4096
OTHER = "iqn.2026-11.net.copygate:other"
UNAVAILABLE_STATE = 3
UNAVAILABLE = 0x040C
PLACES = 16
NEVER = "3600"
"""A command timeout that outlasts every wait of a test."""


def _target(targets: Targets, **options: str) -> Target:
    """With a volume whose space is allocated: what is written is sent to the chunkserver."""
    targets.volume(size="64M")
    target = targets.target([Lun("disk", options={"timeout": "1", **options})])
    with target.session() as session:
        first = scsi.write16(8 * PLACES, 8)
        # BUSY: allocating takes longer than a second on a busy machine.
        wait_until(lambda: session.execute(first, OLD).status != scsi.BUSY, "the first write")
    return target


def _good(session: Session, cdb: bytes, data: bytes = b"", in_length: int = 0) -> bytes:
    """Session.good(), for a store that may need longer than the timeout of one second."""
    answer = session.repeat_while_busy(cdb, data, in_length=in_length)
    assert answer.status == scsi.GOOD, answer
    return answer.data


def _read(session: Session, place: int) -> bytes:
    return _good(session, scsi.read16(8 * place, 8), in_length=4096)


def test_what_ended_with_busy_changes_nothing_that_was_read(targets: Targets) -> None:
    """The writes are in the chunkserver's socket when it hangs, and are done when it goes on."""
    target = _target(targets)
    with target.session() as session:
        with hanging(targets.storage):
            sent = [session.submit(scsi.write16(8 * n, 8), NEW) for n in range(PLACES)]
            session.wait(sent)
        assert {c.answer.status for c in sent if c.answer} == {scsi.BUSY}
        seen = [_read(session, n) for n in range(PLACES)]
        _good(session, scsi.write16(0, 8), OLD)
        time.sleep(1)  # what is late would come now
        assert [_read(session, n) for n in range(1, PLACES)] == seen[1:]
        assert _read(session, 0) == OLD


def test_compare_and_write_that_ended_with_busy_can_be_repeated(targets: Targets) -> None:
    """By its initiator, once: anybody else, and a second one of its own, compares with the data."""
    target = _target(targets)
    with target.session() as session, target.session(initiator=OTHER, isid=2) as other:
        with hanging(targets.storage):
            swap = scsi.compare_and_write(0, 8)
            busy = session.execute(swap, bytes(4096) + NEW)
        assert busy.status == scsi.BUSY
        assert other.repeat_while_busy(swap, bytes(4096) + NEW).key == scsi.MISCOMPARE
        _good(session, swap, bytes(4096) + NEW)
        assert session.repeat_while_busy(swap, bytes(4096) + NEW).key == scsi.MISCOMPARE
        assert _read(session, 0) == NEW


def test_registration_that_timed_out_can_be_repeated(targets: Targets) -> None:
    """The metadata server gets it, and hangs before it answers."""
    targets.volume(size="64M")
    target = targets.target([Lun("disk", options={"timeout": "1"})])
    register = scsi.persistent_out(scsi.REGISTER)
    with target.session() as session, targets.stack.new_session() as admin:

        def answered(key: int = 0xA) -> Answer | None:
            answer = session.execute(register, scsi.reserve_parameters(0, key))
            return None if answer.key == scsi.UNIT_ATTENTION else answer

        def is_login_stored():
            _, stored = admin.run(lambda mds: mds.shared_state("/disk"))
            return iscsi_pb2.LunState.FromString(stored).hosts.hosts

        # The gateway stores the login in the background, and a registration that waits behind
        # that is never sent. The first one here is answered when the gateway knows the result.
        _read(session, 0)
        wait_until(is_login_stored)
        assert wait_until(lambda: answered(0)).status == scsi.GOOD
        with hanging(targets.stack.mds):
            assert answered() is None
        wait_until(lambda: _keys(session) == [0xA], "the registration")
        assert wait_until(answered).status == scsi.GOOD
        assert _keys(session) == [0xA]
        # A new command is no repetition.
        assert wait_until(answered).status == scsi.RESERVATION_CONFLICT


def _keys(session: Session) -> list[int]:
    answer = session.repeat_while_busy(scsi.persistent_in(scsi.READ_KEYS), in_length=8192)
    return scsi.keys_of(answer.data)[1] if answer.status == scsi.GOOD else []


def test_abort_is_answered_though_the_store_is_silent(targets: Targets) -> None:
    """Long before the deadline of the command; reads and writes."""
    target = _target(targets, timeout=NEVER)
    with target.session() as session, hanging(targets.storage):
        write = session.submit(scsi.write16(0, 8), NEW)
        read = session.submit(scsi.read16(64, 8), in_length=4096)
        session.pump(0.1)
        for command in (write, read):
            assert session.manage(ABORT_TASK, command) in (0, TASK_DOES_NOT_EXIST)


def test_metadata_server_may_be_away_for_longer_than_a_lease(targets: Targets) -> None:
    """What is allocated is read and written on. IO would use three quarters of a lease."""
    targets.stack.restart_mds(lease_s=SHORT_LEASE_S)
    target = _target(targets, timeout=NEVER)
    with target.session() as session:
        targets.stack.mds.kill()
        end = time.monotonic() + SHORT_LEASE_S
        while time.monotonic() < end:
            session.good(scsi.write16(0, 8), NEW)
            assert _read(session, 0) == NEW
            time.sleep(0.2)
        targets.stack.mds.start()
        session.good(scsi.write16(0, 8), OLD)


def test_gateway_that_lost_its_store_is_no_path(targets: Targets) -> None:
    """Within seconds, to whoever asks for a path; and a path again when the store is back."""
    target = _target(targets, timeout=NEVER)

    def path(session: Session) -> tuple[int, int] | None:
        answer = session.execute(scsi.report_target_port_groups(), in_length=4096)
        if answer.key == scsi.UNIT_ATTENTION:  # announces the change of state
            return None
        (group,) = scsi.port_groups_of(answer.data)
        return session.execute(scsi.test_unit_ready()).code, group.state

    with target.session() as session:
        assert path(session) == (0, scsi.ACTIVE_OPTIMIZED)
        with hanging(targets.storage):
            write = session.submit(scsi.write16(0, 8), NEW)
            lost = (UNAVAILABLE, UNAVAILABLE_STATE)
            wait_until(lambda: path(session) == lost, "the gateway to say so", interval=0.2)
            # It is the only one: the write waits.
            assert write.answer is None
        session.wait([write])
        assert write.answer is not None
        assert write.answer.status == scsi.GOOD
        wait_until(lambda: path(session) == (0, scsi.ACTIVE_OPTIMIZED), "the path", interval=0.1)


def test_silence_is_noticed_although_the_only_read_times_out_early(targets: Targets) -> None:
    with _target(targets).session() as session:

        def code() -> int:
            return session.execute(scsi.test_unit_ready()).code

        _good(session, scsi.write16(0, 8), NEW)  # still in the log, so it is not read locally
        with hanging(targets.storage):
            assert session.execute(scsi.read16(0, 8), in_length=4096).status == scsi.BUSY
            wait_until(lambda: code() == UNAVAILABLE, "the fault", interval=0.2)
        wait_until(lambda: code() == 0, "the end of the fault", interval=0.1)


def test_unit_that_cannot_be_opened_does_not_hold_up_the_others(targets: Targets) -> None:
    """The metadata server hangs while a second volume is exported; the first one goes on."""
    target = _target(targets, timeout=NEVER)
    targets.volume("second", "64M")
    with target.session() as session:
        with hanging(targets.stack.mds):
            assert target.try_lun(Lun("second", 2)) == ""
            session.clear_attentions()
            session.good(scsi.write16(0, 8), NEW)
            assert session.execute(scsi.test_unit_ready(), lun=2).key == scsi.NOT_READY
        wait_until(lambda: session.execute(scsi.test_unit_ready(), lun=2).status == scsi.GOOD)
        session.clear_attentions()
        session.good(scsi.write16(0, 8), NEW, lun=2)


def test_commands_leave_a_gateway_that_lost_its_store_for_another(targets: Targets) -> None:
    """It is cut off with a write under way, and comes back when the other one has the volume."""
    reason = isolation.missing()
    if reason:
        pytest.skip(reason)
    targets.volume(size="64M")
    stack, port = targets.stack, free_port()
    host = isolation.Host([stack.mds_port, stack.chunkserver_port], port)
    try:
        first = targets.gateway("a", 1, timeout=NEVER, ports=[port], wrapper=host.wrapper)
        second = targets.gateway("b", 2, standby=True)
        with first.session() as lost, second.session() as other:
            lost.good(scsi.write16(0, 8), OLD)
            wait_until(lambda: _groups(lost) == {1: scsi.ACTIVE_OPTIMIZED, 2: scsi.STANDBY}, "b")
            host.cut()
            late = lost.submit(scsi.write16(0, 8), OLD)
            lost.wait([late])
            assert late.answer is not None
            assert late.answer.code == UNAVAILABLE
            take = scsi.set_groups_list([(scsi.ACTIVE_OPTIMIZED, 2)])
            other.good(scsi.set_target_port_groups(len(take)), take)
            other.good(scsi.write16(0, 8), NEW)
            host.rejoin()
            wait_until(
                lambda: _groups(lost).get(1) == scsi.STANDBY, "the first to stand by", interval=0.2
            )
            assert _read(other, 0) == NEW
    finally:
        targets.close()
        host.close()


def _groups(session: Session) -> dict[int, int]:
    """Empty when there was a unit attention instead."""
    answer = session.execute(scsi.report_target_port_groups(), in_length=4096)
    groups = scsi.port_groups_of(answer.data) if answer.status == scsi.GOOD else []
    return {group.group: group.state for group in groups}
