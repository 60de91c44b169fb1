# SPDX-License-Identifier: BSD-3-Clause
"""EXTENDED COPY: its data and holes, and how it obeys each of the two LUNs."""

import contextlib
import random
import struct
import time

import pytest
from support import raw_iscsi as raw
from support import scsi
from support.iscsi import Lun
from support.raw_iscsi import RawSession
from support.stack import hanging
from support.tools import run
from support.waiting import wait_until

pytestmark = pytest.mark.shared_stack

KIB, MIB = 1 << 10, 1 << 20
SOURCE, DESTINATION = 1, 2
BOTH = (SOURCE, DESTINATION)
NAMES = {SOURCE: "source", DESTINATION: "destination"}
NEW = b"n" * 4096
GOOD, CONFLICT = (scsi.GOOD, 0, 0), (scsi.RESERVATION_CONFLICT, 0, 0)
ABORTED = (scsi.TASK_ABORTED, 0, 0)
PROTECTED = (scsi.CHECK_CONDITION, scsi.DATA_PROTECT, 0x2700)
DEVICE_FAILURE = (scsi.CHECK_CONDITION, scsi.COPY_ABORTED, 0x0D01)
UNREACHABLE = (scsi.CHECK_CONDITION, scsi.COPY_ABORTED, 0x0D02)
STANDBY = (scsi.CHECK_CONDITION, scsi.NOT_READY, 0x040B)


def outcome(answer):
    return answer.status, answer.key, answer.code


