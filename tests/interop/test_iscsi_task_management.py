# SPDX-License-Identifier: BSD-3-Clause
"""Task attributes and task management while commands wait for a cluster that does not respond."""

import itertools

import pytest
from support import raw_iscsi as raw
from support import scsi
from support.raw_iscsi import RawSession
from support.stack import hanging
from support.waiting import wait_until

pytestmark = pytest.mark.shared_stack

NEVER = "3600"
OLD, NEW = b"o" * 4096, b"n" * 4096
TAKE_OVER = scsi.set_groups_list([(scsi.ACTIVE_OPTIMIZED, 2)])
REGISTER = (scsi.persistent_out(scsi.REGISTER_AND_IGNORE), scsi.reserve_parameters(0, 0xA), 0)
ATTRIBUTES = (raw.UNTAGGED, raw.SIMPLE, raw.ORDERED, raw.HEAD_OF_QUEUE, raw.ACA)
SUPPORTED = (raw.ABORT_TASK, raw.ABORT_TASK_SET, raw.LUN_RESET)
UNSUPPORTED = (raw.CLEAR_ACA, raw.CLEAR_TASK_SET, raw.TARGET_WARM_RESET, raw.TARGET_COLD_RESET)

# The command, the daemon that it waits for, and whether it goes to a standby gateway.
PENDING = {
    "write": ((scsi.write16(0, 8), NEW, 0), "chunkserver", False),
    "compare-and-write": ((scsi.compare_and_write(0, 8), OLD + NEW, 0), "chunkserver", False),
    "block-status": ((scsi.get_lba_status(0), b"", 4096), "chunkserver", False),
    "first-write": ((scsi.write16(3 << 21, 8), NEW, 0), "mds", False),
    "register": (REGISTER, "mds", False),
    "reserve-6": ((scsi.reserve6(), b"", 0), "mds", False),
    "takeover": ((scsi.set_target_port_groups(len(TAKE_OVER)), TAKE_OVER, 0), "mds", True),
}


def _connect(target, isid=1, **options):
    session = RawSession(target.portal(), target.name, isid=isid, **options)
    session.run(scsi.test_unit_ready())
    return session


def _active(targets):
    targets.volume(size="4G")
    target = targets.gateway("a", 1, timeout=NEVER)
    with _connect(target) as session:
        assert session.run(scsi.write16(0, 8), OLD).status == scsi.GOOD
    return target


def _received(session):
    """Returns once the target has received all earlier commands."""
    session.execute(scsi.inquiry(), in_length=255, attribute=raw.HEAD_OF_QUEUE)


def _stall(session, command, attribute=raw.SIMPLE):
    """Returns the command's task once it is pending in the target."""
    cdb, data, length = command

    def pending():
        task = session.submit(cdb, data, in_length=length, attribute=attribute)
        _received(session)
        return task if task.answer is None else None  # else a unit attention, for example

    return wait_until(pending, "a pending command")


def _status(session, task):
    assert session.wait([task]), "no response"
    return task.answer.status


@pytest.mark.parametrize("kind", PENDING)
def test_every_function_is_answered_for_every_attribute(targets, kind):
    command, daemon, standby = PENDING[kind]
    target = _active(targets)
    if standby:
        target = targets.gateway("b", 2, standby=True, timeout=NEVER)
    with _connect(target) as session, _connect(target, 2) as bystander:
        with hanging(getattr(targets.stack, daemon)):
            for attribute, requested in itertools.product(ATTRIBUTES, SUPPORTED + UNSUPPORTED):
                function = requested
                slow = _stall(session, command, attribute)
                behind = [
                    session.submit(scsi.inquiry(), in_length=255, attribute=one)
                    for one in (raw.SIMPLE, raw.ORDERED, raw.SIMPLE)
                ]
                response = _status(session, session.manage(function, slow))
                if function in UNSUPPORTED:
                    assert response == raw.FUNCTION_NOT_SUPPORTED
                    function = raw.ABORT_TASK_SET if standby else raw.LUN_RESET
                    response = _status(session, session.manage(function))
                # A standby gateway needs the metadata server to pass a reset on.
                rejected = standby and function == raw.LUN_RESET
                assert response == (raw.FUNCTION_REJECTED if rejected else raw.FUNCTION_COMPLETE)
                assert slow.answer is not None, "the response must precede that of the request"
                assert slow.answer.status == scsi.TASK_ABORTED
                expected = scsi.GOOD if function == raw.ABORT_TASK else scsi.TASK_ABORTED
                assert _status(session, behind[-1]) == expected
        assert bystander.run(scsi.inquiry(), in_length=255).status == scsi.GOOD
    target.stop()  # fails if a command was left behind


