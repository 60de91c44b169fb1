# SPDX-License-Identifier: BSD-3-Clause
"""An IO limit delays an iSCSI command once, and delays no other LUN."""

import copygate
import pytest
from support import raw_iscsi as raw
from support import scsi
from support.iscsi import Lun
from support.raw_iscsi import RawSession

MIB = 1 << 20
BLOCK = b"x" * 4096
# Unaligned ranges: each takes three requests.
RANGES = scsi.unmap_list([(64 * n + 1, 30) for n in range(256)])
SPLIT = {
    "unmap": (scsi.unmap(len(RANGES)), RANGES),
    "write-same": (scsi.write_same16(0, 32 * MIB // 512), BLOCK[:512]),
    "write-same-unmap": (scsi.write_same16(1, 30, unmap=True), bytes(512)),
    "compare-and-write": (scsi.compare_and_write(48 * MIB // 512 - 8, 16), bytes(16384)),
    "orwrite": (scsi.orwrite16(0, MIB // 512), BLOCK * 256),
    "write-and-verify": (scsi.write_verify16(0, 4 * MIB // 512), BLOCK * 1024),
    "verify": (scsi.verify16(0, 4 * MIB // 512, compare=False), b""),
}


def _limit(targets, name, **limits):
    stack = targets.stack
    targets.volume(name)
    with copygate.connect(stack.mds_address, mds_grpc=f"127.0.0.1:{stack.grpc_port}") as cluster:
        cluster.limits.set(name, **limits)


def _connect(target, **options):
    session = RawSession(target.portal(), target.name, **options)
    session.run(scsi.test_unit_ready())
    return session


def test_split_commands_queue_once(targets):
    """A command that queued again would do so behind all the writes that follow it."""
    _limit(targets, "disk", iops=10)
    with _connect(targets.target()) as session:
        for name, (cdb, data) in SPLIT.items():
            before = [session.submit(scsi.write16(1 << 20, 8), BLOCK) for _ in range(3)]
            command = session.submit(cdb, data)
            # The data of a long command arrives only after the target has asked for it.
            while command.sent < len(data) and command.answer is None:
                session.execute(scsi.inquiry(), in_length=255)
            assert session.wait(before)
            after = [session.submit(scsi.write16(1 << 20, 8), BLOCK) for _ in range(240)]
            assert session.wait([command]), name
            assert command.answer.status == scsi.GOOD, (name, command.answer)
            assert after[-1].answer is None, name
            assert session.wait([session.manage(raw.ABORT_TASK_SET)])


def test_all_bytes_of_a_split_command_are_charged(targets):
    _limit(targets, "disk", write_bandwidth="1M")
    with _connect(targets.target()) as session:
        assert session.run(*SPLIT["write-same"]).status == scsi.GOOD
        assert not session.wait([session.submit(scsi.write16(0, 8), BLOCK)], 3)


@pytest.mark.parametrize("writes", [True, False], ids=["writes", "reads"])
def test_limited_lun_leaves_memory_for_its_neighbour(targets, writes):
    _limit(targets, "slow", bandwidth="64K")
    target = targets.target([Lun("slow"), Lun(targets.volume("fast"), 2)])
    data = bytes(16 * MIB)
    cdb = (scsi.write16 if writes else scsi.read16)(0, len(data) // 512)
    arguments = {"data": data} if writes else {"in_length": len(data)}
    with _connect(target) as session:
        slow = [session.submit(cdb, **arguments) for _ in range(24)]
        session.lun = 2
        session.run(scsi.test_unit_ready())
        for _ in range(3):
            assert session.execute(cdb, **arguments).status == scsi.GOOD
        assert any(task.answer is None for task in slow)
        session.lun = 1
        assert session.wait([session.manage(raw.ABORT_TASK_SET)])
