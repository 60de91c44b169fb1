# SPDX-License-Identifier: BSD-3-Clause
"""The units of systemd: well formed, hardened alike, with commands and settings that exist."""

import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest
from support.drop_ins import DROP_INS
from support.tools import ROOT
from support.waiting import LIMIT_S

from gateway.cli.main import COMMANDS

UNITS = sorted((ROOT / "systemd").glob("*.service"))
TIMERS = sorted((ROOT / "systemd").glob("*.timer"))
DAEMONS = [unit for unit in UNITS if unit.stem != "copygate-shutdown"]
FREQUENT = ("copygate-report", "copygate-backup-share", "copygate-disk-health")
NIGHTLY = [one for one in TIMERS if one.stem not in FREQUENT]
HARDENED = [
    *("NoNewPrivileges=yes", "CapabilityBoundingSet=", "ProtectSystem=strict", "ProtectHome=yes"),
    *("PrivateTmp=yes", "PrivateDevices=yes", "ProtectProc=invisible", "RestrictNamespaces=yes"),
    *("RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX", "SystemCallArchitectures=native"),
    *("UMask=0077", "User=copygate", "KillMode=mixed", "Restart=on-failure"),
]


FOR_ROOT = [
    *("NoNewPrivileges=yes", "RestrictNamespaces=yes", "SystemCallArchitectures=native"),
    *("UMask=0077", "KillMode=mixed", "Restart=on-failure"),
]
"""Of a unit that deals with the machine's own devices and mounts."""
FOR_PORTAL = {
    "CapabilityBoundingSet": "CapabilityBoundingSet=CAP_NET_ADMIN CAP_NET_RAW",
    "RestrictAddressFamilies": "RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX "
    "AF_NETLINK AF_PACKET",
    "Restart": "Restart=always",
}


@pytest.mark.parametrize("unit", DAEMONS, ids=lambda unit: unit.name)
def test_it_is_hardened_and_its_command_exists(unit: Path) -> None:
    lines = unit.read_text().splitlines()
    is_root = unit.stem in ("copygate-attach@", "copygate-mount@", "copygate-setup")
    wanted = FOR_ROOT if is_root or unit.stem == "copygate-disk-health" else HARDENED
    if unit.stem in (*FREQUENT, "copygate-job-failed@", "copygate-planned-stop"):
        # A timer runs them again.
        wanted = [line for line in wanted if not line.startswith("Restart=")]
    if unit.stem in ("copygate-portal", "copygate-network"):
        assert "AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW" in lines
        wanted = [FOR_PORTAL.get(line.partition("=")[0], line) for line in wanted]
    if unit.stem in ("copygate", "copygate-nbd", "copygate-nbd@"):  # to find a TCP client's user
        wanted = [line.replace("AF_UNIX", "AF_UNIX AF_NETLINK") for line in wanted]
    assert [line for line in wanted if line not in lines] == []
    if " nbd serve " in unit.read_text():  # for its record of clients
        assert "StateDirectory=copygate-nbd" in lines
    if unit.stem in ("copygate-etcd", "copygate-backup-share"):
        return
    (start,) = [line.removeprefix("ExecStart=") for line in lines if line.startswith("ExecStart=")]
    assert shlex.split(start)[1] in COMMANDS


@pytest.mark.parametrize("unit", DAEMONS, ids=lambda unit: unit.name)
def test_it_waits_for_the_addresses_of_a_cluster(unit: Path) -> None:
    """They cannot be bound earlier, and after five tries within seconds systemd gives up."""
    lines = unit.read_text().splitlines()
    assert any(line.startswith("Wants=network-online.target") for line in lines)
    assert any(line.startswith("After=network-online.target") for line in lines)


def test_every_unit_that_reaches_chunkservers_has_a_drop_in_for_rdma():
    others = {"copygate-mds", "copygate-mds-backup", "copygate-report", "copygate-backup-share"}
    others |= {"copygate-etcd", "copygate-setup", "copygate-job-failed@", "copygate-disk-health"}
    others |= {"copygate-planned-stop"}
    others |= {"copygate-portal", "copygate-network"}
    assert set(DROP_INS) == {unit.stem for unit in DAEMONS} - others


@pytest.mark.parametrize("unit", DROP_INS)
def test_drop_in_only_widens_restrictions_that_its_unit_has(unit):
    """On a unit without the restriction, each of these settings would create one."""
    own, added = (ROOT / f"systemd/{unit}.service").read_text(), DROP_INS[unit].read_text()
    for setting in ("\nDeviceAllow=", "\nBindPaths="):
        assert (setting in added) == ("\nPrivateDevices=yes" in own)
    assert "\nRestrictAddressFamilies=" in own
    assert re.search(r"(?m)^RestrictAddressFamilies=.*AF_NETLINK", own + added)
    assert "\nLimitMEMLOCK=infinity" in added


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd-analyze")
@pytest.mark.parametrize("unit", UNITS, ids=lambda unit: unit.name)
def test_systemd_finds_no_fault(unit: Path, tmp_path: Path) -> None:
    program = tmp_path / "copygate"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    copy = tmp_path / unit.name.replace("@", "@x")
    copy.write_text(unit.read_text().replace("/opt/copygate/bin/copygate", str(program)))
    if unit.stem in DROP_INS:
        Path(f"{copy}.d").mkdir()
        shutil.copy(DROP_INS[unit.stem], f"{copy}.d")
    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", str(copy)],
        capture_output=True,
        text=True,
        check=False,
        timeout=LIMIT_S,
    )
    complaints = [line for line in done.stderr.splitlines() if unit.name.split("@")[0] in line]
    assert complaints == []


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd-analyze")
@pytest.mark.parametrize("timer", TIMERS, ids=lambda timer: timer.name)
def test_timer_is_valid_and_has_its_service(timer: Path, tmp_path: Path) -> None:
    for unit in (timer, timer.with_suffix(".service")):
        text = unit.read_text().replace("/opt/copygate/bin/copygate", "/bin/true")
        (tmp_path / unit.name).write_text(text)
    command = ["systemd-analyze", "verify", "--man=no", str(tmp_path / timer.name)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=LIMIT_S)
    assert [line for line in done.stderr.splitlines() if timer.stem in line] == []
    assert ("Persistent=true" in timer.read_text().splitlines()) == (timer in NIGHTLY)


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd-analyze")
@pytest.mark.parametrize("zone", ["Europe/London", "Europe/Berlin", "Europe/Helsinki"])
@pytest.mark.parametrize("timer", NIGHTLY, ids=lambda timer: timer.name)
def test_timer_elapses_once_in_each_utc_day_when_clocks_change(timer: Path, zone: str) -> None:
    [calendar] = re.findall(r"(?m)^OnCalendar=(.*)", timer.read_text())
    command = ["systemd-analyze", "calendar", "--iterations=4", "--base-time=2027-03-26 12:00 UTC"]
    shown = subprocess.check_output(["env", f"TZ={zone}", *command, calendar], text=True)
    assert re.findall(r"2027-03-(\d+) \S+ UTC", shown) == ["27", "28", "29", "30"]