class Host(RawSession):
    """A session that uses all LUNs of a target. Offsets and lengths are in bytes."""

    def __init__(self, target, isid=1):
        super().__init__(target.portal(), target.name, isid=isid)
        self.block, self.naa = {}, {}
        for lun in target.luns:
            self.block[lun.number] = int(lun.options.get("block", 512))
            page = self.good(lun.number, scsi.inquiry(0x83), in_length=255)
            self.naa[lun.number] = next(d.value for d in scsi.designators_of(page) if d.kind == 3)
            self.run(scsi.test_unit_ready())

    def to(self, lun):
        self.lun = lun
        return self

    def good(self, lun, cdb, data=b"", *, in_length=0):
        answer = self.to(lun).run(cdb, data, in_length=in_length)
        assert answer.status == scsi.GOOD, str(answer)
        return answer.data

    def blocks(self, lun, *amounts):
        return [amount // self.block[lun] for amount in amounts]

    def write(self, lun, offset, data):
        self.good(lun, scsi.write16(*self.blocks(lun, offset, len(data))), data)

    def read(self, lun, offset, length):
        return self.good(lun, scsi.read16(*self.blocks(lun, offset, length)), in_length=length)

    def mapped(self, lun, length):
        """The allocated ranges that start before `length`, as (start, end)."""
        found, at = [], 0
        while at < length:
            data = self.good(lun, scsi.get_lba_status(at // self.block[lun], 4104), in_length=4104)
            for lba, blocks, state in struct.iter_unpack(">QIB3x", data[8:]):
                start, at = lba * self.block[lun], (lba + blocks) * self.block[lun]
                if state == 0 and start < length:
                    found.append((start, at))
        return found

    def copy_command(self, *segments, luns=BOTH, list_id=None):
        data = scsi.copy_list([self.naa[lun] for lun in luns], segments, list_id)
        return scsi.extended_copy(len(data)), data

    def copy(self, *segments, via=DESTINATION, **options):
        return outcome(self.to(via).run(*self.copy_command(*segments, **options)))

    def status(self, lun, list_id):
        """The state, segments and bytes of COPY STATUS."""
        return struct.unpack(">4xBHxI", self.good(lun, scsi.copy_status(list_id), in_length=12))

    def pending(self, lun, *commands, in_length=0):
        """Returns the commands' tasks once the target has received them."""
        tasks = [self.to(lun).submit(*command, in_length=in_length) for command in commands]
        self.execute(scsi.inquiry(), in_length=255, attribute=raw.HEAD_OF_QUEUE)
        return tasks

    def outcomes(self, tasks):
        assert self.wait(tasks), "no response"
        return {outcome(task.answer) for task in tasks}

    def reserve(self, lun, action, key=0, other=0, kind=0):
        self.good(lun, scsi.persistent_out(action, kind), scsi.reserve_parameters(key, other))


@pytest.fixture
def login():
    with contextlib.ExitStack() as stack:
        yield lambda *arguments: stack.enter_context(Host(*arguments))


def units(source=None, destination=None, **common):
    options = {SOURCE: source or {}, DESTINATION: destination or {}}
    return [Lun(NAMES[lun], lun, options=common | options[lun]) for lun in BOTH]


@pytest.fixture
def volumes(targets):
    for name in NAMES.values():
        targets.volume(name, "256M")
    return targets


def test_copies_agree_with_a_model(volumes, login):
    """Several segments in all directions, with holes, also with byte offsets."""
    host, pick, span = login(volumes.target(units())), random.Random(1), 12 * MIB
    model = {lun: bytearray(span) for lun in BOTH}
    for lun in BOTH * 12:
        at, data = 512 * pick.randrange(20000), pick.randbytes(512 * pick.randrange(1, 1500))
        host.write(lun, at, data)
        model[lun][at : at + len(data)] = data
    for _ in range(12):
        # Each command reads one half of the span and writes the other.
        halves, segments = pick.sample((0, span // 2), 2), []
        for _ in range(pick.randint(1, 8)):
            length = pick.choice((0, 1, 5000, pick.randrange(5 * MIB)))
            start, to = (half + pick.randrange(span // 2 - length) for half in halves)
            sides = (0, 1)
            if pick.random() < 0.3:
                segments.append(scsi.copy_bytes(start, to, length))
            else:
                sides = (pick.randrange(2), pick.randrange(2))
                blocks = host.blocks(SOURCE, start, to, length)
                segments.append(scsi.copy_blocks(*blocks, units=sides))
                start, to, length = (512 * count for count in blocks)
            model[BOTH[sides[1]]][to : to + length] = model[BOTH[sides[0]]][start : start + length]
        assert host.copy(*segments, via=pick.choice(BOTH)) == GOOD
        assert all(host.read(lun, 0, span) == model[lun] for lun in BOTH)


@pytest.mark.parametrize("thin", ["yes", "no"])
def test_holes_replace_data_and_stay_holes_on_a_thin_destination(volumes, login, thin):
    host = login(volumes.target(units(destination={"thin": thin})))
    ranges = [(4 * KIB, 8 * KIB), (12 * KIB, 2 * MIB + 64 * KIB), (7 * MIB, 7 * MIB + 4 * KIB)]
    for start, end in ranges:
        host.write(SOURCE, start, b"s" * (end - start))
    host.write(DESTINATION, 0, b"d" * 8 * MIB)
    assert host.copy(scsi.copy_blocks(0, 0, 16384)) == GOOD
    assert host.read(DESTINATION, 0, 8 * MIB) == host.read(SOURCE, 0, 8 * MIB)
    assert host.mapped(DESTINATION, 8 * MIB) == (ranges if thin == "yes" else [(0, 8 * MIB)])


def test_only_the_first_512_small_holes_are_kept(volumes, login):
    host = login(volumes.target(units()))
    writes = [(scsi.write16(16 * n, 8), NEW) for n in range(600)]
    for first in range(0, 600, 100):
        assert host.outcomes(host.pending(SOURCE, *writes[first : first + 100])) == {GOOD}
    host.write(DESTINATION, 0, b"d" * 6 * MIB)
    assert host.copy(scsi.copy_blocks(0, 0, 12288)) == GOOD
    assert host.read(DESTINATION, 0, 6 * MIB) == host.read(SOURCE, 0, 6 * MIB)
    mapped = host.mapped(SOURCE, 6 * MIB)
    assert host.mapped(DESTINATION, 6 * MIB) == [*mapped[:512], (mapped[512][0], mapped[-1][1])]


def test_block_sizes_may_differ(volumes, login):
    host = login(volumes.target(units(destination={"block": "4096"})))
    data = random.Random(2).randbytes(64 * KIB)
    host.write(SOURCE, 512, data)
    assert host.copy(scsi.copy_blocks(1, 3, 16, dc=True)) == GOOD
    assert host.read(DESTINATION, 3 * 4096, 68 * KIB) == data + bytes(4096)
    assert host.copy(scsi.copy_blocks(3, 1001, 16, units=(1, 0))) == GOOD
    assert host.read(SOURCE, 1001 * 512, 64 * KIB) == data
    assert host.copy(scsi.copy_blocks(0, 0, 9)) == (scsi.CHECK_CONDITION, scsi.COPY_ABORTED, 0x260A)


def test_snapshot_and_clone_are_sources_and_a_hole_hides_a_clones_parent(volumes, login):
    target = volumes.target(units())
    host, data = login(target), random.Random(3).randbytes(MIB)
    host.write(SOURCE, MIB, data)
    volumes.stack.copygate("snapshot", "create", "source@then")
    volumes.stack.copygate("clone", "source@then", "clone")
    host.write(SOURCE, MIB, NEW)
    target.luns += [Lun("source@then", 3, options={"read-only": "yes"}), Lun("clone", 4)]
    for lun in target.luns[2:]:
        target.add_lun(lun)
    host = login(target, 2)
    for lun in (3, 4):
        host.write(DESTINATION, 0, b"d" * 3 * MIB)
        assert host.copy(scsi.copy_blocks(0, 0, 6144), luns=(lun, DESTINATION), via=lun) == GOOD
        assert host.read(DESTINATION, MIB, MIB) == data
        assert host.mapped(DESTINATION, 3 * MIB) == [(MIB, 2 * MIB)]
    assert host.copy(scsi.copy_blocks(0, 2049, 100), luns=(SOURCE, 4)) == GOOD
    assert host.read(4, MIB, MIB) == data[:512] + bytes(51200) + data[51712:]
    assert host.copy(scsi.copy_blocks(0, 0, 8), luns=(SOURCE, 3), via=SOURCE) == PROTECTED


def test_qemu_img_offloads_a_conversion(volumes, login):
    target = volumes.target(units())
    host, data = login(target), random.Random(4).randbytes(5 * MIB)
    host.write(SOURCE, MIB, data)
    words = ("--trace", "iscsi_xcopy", "convert", "-C", "-W", "-n", "-f", "raw", "-O", "raw")
    traced = run("qemu-img", *words, *map(target.url, BOTH)).stderr.splitlines()
    assert traced and all(line.endswith("ret 0") for line in traced), traced
    assert host.read(DESTINATION, MIB, 5 * MIB) == data


def test_volume_of_another_target_in_the_same_tgtd_is_unreachable(volumes, login):
    """That target can have another ACL."""
    target = volumes.target(units())
    host = login(target)
    host.write(SOURCE, 0, NEW)
    target.tgtadm("--op", "delete", "--mode", "logicalunit", "--tid", "1", "--lun", str(SOURCE))
    target.tgtadm("--op", "new", "--mode", "target", "--tid", "2", "-T", f"{target.name}2")
    words = ("--lun", "1", "-b", "source", "--bstype", "copygate", "--bsopts", f"mds={target.mds}")
    target.tgtadm("--op", "new", "--mode", "logicalunit", "--tid", "2", *words)
    for sides in ((0, 1), (1, 0)):
        assert host.copy(scsi.copy_blocks(0, 0, 8, units=sides)) == UNREACHABLE
    assert host.read(DESTINATION, 0, 4096) == bytes(4096)


def test_reservations_and_write_protection_of_both_luns_apply(volumes, login):
    target = volumes.target(units())
    host, holder = login(target), login(target, 2)
    host.write(SOURCE, 0, NEW)
    there = scsi.copy_blocks(0, 0, 8)
    for lun, kind, expected in (
        (DESTINATION, scsi.WRITE_EXCLUSIVE, CONFLICT),
        (SOURCE, scsi.EXCLUSIVE_ACCESS, CONFLICT),
        (SOURCE, scsi.WRITE_EXCLUSIVE, GOOD),
    ):
        holder.write(DESTINATION, 0, bytes(4096))
        holder.reserve(lun, scsi.REGISTER_AND_IGNORE, other=0xB)
        holder.reserve(lun, scsi.RESERVE, 0xB, kind=kind)
        assert host.copy(there, via=3 - lun) == expected
        assert holder.read(DESTINATION, 0, 4096) == (NEW if expected == GOOD else bytes(4096))
        assert holder.copy(there) == GOOD
        holder.reserve(lun, scsi.CLEAR, 0xB)
    for lun in BOTH:
        holder.good(lun, scsi.reserve6())
        assert host.copy(there, via=3 - lun) == CONFLICT
        holder.good(lun, scsi.release6())
    target.update_lun(DESTINATION, readonly="1")
    for via in BOTH:
        assert host.copy(scsi.copy_blocks(0, 8, 8, units=(0, 0)), there, via=via) == PROTECTED
        assert host.copy(scsi.copy_blocks(0, 16, 8, units=(1, 0)), via=via) == GOOD
    assert host.read(SOURCE, 4096, 4096) == bytes(4096), "a refused list copies nothing"


def test_status_reports_each_list_to_its_own_session(volumes, login):
    target = volumes.target(units())
    host, other = login(target), login(target, 2)
    segments = (scsi.copy_blocks(0, 0, 8), scsi.copy_blocks(8, 8, 8192))
    host.write(SOURCE, 0, NEW)
    with hanging(volumes.storage):
        tasks = host.pending(SOURCE, host.copy_command(*segments, list_id=7))
        assert host.status(SOURCE, 7) == (0, 1, 0)
    assert host.outcomes(tasks) == {GOOD}
    assert host.status(SOURCE, 7) == (1, 2, 4 * MIB + 4096)
    assert host.copy(*segments, via=SOURCE) == GOOD
    for session, list_id in ((other, 7), (host, 0)):
        assert session.to(SOURCE).run(scsi.copy_status(list_id), in_length=12).code == 0x2400
    assert host.copy(scsi.copy_blocks(1 << 40, 0, 8), via=SOURCE, list_id=7) != GOOD
    assert host.status(SOURCE, 7) == (2, 0, 0)


def test_timed_out_copy_is_busy_and_its_repetition_succeeds(volumes, login):
    target = volumes.target(units(timeout="1"))
    host, data = login(target), random.Random(5).randbytes(3 * MIB)

    def good(lun, *arguments, **options):
        """On a busy machine, any command can miss the timeout of one second."""

        def attempt():
            answer = host.to(lun).run(*arguments, **options)
            return None if answer.status == scsi.BUSY else answer

        answer = wait_until(attempt, "an answer other than BUSY")
        assert answer.status == scsi.GOOD, str(answer)
        return answer.data

    good(SOURCE, scsi.write16(0, 6144), data)
    command = host.copy_command(scsi.copy_blocks(0, 0, 6144))
    # A first write needs the MDS, and the source's block status needs the chunkserver.
    for daemon in (volumes.stack.mds, volumes.storage):
        with hanging(daemon):
            assert host.to(SOURCE).run(*command).status == scsi.BUSY
        wait_until(lambda: host.run(*command).status == scsi.GOOD, "the repetition")
        assert good(DESTINATION, scsi.read16(0, 6144), in_length=3 * MIB) == data
    target.stop()


def test_copy_waits_for_a_timed_out_write_to_a_hole_of_the_source(volumes, login):
    host = login(volumes.target(units(timeout="3600")))
    with hanging(volumes.stack.mds):
        (write,) = host.pending(SOURCE, (scsi.write16(0, 8), NEW))
        assert host.wait([write, host.manage(raw.ABORT_TASK, write)])
        tasks = host.pending(SOURCE, host.copy_command(scsi.copy_blocks(0, 0, 8)))
    assert host.outcomes(tasks) == {GOOD}
    assert host.read(DESTINATION, 0, 4096) == host.read(SOURCE, 0, 4096)


# ---- Copies that wait for a limit


def limit(volumes, lun, rate):
    option = "--read-bandwidth" if lun == SOURCE else "--write-bandwidth"
    volumes.stack.copygate("volume", "limit", NAMES[lun], option, rate)


def exhaust(host, lun, length):
    """The next request in the limited direction waits until `length` bytes are paid for."""
    if lun == SOURCE:
        host.read(lun, 64 * MIB, length)
    else:
        host.write(lun, 64 * MIB, bytes(length))


def stalled(volumes, login, lun, **options):
    """A target on which copies wait for the limit of `lun` for two minutes, and a session."""
    limit(volumes, lun, "64K")
    target = volumes.target(units(**options))
    host = login(target)
    host.write(SOURCE, 0, NEW)
    exhaust(host, lun, 8 * MIB)
    return target, host


def waiting_copies(host, via, count=4):
    tasks = host.pending(
        via, *(host.copy_command(scsi.copy_blocks(0, 8 * n, 8)) for n in range(count))
    )
    # This takes the same steps as the copies, but has no limit.
    for _ in range(3):
        host.good(SOURCE, scsi.get_lba_status(0), in_length=4096)
    return tasks


def assert_nothing_lands(volumes, host, limited):
    """Lifts the limit. Requests start in order, so the host's are the last."""
    limit(volumes, limited, "unlimited")
    host.read(SOURCE, 0, 4096)
    host.write(DESTINATION, MIB, NEW)
    assert host.read(DESTINATION, 0, 64 * KIB) == bytes(64 * KIB)


@pytest.mark.parametrize("limited", BOTH, ids=NAMES.get)
def test_fencing_on_either_lun_stops_a_waiting_copy(volumes, login, limited):
    target, host = stalled(volumes, login, limited)
    other = login(target, 2)
    for via in BOTH:
        for lun in BOTH:
            for action in (scsi.PREEMPT, scsi.PREEMPT_AND_ABORT, None):
                host.reserve(lun, scsi.REGISTER_AND_IGNORE, other=0xA)
                host.reserve(lun, scsi.RESERVE, 0xA, kind=scsi.EXCLUSIVE_ACCESS_RO)
                other.reserve(lun, scsi.REGISTER_AND_IGNORE, other=0xB)
                host.good(via, scsi.test_unit_ready())
                tasks = waiting_copies(host, via)
                if action is None:
                    assert other.outcomes([other.to(lun).manage(raw.LUN_RESET)]) == {GOOD}
                else:
                    other.reserve(lun, action, 0xB, 0xA, scsi.EXCLUSIVE_ACCESS_RO)
                stopped = ABORTED if via == lun else DEVICE_FAILURE
                assert host.outcomes(tasks) == {CONFLICT if action == scsi.PREEMPT else stopped}
                other.reserve(lun, scsi.CLEAR, 0xB)
        host.good(via, scsi.test_unit_ready())
        first, *rest = waiting_copies(host, via)
        assert host.outcomes([host.to(via).manage(raw.ABORT_TASK, first)]) == {GOOD}
        assert outcome(first.answer) == ABORTED and not any(task.answer for task in rest)
        assert host.outcomes([host.manage(raw.ABORT_TASK_SET)]) == {GOOD}
        assert {outcome(task.answer) for task in rest} == {ABORTED}
    assert_nothing_lands(volumes, other, limited)
    target.stop()


def test_preempt_and_abort_stops_a_copy_that_does_not_use_the_addressed_lun(volumes, login):
    target, host = stalled(volumes, login, DESTINATION)
    host.reserve(SOURCE, scsi.REGISTER_AND_IGNORE, other=0xA)
    other = login(target, 2)
    other.reserve(SOURCE, scsi.REGISTER_AND_IGNORE, other=0xB)
    tasks = host.pending(SOURCE, host.copy_command(scsi.copy_blocks(8, 0, 8, units=(1, 1))))
    other.reserve(SOURCE, scsi.PREEMPT_AND_ABORT, 0xB, 0xA, scsi.WRITE_EXCLUSIVE)
    assert host.outcomes(tasks) == {ABORTED}


@pytest.mark.parametrize("limited", BOTH, ids=NAMES.get)
@pytest.mark.parametrize("removed", BOTH, ids=NAMES.get)
def test_removing_a_lun_ends_the_copies_that_use_it(volumes, login, limited, removed):
    target, host = stalled(volumes, login, limited)
    tasks = waiting_copies(host, 3 - removed)
    target.tgtadm("--op", "delete", "--mode", "logicalunit", "--tid", "1", "--lun", str(removed))
    assert host.outcomes(tasks) == {UNREACHABLE}
    target.add_lun(target.luns[removed - 1])
    assert_nothing_lands(volumes, host, limited)
    target.stop()


@pytest.mark.parametrize("limited", BOTH, ids=NAMES.get)
def test_takeover_of_the_destination_stops_a_waiting_copy(volumes, login, limited):
    _, host = stalled(volumes, login, limited, gateway="a", group="1")
    second = volumes.target(units(gateway="b", group="2", standby="yes"))
    other = login(second)
    segment = scsi.copy_blocks(0, 0, 8)
    assert other.copy(segment) == STANDBY
    tasks = waiting_copies(host, SOURCE)

    def take(session, lun, group):
        data = scsi.set_groups_list([(scsi.ACTIVE_OPTIMIZED, group)])
        session.good(lun, scsi.set_target_port_groups(len(data)), data)

    take(other, DESTINATION, 2)
    assert other.copy(segment) == UNREACHABLE
    wait_until(lambda: host.to(DESTINATION).run(scsi.test_unit_ready()).code == 0x040B, "standby")
    assert host.copy(segment, via=SOURCE) == UNREACHABLE
    take(host, DESTINATION, 1)
    assert_nothing_lands(volumes, host, limited)
    assert host.outcomes(tasks) == {UNREACHABLE}
    for lun in BOTH:
        take(other, lun, 2)
    # With a second gateway, a conflict is confirmed with the MDS before it is reported.
    holder = login(second, 2)
    holder.reserve(DESTINATION, scsi.REGISTER_AND_IGNORE, other=0xB)
    holder.reserve(DESTINATION, scsi.RESERVE, 0xB, kind=scsi.WRITE_EXCLUSIVE)
    assert other.copy(segment, via=SOURCE) == CONFLICT
    with hanging(volumes.stack.mds):
        (task,) = other.pending(SOURCE, other.copy_command(segment))
        assert other.wait([task, other.manage(raw.ABORT_TASK, task)])
    assert holder.copy(segment, via=SOURCE) == GOOD
    assert holder.read(DESTINATION, 0, 4096) == NEW


@pytest.mark.parametrize("limited", BOTH, ids=NAMES.get)
def test_copy_is_charged_and_does_not_time_out_while_it_waits(volumes, login, limited):
    limit(volumes, limited, "4M")
    host = login(volumes.target(units(timeout="2")))
    host.write(SOURCE, 0, b"s" * 8 * MIB)
    exhaust(host, limited, 12 * MIB)
    began = time.monotonic()
    (copy,) = host.pending(SOURCE, host.copy_command(scsi.copy_blocks(0, 0, 16384)))
    assert host.outcomes([copy]) == {GOOD}
    assert time.monotonic() - began > 2
    exhaust(host, limited, 4096)
    assert time.monotonic() - began > 4


def test_copy_queues_once_on_each_volume(volumes, login):
    """A copy that queued again would do so behind all the commands that follow it."""
    for name in NAMES.values():
        volumes.stack.copygate("volume", "limit", name, "--iops", "10")
    host = login(volumes.target(units()))
    for offset in (MIB, 9 * MIB, 20 * MIB):
        host.write(SOURCE, offset, NEW)
    filler = (scsi.write16(1 << 18, 8), NEW)
    for lun in BOTH:
        before = host.pending(lun, *[filler] * 10)
        (copy,) = host.pending(lun, host.copy_command(scsi.copy_blocks(0, 0, 65535)))
        assert host.wait(before[:-3])
        after = host.pending(lun, *[filler] * 200)
        assert host.outcomes([copy]) == {GOOD}
        assert after[-1].answer is None
        assert host.wait([host.manage(raw.ABORT_TASK_SET)])


def test_copies_beyond_the_limit_are_refused_and_a_lost_session_leaves_none(volumes, login):
    target, host = stalled(volumes, login, DESTINATION)
    tasks = waiting_copies(host, SOURCE, 65)
    assert [task.answer and task.answer.status for task in tasks[63:]] == [None, scsi.TASK_SET_FULL]
    host.close()
    other = login(target, 2)
    assert other.outcomes([other.to(DESTINATION).manage(raw.LUN_RESET)]) == {GOOD}
    assert other.copy(scsi.copy_blocks(0, 8, 8), luns=(SOURCE, SOURCE), via=SOURCE) == GOOD
    target.stop()