def test_concurrent_requests_for_one_command_are_all_answered(targets):
    target = _active(targets)
    with (
        _connect(target) as one,
        _connect(target, 2) as two,
        hanging(targets.storage),
    ):
        for _ in range(20):
            slow = _stall(one, PENDING["write"][0])
            requests = [one.manage(function, slow) for function in SUPPORTED]
            other = two.manage(raw.LUN_RESET)
            assert one.wait([slow, *requests]) and two.wait([other])


def test_reset_is_answered_while_another_initiator_does_not_read(targets):
    target = _active(targets)
    with _connect(target) as stuck, _connect(target, 2) as session:
        reads = [stuck.submit(scsi.read16(0, 65536), in_length=32 << 20) for _ in range(2)]
        stuck.pump(5)
        assert _status(session, session.manage(raw.LUN_RESET)) == raw.FUNCTION_COMPLETE
        assert stuck.wait(reads), "the reset waited until the connection timed out"


def test_ordered_command_waits_for_earlier_commands_and_holds_later_ones(targets):
    target = _active(targets)
    with _connect(target) as session:
        with hanging(targets.storage):
            write = _stall(session, PENDING["write"][0])
            assert session.execute(scsi.inquiry(), in_length=255).status == scsi.GOOD
            ordered = session.submit(scsi.read16(0, 8), in_length=4096, attribute=raw.ORDERED)
            later = session.submit(scsi.inquiry(), in_length=255)
            _received(session)
            assert (ordered.answer, later.answer) == (None, None)
        assert session.wait([write, ordered, later])
        assert session.answers[-3:] == [write, ordered, later]
        assert ordered.answer.data == NEW


def test_io_behind_a_takeover_runs_after_it(targets):
    _active(targets)
    with _connect(targets.gateway("b", 2, standby=True)) as session:
        with hanging(targets.stack.mds):
            takeover = _stall(session, PENDING["takeover"][0], raw.HEAD_OF_QUEUE)
            read = session.submit(scsi.read16(0, 8), in_length=4096)
            _received(session)
        assert _status(session, takeover) == _status(session, read) == scsi.GOOD
        assert read.answer.data == OLD


def test_deferred_commands_of_a_closed_session_are_released(targets):
    target = _active(targets)
    with _connect(target, 2) as other:
        with hanging(targets.storage), _connect(target) as session:
            _stall(session, PENDING["write"][0], raw.HEAD_OF_QUEUE)
            for attribute in ATTRIBUTES:
                session.submit(*REGISTER[:2], attribute=attribute)
                session.submit(scsi.read16(0, 8), in_length=4096, attribute=attribute)
            _received(session)
        assert other.run(scsi.read16(0, 8), in_length=4096).data == NEW
    target.stop()


def test_controller_survives_resets_of_ordered_commands(targets):
    target = _active(targets)
    with _connect(target) as session:
        # Unread data keeps the responses queued, and tgtd counts their commands as running.
        tasks = [session.submit(scsi.read16(0, 65536), in_length=32 << 20)]
        session.pump(5)
        session.lun = 0
        for attribute in ATTRIBUTES:
            tasks.append(session.submit(scsi.report_luns(), in_length=4096, attribute=attribute))
        tasks.append(session.manage(raw.LUN_RESET))
        assert session.wait(tasks)
        assert session.run(scsi.report_luns(), in_length=4096).status == scsi.GOOD
