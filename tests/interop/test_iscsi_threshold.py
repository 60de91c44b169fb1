# SPDX-License-Identifier: BSD-3-Clause
"""How initiators see a nearly full pool. The tests report the space in place of a gateway."""

import pytest
from support import scsi
from support.iscsi import Lun, missing
from support.libiscsi import Session
from support.tools import run

pytestmark = pytest.mark.skipif(missing() is not None, reason=str(missing()))

LOW = f"low:{5 << 20}:{95 << 20}"
WARNING = (scsi.UNIT_ATTENTION, 0x3807)
DATA = b"d" * 4096


def warnings(session: Session) -> int:
    """How many of eight concurrent writes return the warning. The others must succeed."""
    writes = [session.submit(scsi.write16(8 * n, 8), DATA) for n in range(8)]
    session.wait(writes)
    failed = [(w.answer.key, w.answer.code) for w in writes if w.answer.status != scsi.GOOD]
    assert set(failed) <= {WARNING}
    return len(failed)


def test_each_session_is_warned_once_each_time_the_pool_runs_low(target):
    with target.session(isid=1) as first, target.session(isid=2) as second:
        assert warnings(first) == 0
        target.update_lun(1, space=LOW)
        assert [warnings(first), warnings(second), warnings(first)] == [1, 1, 0]
        for _ in range(3):
            with target.session(isid=3) as late:
                assert [warnings(late), warnings(late)] == [1, 0]
        for report in (LOW, "unknown", LOW, "ok"):
            target.update_lun(1, space=report)
            assert warnings(first) == 0
        target.update_lun(1, space=LOW)
        assert [warnings(first), warnings(second)] == [1, 1]


def test_warning_ends_only_a_write_and_leaves_its_blocks_unchanged(target):
    target.update_lun(1, space=LOW)
    with target.session() as session:
        session.good(scsi.test_unit_ready())
        session.good(scsi.read_capacity16(), in_length=32)
        session.good(scsi.persistent_out(scsi.REGISTER), scsi.reserve_parameters(0, 1))
        ranges = scsi.unmap_list([(0, 8)])
        session.good(scsi.unmap(len(ranges)), ranges)
        answer = session.execute(scsi.write10(0, 2048), DATA * 256)
        assert (answer.key, answer.code) == WARNING
        assert session.good(scsi.read16(0, 8), in_length=4096) == bytes(4096)


def test_qemu_retries_the_write(target):
    target.update_lun(1, space=LOW)
    commands = ("-c", "write -P 7 0 1M", "-c", "read -P 7 0 1M")
    done = run("qemu-io", "-f", "raw", *commands, target.url())
    assert done.stderr.count("0x3807") == 1
    assert "failed" not in done.stdout


@pytest.mark.parametrize("block_size", [512, 4096])
def test_sg_logs_decodes_the_figures(targets, tmp_path, block_size):
    target = targets.target([Lun(targets.volume(), options={"block": str(block_size)})])
    with target.session() as session:
        assert session.good(scsi.log_sense(0), in_length=255)[4:] == b"\x00\x0c"
        listed = session.good(scsi.report_opcodes(), in_length=8192)
        assert 0x4D in listed[4::8]
        assert block_size << session.good(scsi.inquiry(0xB2), in_length=255)[4] == 1 << 20
        assert scsi.resources_of(session.good(scsi.log_sense(0x0C), in_length=255)) == {}
        target.update_lun(1, space=LOW)
        page = session.good(scsi.log_sense(0x0C, 28), in_length=28)  # the size that Windows reads
    (tmp_path / "page").write_text(page.hex(" "))
    text = run("sg_logs", f"--in={tmp_path / 'page'}").stdout
    assert "Available LBA mapping threshold resource count: 5\n" in text
    assert "Used LBA mapping threshold resource count: 95\n" in text
    assert text.count("not dedicated to lu") == 2


def test_standby_gateway_shows_the_figures_and_warns_after_the_takeover(targets):
    targets.volume()
    targets.gateway("g1", 1)
    standby = targets.gateway("g2", 2, standby=True)
    standby.update_lun(1, space=LOW)
    with standby.session() as session:
        assert scsi.resources_of(session.good(scsi.log_sense(0x0C), in_length=255)) == {1: 5, 2: 95}
        assert session.execute(scsi.write16(0, 8), DATA).key == scsi.NOT_READY
        groups = scsi.set_groups_list([(scsi.ACTIVE_OPTIMIZED, 2)])
        session.good(scsi.set_target_port_groups(len(groups)), groups)
        session.clear_attentions()
        assert warnings(session) == 1


def test_thick_and_read_only_units_do_not_warn(targets):
    thick = Lun(targets.volume("thick"), options={"thin": "no"})
    protected = Lun(targets.volume(), number=2, parameters={"readonly": "1"})
    target = targets.target([thick, protected])
    for number in (1, 2):
        target.update_lun(number, space=LOW)
    with target.session() as session:
        assert warnings(session) == 0
        assert session.good(scsi.inquiry(0xB2), in_length=255)[4] == 0
        assert session.execute(scsi.log_sense(0x0C), in_length=255).key == scsi.ILLEGAL_REQUEST
    with target.session(lun=2) as session:
        assert session.execute(scsi.write16(0, 8), DATA).key == scsi.DATA_PROTECT
