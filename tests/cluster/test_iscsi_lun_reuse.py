# SPDX-License-Identifier: BSD-3-Clause
"""A write that a host means for one volume does not reach another volume."""

import json
import signal
from collections.abc import Callable

import pytest
from support import scsi
from support.iscsi import Lun, missing
from support.iscsi_service import PREFIX, Iscsi
from support.iscsi_targets import Targets
from support.raw_iscsi import RawSession
from support.stack import SHORT_LEASE_S, Stack
from support.waiting import wait_until

pytestmark = pytest.mark.skipif(missing() is not None, reason=str(missing()))

TARGET = f"{PREFIX}:a"
NO_SUCH_LUN = (0x05, 0x2500)


def write(session, lba=0):
    """As a host does it: again after each unit attention."""
    answer = session.run(scsi.write10(lba, 8), b"x" * 4096)
    return "written" if answer.status == scsi.GOOD else (answer.key, answer.code)


def is_blank(portal, lun):
    with RawSession(portal, TARGET, lun=lun, isid=99) as session:
        return session.run(scsi.read10(0, 8), in_length=4096).data == bytes(4096)


def test_automatic_lun_is_not_reused_after_the_target_was_removed(iscsi: Iscsi):
    export = iscsi.export("a")
    (portal,) = export["portals"]
    assert export["lun"] == 1
    iscsi.command("unexport", "a")
    iscsi.stack.copygate("volume", "delete", "a")
    iscsi.stack.create_volume("a", "1G")
    export = iscsi.export("a", "--portal", portal)
    assert (export["iqn"], export["lun"], export["lun_reused"]) == (TARGET, 2, False)
    with RawSession(portal, TARGET, lun=1) as reconnected:
        assert write(reconnected) == NO_SUCH_LUN
    assert is_blank(portal, 2)


def test_explicit_lun_is_refused_to_old_sessions_until_they_identify_it(
    iscsi: Iscsi, gateways: Callable[..., Iscsi]
):
    """On both gateways, and although the new volume has the name of the old one."""
    other = gateways("g2")
    other.daemon.start()
    iscsi.stack.create_volume("b", "1G")
    (first,) = iscsi.export("a")["portals"]
    (second,) = other.export("a")["portals"]
    iscsi.export_as_is("b", "--iqn", TARGET)
    other.export_as_is("b")
    iscsi.command("take", "b")
    with RawSession(first, TARGET, lun=2) as host, RawSession(second, TARGET, lun=2) as standby:
        assert write(host) == "written"
        iscsi.command("unexport", "b", "--force")
        other.export_as_is("a")
        iscsi.export_as_is("b", "--iqn", TARGET)
        other.export_as_is("b")
        iscsi.command("take", "b")
        assert write(host) == "written"  # the same volume has returned

        iscsi.command("unexport", "b", "--force")
        other.export_as_is("a")
        iscsi.stack.copygate("volume", "delete", "b")
        iscsi.stack.create_volume("b", "1G")
        words = "export", "b", "--iqn", TARGET, "--lun", "2"
        assert "--force" in iscsi.command(*words, status=5).stderr
        assert json.loads(iscsi.command(*words, "--force", "--json").stdout)["lun_reused"]
        assert not other.export_as_is("b")["lun_reused"]
        iscsi.command("take", "b")  # opens the LUN again

        for session in (host, standby):
            assert session.execute(scsi.write10(0, 8), b"x" * 4096).key == scsi.UNIT_ATTENTION
            for cdb in (scsi.inquiry(), scsi.report_luns()):
                assert session.run(cdb, in_length=4096).status == scsi.GOOD
            assert write(session) == NO_SUCH_LUN
        assert is_blank(first, 2)
        host.lun = 1
        assert write(host) == "written"
        host.lun = 2
        host.run(scsi.inquiry(0x83), in_length=255)
        assert write(host) == "written"
        assert write(standby) == NO_SUCH_LUN


def test_lun_does_not_open_another_volume_of_the_same_name(stack: Stack):
    """A gateway that has not yet read the new records opens its volume by name."""
    stack.restart_mds(lease_s=SHORT_LEASE_S)
    targets = Targets(stack)
    try:
        targets.volume()
        active = targets.gateway("g1", 1)
        with RawSession(active.portal(), active.name) as host:
            assert write(host) == "written"
        target = targets.gateway("g2", 2, standby=True)
        assert "another volume" in target.try_lun(
            Lun(targets.volume("other"), 2, options={"uuid": "0" * 32})
        )
        with RawSession(target.portal(), target.name) as host:
            assert write(host) != "written"
            active.stop()
            target.daemon.send_signal(signal.SIGSTOP)
            try:
                wait_until(
                    lambda: stack.copygate("volume", "delete", "disk", status=None).returncode == 0,
                    "the end of the lease",
                    interval=1,
                )
                targets.volume()
            finally:
                target.daemon.send_signal(signal.SIGCONT)
            activate = scsi.set_groups_list([(0, 2)])

            def has_tried():
                host.run(scsi.set_target_port_groups(len(activate)), activate)
                assert write(host) != "written"
                return target.log.read_text().count("another volume") > 1

            wait_until(has_tried, "an attempt to open the volume again", interval=0.2)
    finally:
        targets.close()
