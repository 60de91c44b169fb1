# SPDX-License-Identifier: BSD-3-Clause
"""Windows without MPIO and QEMU keep their disks and data while a floating address moves.

The tests share three gateways and a store on a fourth machine. Each has its own volumes.
"""

import asyncio
import contextlib
import itertools
import json
import logging
import os
import re
import signal
import socket
import time
from asyncio import to_thread
from dataclasses import replace
from functools import partial

import pytest
from chaos.floating import site as sites
from chaos.floating.hosts import (
    REST_S,
    UNUSED,
    Qemu,
    boot,
    known_to_standbys,
    url,
    windows,
    writing,
)
from chaos.floating.site import (
    CHEAP,
    CLIENTS,
    FLOATING,
    FLOATING6,
    GATEWAYS,
    STORE,
    portal,
    with_prefix,
)
from chaos.network import SUBNET, SUBNET6
from support import scsi
from support.iscsi_service import PREFIX, secret_file
from support.process import runs
from support.raw_iscsi import RawSession
from support.stack import hanging, processes_of
from support.waiting import eventually, wait_until
from support.windows.cluster import Node
from support.windows.disk import SECTOR, Disk, ReservationConflictError
from support.windows.mpio import NoPathError
from support.windows.session import Command, Session
from support.windows.single_path import SinglePath
from support.windows.timers import WITH_TCP_LIMIT, Timers
from support.windows.workload import Workload

from gateway.iscsi.holder import CUT_OFF, CUT_OFF_S
from gateway.iscsi.vrrp.keepalived import STUCK

pytestmark = [
    pytest.mark.skipif(sites.missing() is not None, reason=str(sites.missing())),
    pytest.mark.timeout(600),
]

SECOND = f"{SUBNET}.201"
DATA = b"floating" * (SECTOR // 8)
LBA = UNUSED // SECTOR
EXISTS, BUSY = 4, 5  # exit statuses
ANCHOR = f"{PREFIX}:anchor"
FIREWALL = """table inet test { chain input { type filter hook input priority 0; policy drop
    ct state established,related accept
}; }"""
NO_GRATUITOUS_ARP = f"""table arp test {{ chain input {{ type filter hook input priority 0
    arp saddr ip {FLOATING} arp daddr ip {FLOATING} drop
}}; }}"""
NO_VRRP = """table inet test { chain input { type filter hook input priority 0
    meta l4proto 112 drop
}; }"""
ELECTION_S = 6
"""A keepalived that has just started would take the address within this time."""
_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def shared_site(tmp_path_factory):
    """One export keeps the address in use, so that the tests need not wait for an election."""
    with sites.running(tmp_path_factory.mktemp("floating"), CHEAP) as site:
        site.export("anchor")
        yield site


@pytest.fixture
def site(shared_site, caplog):
    """The test runs on the hosts' machine. Afterwards everything is repaired."""
    site = shared_site
    caplog.set_level(logging.INFO, "support.windows")
    print(f"the logs are in {site.folder}")
    with site.network.entered(CLIENTS):
        yield site
    site.power_off(CLIENTS)
    site.daemons[CLIENTS].clear()
    site.network.heal()
    for machine in GATEWAYS:
        site.run(machine, "nft", "flush", "ruleset")
        site.run(machine, "ip", "neighbour", "flush", "dev", "eth0", "nud", "all")
    for wait in [site.boot(machine) for machine in (STORE, *GATEWAYS)]:
        wait()
    for target, export in site.exports().items():
        for lun in export["luns"] if target != ANCHOR else ():
            site.copygate("iscsi", "unexport", lun["volume"], "--force")
    site.healthy()


@pytest.fixture
def volume():
    """An unused name."""
    return f"disk{next(_numbers)}"


@pytest.fixture
def target(site, volume):
    """The volume's export at FLOATING, which every gateway serves."""
    target = site.export(volume)
    site.healthy()
    return target


def _others(machine):
    return [other for other in GATEWAYS if other != machine]


def _write(session):
    return session.run(scsi.write10(LBA, 1), DATA).status


def _faults(site):
    """What `status --check` prints if it fails, or else an empty text."""
    done = site.copygate("status", "--check", status=None)
    return " ".join(done.stdout.split()) if done.returncode else ""


def _listed_holders(site, target):
    return [one["gateway"] for one in site.exports()[target]["gateways"] if one["holds_address"]]


def _gateways_in(site, target, state):
    gateways = site.exports()[target]["gateways"]
    return [one["gateway"] for one in gateways if state in (u["state"] for u in one["luns"])]


async def _power_off_holder(site, volume, ip=FLOATING, **options):
    """Returns that machine once another has the address."""
    await known_to_standbys(site, volume)
    holder = await to_thread(site.holder, ip)
    await to_thread(site.power_off, holder, **options)
    await to_thread(site.holder, ip)
    return holder


async def _restart_holder(site, volume):
    await known_to_standbys(site, volume)
    holder = await to_thread(site.holder)
    await to_thread(site.daemons[holder]["iscsi"].stop)
    await to_thread(site.holder, other_than=holder)
    await boot(site, holder)


# The model


async def test_windows_without_mpio_fails_at_a_standby_port(site, volume):
    site.copygate("volume", "create", volume, "1G")
    site.copygate("iscsi", "export", volume, "--all-gateways", "--anyone")
    site.healthy()
    target = f"{PREFIX}:{volume}"
    wait_until(lambda: _gateways_in(site, target, "active"), "an active gateway")
    standby = _gateways_in(site, target, "standby")[0]
    node = Node(1, [portal(site.network.address(standby))], target, Timers(), mpio=False)
    async with node.multipath.running():
        with pytest.raises(NoPathError, match="refuses"):
            await node.disk.read(0, SECTOR)


async def test_windows_without_mpio_holds_requests_for_its_own_time(site, volume, target):
    patient = Node(1, [portal()], target, Timers(link_down_s=0, reconnect_s=0.2), mpio=False)
    hasty = Node(2, [portal()], target, Timers(request_hold_s=0, reconnect_s=0.2), mpio=False)
    async with patient.multipath.running(), hasty.multipath.running():
        await _restart_holder(site, volume)
        await patient.disk.write(0, DATA)
        await eventually(lambda: hasty.multipath.sessions[0].logins > 1, "a new login")
        with pytest.raises(NoPathError, match="MaxRequestHoldTime"):
            await hasty.disk.read(0, SECTOR)


async def test_disk_that_mpio_has_claimed_outlasts_all_gateways_with_the_timer_of_the_script(
    site, volume, target
):
    words = "iscsi", "connect-script", volume, "--for", "windows"
    script = site.copygate(*words).stdout
    [hold_s] = re.findall(r"MaxRequestHoldTime -Value (\d+)", script)
    [remove_s] = re.findall(r"NewPDORemovePeriod = (\d+)", script)
    held = replace(WITH_TCP_LIMIT, request_hold_s=int(hold_s))
    lost = Node(1, [portal()], target, held, claimed=True)
    kept = Node(2, [portal()], target, replace(held, remove_disk_s=int(remove_s)), claimed=True)
    async with lost.multipath.running(), kept.multipath.running():
        await kept.register()
        assert await kept.reserve()
        await _restart_holder(site, volume)
        await kept.disk.write(0, DATA)
        assert await lost.disk.read(0, SECTOR) == DATA

        for machine in GATEWAYS:
            await to_thread(site.daemons[machine]["iscsi"].stop)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(kept.disk.write(SECTOR, DATA))
            with pytest.raises(NoPathError, match="PDORemovePeriod"):
                await lost.disk.read(0, SECTOR)
            for wait in [await to_thread(site.boot, machine) for machine in GATEWAYS]:
                await to_thread(wait)
        assert await kept.disk.read(0, 2 * SECTOR) == 2 * DATA
        assert await kept.holder() == kept.key
        await eventually(lost.multipath.usable, "the path's return")
        with pytest.raises(NoPathError, match="PDORemovePeriod"):
            await lost.disk.read(0, SECTOR)


# Logins and roles


def test_standbys_are_healthy_and_cannot_take_the_lun(site, volume, target):
    holder = site.holder()
    wait_until(lambda: _listed_holders(site, target) == [holder], "the holder in the list")
    assert f"{with_prefix(FLOATING)}: on {holder}" in site.copygate("iscsi", "list").stdout
    assert not [one for one in site.status()["warnings"] if volume in one]
    standby = _others(holder)[0]
    words = ["iscsi", "take", volume, "--run-dir", site.sockets / standby]
    assert "floating address" in site.copygate(*words, on=standby, status=1).stderr


def test_login_waits_for_the_takeover(site, target):
    with hanging(site.daemons[STORE]["mds"]), pytest.raises(OSError, match=r"timed out|closed"):
        RawSession(portal(), target, isid=2, timeout_s=2)
    with wait_until(lambda: _try_login(target), "a login") as session:
        assert _write(session) == scsi.GOOD


def _try_login(target, **options):
    with contextlib.suppress(OSError):
        return RawSession(portal(), target, **options)
    return None


async def test_login_takes_nothing_from_an_nbd_client(site, volume, target):
    listen = f"{site.network.address(CLIENTS)}:10809"
    argv = site.command("nbd", "serve", "--listen", f"tcp:{listen}", "--allow-remote")
    site.add(CLIENTS, "nbd", argv, 10809).wait_ready()
    async with Qemu(f"nbd://{listen}/{volume}").running() as nbd:
        await nbd.progress()
        if session := await to_thread(_try_login, target):
            with session:
                assert _write(session) != scsi.GOOD
        await nbd.progress()
    await to_thread(site.daemons[CLIENTS]["nbd"].stop)
    async with windows(target) as node:
        assert await node.disk.read(0, len(nbd.contents)) == nbd.contents


# The holder fails


async def test_hosts_continue_after_a_power_off_and_the_address_does_not_return(
    site, volume, target
):
    async with writing(target) as hosts:
        for _ in range(2):  # one of the two machines outranks its successor
            lost = await _power_off_holder(site, volume)
            await hosts.progress()
            successor, logins = await to_thread(site.holder), hosts.session.logins
            await boot(site, lost)
            await asyncio.sleep(ELECTION_S)
            assert (site.holders(), hosts.session.logins) == ([successor], logins)


def _is_reset(session):
    session.pump()
    return not session.connected


def _ignore_gratuitous_arp(site):
    """Nor does either side ask for the other's hardware address by itself."""
    site.run(CLIENTS, "nft", "-f", "-", stdin=NO_GRATUITOUS_ARP)
    site.sysctl(CLIENTS, "ipv4/neigh/eth0/delay_first_probe_time", "3600")
    entry = [site.network.address(CLIENTS), "lladdr", _hardware_address(site, CLIENTS)]
    entry += ["dev", "eth0"]
    for machine in GATEWAYS:
        site.run(machine, "ip", "neighbour", "replace", *entry, "nud", "permanent")


@pytest.mark.parametrize("host", ["plain", "firewall", "no-gratuitous-arp"])
async def test_silent_connections_are_reset(site, volume, target, host):
    """One ACK passes the firewall for a quarter of the connections, so there are many."""
    if host == "firewall":
        site.run(CLIENTS, "nft", "-f", "-", stdin=FIREWALL)
    elif host == "no-gratuitous-arp":
        _ignore_gratuitous_arp(site)
    with contextlib.ExitStack() as sessions:
        async with writing(target):
            idle = [sessions.enter_context(RawSession(portal(), target, isid=n)) for n in range(16)]
            await _power_off_holder(site, volume, after_acknowledging=True)
            await eventually(lambda: all(map(_is_reset, idle)), "the resets", interval=0.1)


async def test_planned_stop_resets_a_connection_that_has_just_begun(site, target):
    """The services stop in systemd's order."""
    for _ in range(3):  # the successor may hear of the connection by chance
        holder = await to_thread(site.holder)
        with RawSession(portal(), target) as session:
            for name in ("portal", "iscsi"):
                await to_thread(site.daemons[holder][name].stop)
            await boot(site, holder)
            await eventually(partial(_is_reset, session), "the reset", interval=0.1)


@contextlib.asynccontextmanager
async def _failure(site, machine, fault):
    gateway = site.daemons[machine]["iscsi"]
    with contextlib.ExitStack() as stack:
        if fault == "frozen":
            stack.enter_context(hanging(gateway))
        elif fault == "machine-frozen":
            stack.enter_context(hanging(*site.daemons[machine].values()))
        elif fault == "cut-off":
            site.network.partition(machine, STORE)
        elif fault == "unplugged":
            site.network.isolate(machine)
        else:
            await to_thread(gateway.stop if fault == "stopped" else gateway.kill)
        yield
    await boot(site, machine)


@pytest.mark.parametrize(
    "fault", ["stopped", "killed", "frozen", "machine-frozen", "cut-off", "unplugged"]
)
async def test_hosts_continue_when_the_gateway_fails_and_returns(site, volume, target, fault):
    """A gateway that returns may still have writes, which must not land on newer data."""
    async with writing(target) as hosts:
        await known_to_standbys(site, volume)
        holder = await to_thread(site.holder)
        async with _failure(site, holder, fault):
            await to_thread(site.holder, other_than=holder)
            await eventually(lambda: hosts.session.logins > 1, "a new login")
            await hosts.progress()
        await to_thread(site.holder)


def _keepalived(site, machine):
    return processes_of(site.daemons[machine]["portal"].pid)[1:]


@pytest.mark.parametrize("fault", ["killed", "frozen", "killed-with-its-unit"])
async def test_failed_keepalived_leaves_no_address_behind(site, volume, target, fault):
    async with writing(target) as hosts:
        await known_to_standbys(site, volume)
        holder = await to_thread(site.holder)
        failed, unit = _keepalived(site, holder), site.daemons[holder]["portal"]
        assert failed
        for pid in [unit.pid] * (fault == "killed-with-its-unit") + failed:
            os.kill(pid, signal.SIGSTOP)
        for pid in failed if fault != "frozen" else ():
            os.kill(pid, signal.SIGKILL)
        if fault == "killed-with-its-unit":
            unit.kill()
            await to_thread(site.holder, other_than=holder)
            assert holder in site.holders()
            unit.launch()
        await eventually(lambda: not any(map(runs, failed)), "the end of keepalived")
        await eventually(lambda: _keepalived(site, holder), "a new keepalived", interval=0.2)
        await to_thread(site.holder)
        await hosts.progress()
        await to_thread(site.healthy)


async def test_address_stays_while_the_mds_is_down(site, target):
    async with writing(target) as hosts:
        before = await to_thread(site.holder), hosts.session.logins
        site.daemons[STORE]["mds"].kill()
        for _ in range(6):  # longer than a lease
            await asyncio.sleep(5)
            await hosts.progress()
        await boot(site, STORE)
        assert (*site.holders(), hosts.session.logins) == before


def test_unused_address_stays_while_the_mds_is_down_and_a_standby_stops(site, target):
    holder = site.holder()
    site.daemons[STORE]["mds"].kill()
    site.daemons[_others(holder)[0]]["iscsi"].stop()
    for _ in range(2 * round(CUT_OFF_S)):
        time.sleep(1)
        assert site.holders() == [holder]


# A gateway reaches only the hosts


def _said(site, machine, name="portal"):
    """A function that returns what the daemon has logged since this call."""
    log = site.daemons[machine][name].log
    start = log.stat().st_size
    return lambda: log.read_bytes()[start:].decode(errors="replace")


async def _cut_off(site, volume, role, ip):
    """Waits until the gateway in this role has competed for the address, and has given it up."""
    await known_to_standbys(site, volume)
    holder = await to_thread(site.holder, ip)
    machine = holder if role == "holder" else _others(holder)[0]
    said = _said(site, machine)
    site.network.separate([machine], [STORE, *_others(machine)])
    await eventually(lambda: f"address {ip}: {CUT_OFF}" in said(), "its refusal", interval=0.2)
    remaining = await to_thread(site.holder, ip)
    assert (remaining != machine, remaining == holder) == (True, role == "standby")
    return remaining


def _hardware_address(site, machine):
    return json.loads(site.run(machine, "ip", "--json", "link", "show", "eth0"))[0]["address"]


def _misdirect(site, ip, machine):
    entry = [ip, "lladdr", _hardware_address(site, machine), "dev", "eth0", "nud", "stale"]
    site.run(CLIENTS, "ip", "neighbour", "replace", *entry)


def _sends_to(site, ip):
    [entry] = json.loads(site.run(CLIENTS, "ip", "--json", "neighbour", "show", ip))
    return entry.get("lladdr")


@pytest.mark.parametrize("ip", [FLOATING, FLOATING6], ids=["ipv4", "ipv6"])
@pytest.mark.parametrize("role", ["holder", "standby"])
async def test_hosts_leave_a_gateway_that_is_cut_off(site, volume, role, ip):
    target = await to_thread(site.export, volume, ip=ip)
    await to_thread(site.healthy)
    async with writing(target, ip=ip) as hosts:
        remaining = await _cut_off(site, volume, role, ip)
        await hosts.progress()
        logins = hosts.session.logins
        site.network.heal()
        await to_thread(site.healthy)
        assert (site.holders(ip), hosts.session.logins) == ([remaining], logins)


@pytest.mark.parametrize("ip", [FLOATING, FLOATING6], ids=["ipv4", "ipv6"])
@pytest.mark.parametrize("role", ["holder", "standby"])
async def test_idle_host_is_led_to_the_gateway_that_works(site, volume, role, ip):
    target = await to_thread(site.export, volume, ip=ip)
    await to_thread(site.healthy)
    site.sysctl(CLIENTS, f"ipv{6 if ':' in ip else 4}/neigh/eth0/delay_first_probe_time", "3600")
    async with windows(target, ip=ip) as node:
        await node.disk.write(0, DATA)
        working = _hardware_address(site, await _cut_off(site, volume, role, ip))
        for _ in range(3):  # keepalived itself repeats its announcement once
            await eventually(lambda: _sends_to(site, ip) == working, "the host", interval=0.2)
            _misdirect(site, ip, STORE)
        await eventually(lambda: _sends_to(site, ip) == working, "the host", interval=0.2)
        if role == "holder":
            await eventually(lambda: node.multipath.sessions[0].logins > 1, "a new login")
        assert await node.disk.read(0, SECTOR) == DATA


async def test_host_that_ignores_gratuitous_arp_is_won_back(site, volume, target):
    _ignore_gratuitous_arp(site)
    async with windows(target) as node:
        await node.disk.write(0, DATA)
        await known_to_standbys(site, volume)
        holder = await to_thread(site.holder)
        standby = _others(holder)[0]
        site.network.separate([standby], [STORE, *_others(standby)])
        _misdirect(site, FLOATING, standby)
        working = _hardware_address(site, holder)
        await eventually(lambda: _sends_to(site, FLOATING) == working, "its return", interval=0.2)


# A standby's keepalived fails


@contextlib.contextmanager
def _unnoticed(site, machine):
    """copygate-portal sees only the result of the block."""
    os.kill(site.daemons[machine]["portal"].pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(site.daemons[machine]["portal"].pid, signal.SIGCONT)


def test_standby_takes_over_on_a_recreated_interface(site, target):
    standby = _others(site.holder())[0]
    before = _keepalived(site, standby)
    with _unnoticed(site, standby):
        site.network.replug(standby)
        site.network.add_ipv6(standby)
    site.move_address(standby)
    assert (site.holders(), _keepalived(site, standby)) == ([standby], before)


def _is_tentative(site, machine):
    return SUBNET6 in site.run(machine, "ip", "-6", "address", "show", "tentative")


def _make_tentative(site, machine, seconds):
    [own] = {ip for ip in site.addresses(machine) if ip.startswith(SUBNET6)} - {FLOATING6}
    site.sysctl(machine, "ipv6/conf/eth0/dad_transmits", str(seconds))
    for verb in ("delete", "add"):
        site.run(machine, "ip", "address", verb, with_prefix(own), "dev", "eth0")


def _holder_of_ipv4_only(site, volume):
    site.export(volume, ip=FLOATING6)
    site.healthy()
    if (machine := site.holder()) == site.holder(FLOATING6):
        site.copygate("iscsi", "unexport", volume, "--gateway", machine)
        site.holder(FLOATING6, other_than=machine)
        site.copygate("iscsi", "export", volume, "--floating", with_prefix(FLOATING6))
        site.healthy()
        time.sleep(ELECTION_S)
    assert site.holder(FLOATING6) != machine
    return machine


def test_standby_with_a_tentative_address_is_reported_and_then_takes_over(site, volume):
    standby = _holder_of_ipv4_only(site, volume)
    _make_tentative(site, standby, 15)
    wait_until(lambda: "is tentative" in str(site.status()["warnings"]), "the warning")
    site.healthy()
    site.move_address(standby)
    assert site.holder(FLOATING6) == standby


def test_failed_instance_is_reported_and_repaired_beside_a_held_address(site, volume):
    """keepalived 2.2.7 gives an instance up if it cannot bind its socket. 2.3 tries again."""
    standby = _holder_of_ipv4_only(site, volume)
    portal_said, gateway_said = _said(site, standby), _said(site, standby, "iscsi")
    with _unnoticed(site, standby):
        _make_tentative(site, standby, 2)
        os.kill(_keepalived(site, standby)[0], signal.SIGHUP)
        wait_until(lambda: not _is_tentative(site, standby), "a usable address", interval=0.2)
    if "v2.2." in site.daemons[standby]["portal"].log.read_text():
        wait_until(lambda: STUCK in gateway_said(), "the report", interval=0.2)
    site.healthy()
    assert (site.holders(), "giving up" in portal_said()) == ([standby], False)
    site.move_address(standby)
    assert site.holder(FLOATING6) == standby


def test_frozen_keepalived_of_a_standby_is_replaced(site, target):
    standby = _others(site.holder())[0]
    frozen = _keepalived(site, standby)
    for pid in frozen:
        os.kill(pid, signal.SIGSTOP)
    wait_until(lambda: not any(map(runs, frozen)), "the end of keepalived")
    site.move_address(standby)


def test_last_standby_without_a_link_is_a_fault_and_the_log_has_the_reason(site, target):
    holder = site.holder()
    said = _said(site, holder)
    site.run(holder, "ip", "link", "set", "eth0", "down")
    try:
        wait_until(lambda: f"address {FLOATING}: the interface eth0 has no link" in said(), "it")
        [standby] = {*_others(holder)} - {site.holder()}
        wait_until(lambda: "has lost a path" in str(site.status()["warnings"]), "the warning")
        site.daemons[standby]["portal"].stop()
        wait_until(lambda: "(and 1 more without a standby)" in _faults(site), "the fault")
    finally:
        site.power_off(holder)


# No holder, or two


def test_address_without_a_holder_is_a_fault(site, volume, target):
    for machine in GATEWAYS:
        site.daemons[machine]["portal"].stop()
    assert not site.holders()
    wait_until(lambda: f"/{volume} is not served" in _faults(site), "the fault")
    wait_until(lambda: "copygate-portal is not running" in _faults(site), "its reason")
    assert not _listed_holders(site, target)


async def test_blocked_vrrp_is_a_fault_and_damages_no_data(site, volume, target):
    async with writing(target) as hosts:
        await known_to_standbys(site, volume)
        for machine in GATEWAYS:
            site.run(machine, "nft", "-f", "-", stdin=NO_VRRP)
        await eventually(lambda: len(site.holders()) == 3, "three holders", interval=0.2)
        await to_thread(wait_until, lambda: "protocol 112" in _faults(site), "the fault")
        await hosts.progress()
        for machine in GATEWAYS:
            site.run(machine, "nft", "flush", "ruleset")
        await to_thread(site.holder)
        await to_thread(site.healthy)


async def test_fenced_holder_gets_the_lun_back_for_its_hosts(site, target):
    """A second holder, which these hosts cannot reach, takes the LUN only for a host of its own."""
    async with writing(target) as hosts:
        rival = _others(await to_thread(site.holder))[0]
        site.network.isolate(rival)
        site.network.mend(rival, STORE)
        await to_thread(wait_until, lambda: "several holders" in _faults(site), "the fault")
        assert rival not in await to_thread(_gateways_in, site, target, "active")
        logins = hosts.session.logins

        def write_at_rival():
            with contextlib.suppress(OSError), RawSession(portal(), target) as session:
                return _write(session) == scsi.GOOD
            return False

        await to_thread(wait_until, lambda: site.network.on(rival, write_at_rival), "a write")
        assert await hosts.node.disk.read(UNUSED, SECTOR) == DATA
        await hosts.progress()
        assert hosts.session.logins > logins
        site.network.heal()
        await to_thread(site.holder)


# One target port


async def _identity(node):
    """The standard data, every VPD page and the port groups."""

    async def ask(cdb):
        return await node.disk.execute(Command(cdb, in_length=255))

    pages = (await ask(scsi.inquiry(0)))[4:]
    assert {0x80, 0x83} <= {*pages}
    found = {page: await ask(scsi.inquiry(page)) for page in (None, *pages)}
    groups = scsi.port_groups_of(await ask(scsi.report_target_port_groups(255)))
    assert [(one.group, one.state) for one in groups] == [(1, scsi.ACTIVE_OPTIMIZED)]
    return found, groups


async def test_cluster_nodes_keep_their_disk_and_reservation_through_a_move(site, volume, target):
    other = await to_thread(site.export, f"{volume}-qemu")
    async with writing(target, qemu_url=url(other)) as hosts, windows(target, 2) as challenger:
        owner, identity = hosts.node, await _identity(hosts.node)
        await owner.register()
        assert await owner.reserve()
        async with owner.defending():
            await known_to_standbys(site, volume)
            challenge = asyncio.create_task(challenger.challenge(owner))
            await to_thread(site.power_off, site.holder(), after_acknowledging=True)
            assert not await challenge
            await hosts.progress()
            assert (await challenger.holder(), await challenger.keys()) == (owner.key, {owner.key})
            with pytest.raises(ReservationConflictError):
                await challenger.disk.write(UNUSED, DATA)
        assert await _identity(owner) == await _identity(challenger) == identity


async def test_exclusive_lun_keeps_its_host_and_refuses_another_through_a_move(site, volume):
    """The other host logs in all the time, so it is usually the first at the new holder."""
    target = await to_thread(site.export, volume, "--anyone")
    await to_thread(site.healthy)

    def is_refused():
        with wait_until(lambda: _try_login(target, timeout_s=1), "a login") as session:
            return _write(session) == scsi.RESERVATION_CONFLICT

    async with windows(target) as node:
        workload = Workload(node.disk, 0, seed=1, rest_s=REST_S)
        async with workload.running():
            await workload.progress(5)
            assert await to_thread(is_refused)
            await known_to_standbys(site, volume)
            await to_thread(site.power_off, site.holder(), after_acknowledging=True)
            assert await to_thread(is_refused)
            await workload.progress(5)
        await workload.verify(node.disk)
        assert await node.disk.read(UNUSED, SECTOR) == bytes(SECTOR)


def _reserve_out(session, action, key, new_key):
    answer = session.run(scsi.persistent_out(action), scsi.reserve_parameters(key, new_key))
    assert answer.status == scsi.GOOD, answer


async def test_export_gets_a_floating_address_only_without_hosts_and_foreign_keys(site, volume):
    site.copygate("volume", "create", volume, "1G")
    target, fixed = f"{PREFIX}:{volume}", portal(site.network.address("gw2"))
    words = ["--gateway", "gw2", "--group", "2", "--portal", fixed, "--allow-remote", "--anyone"]
    site.copygate("iscsi", "export", volume, *words, "--shared")
    site.healthy()
    convert = ["iscsi", "export", volume, "--floating", with_prefix(FLOATING)]

    def sessions():
        return json.loads(site.copygate("iscsi", "sessions", volume, "--json").stdout)["sessions"]

    with RawSession(fixed, target) as session:
        wait_until(lambda: _write(session) == scsi.GOOD, "a write")
        wait_until(sessions, "the session's report")
        assert "logged in" in site.copygate(*convert, status=BUSY).stderr
        _reserve_out(session, scsi.REGISTER_AND_IGNORE, 0, 7)
    wait_until(lambda: not sessions(), "the session's end")
    assert "reservation keys" in site.copygate(*convert, status=BUSY).stderr
    with RawSession(fixed, target) as session:
        _reserve_out(session, scsi.CLEAR, 7, 0)
    wait_until(lambda: not sessions(), "the session's end")
    site.copygate(*convert)
    site.healthy()
    async with writing(target) as hosts:
        await _restart_holder(site, volume)
        assert await hosts.node.disk.read(UNUSED, SECTOR) == DATA


# Addresses


@pytest.mark.parametrize("ip", [f"{SUBNET}.202", f"{SUBNET6}:202"], ids=["ipv4", "ipv6"])
def test_address_of_another_device_is_refused(site, volume, ip):
    options = ["nodad"] * (":" in ip)
    site.run(CLIENTS, "ip", "address", "add", with_prefix(ip), "dev", "eth0", *options)
    site.copygate("volume", "create", volume, "1G")
    words = ["iscsi", "export", volume, "--anyone", "--floating", with_prefix(ip)]
    assert "already in use" in site.copygate(*words, status=EXISTS).stderr
    assert not site.holders(ip)
    assert [*site.exports()] == [ANCHOR]


def _source_towards(ip):
    with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as probe:
        probe.connect((ip, 9))  # sends nothing
        return probe.getsockname()[0]


async def test_ipv6_address_moves_and_is_never_a_source(site, volume):
    target = site.export(volume, ip=FLOATING6)
    site.healthy()
    async with writing(target, ip=FLOATING6):
        await _power_off_holder(site, volume, FLOATING6, after_acknowledging=True)
        holder = await to_thread(site.holder, FLOATING6)
        nearest = f"{SUBNET6}:201"  # Linux prefers the source with the longest common prefix
        assert site.network.on(holder, lambda: _source_towards(nearest)) != FLOATING6


async def test_two_addresses_move_independently_and_leave_with_their_exports(site, volume, target):
    second = site.export(f"{volume}-second", ip=SECOND)
    site.healthy()
    async with writing(target) as first_hosts, writing(second, ip=SECOND) as second_hosts:
        for ip in (SECOND, FLOATING):
            lost = await _power_off_holder(site, volume, ip)
            await asyncio.gather(first_hosts.progress(), second_hosts.progress())
            await boot(site, lost)
    async with windows(target) as node:
        await to_thread(site.copygate, "iscsi", "unexport", f"{volume}-second")
        await eventually(lambda: not site.holders(SECOND), "the address to leave", interval=0.2)
        await node.disk.write(UNUSED, DATA)
        assert node.multipath.sessions[0].logins == 1


async def test_machines_are_removed_and_added_under_load(site, volume):
    """The address is left with one gateway, and later survives that gateway's loss."""
    target = site.export(volume, ip=SECOND)
    site.healthy()
    async with writing(target, ip=SECOND) as hosts:
        for _ in range(2):
            await known_to_standbys(site, volume)
            removed = await to_thread(site.holder, SECOND)
            await to_thread(site.copygate, "iscsi", "unexport", volume, "--gateway", removed)
            await eventually(lambda gone=removed: gone not in site.holders(SECOND), interval=0.2)
            await hosts.progress()
        last = await to_thread(site.holder, SECOND)
        await to_thread(site.healthy)
        assert [one["gateway"] for one in site.exports()[target]["gateways"]] == [last]
        await to_thread(site.daemons[last]["iscsi"].stop)
        await boot(site, last)
        await hosts.progress()
        logins = hosts.session.logins
        await to_thread(site.copygate, "iscsi", "export", volume, "--floating", with_prefix(SECOND))
        await to_thread(site.healthy)
        await asyncio.sleep(ELECTION_S)
        assert (site.holders(SECOND), hosts.session.logins) == ([last], logins)
        await _power_off_holder(site, volume, SECOND)


# Several exports, LUNs and snapshots


def test_exports_on_one_address_keep_a_common_gateway(site, volume):
    first, *others = GATEWAYS
    for name in (volume, f"{volume}b"):
        site.export(name, ip=SECOND)
    for gateway in others:
        site.copygate("iscsi", "unexport", f"{volume}b", "--gateway", gateway)
    done = site.copygate("iscsi", "unexport", volume, "--gateway", first, status=None)
    assert done.returncode
    assert "no other gateway serves all" in done.stderr
    site.copygate("iscsi", "export", f"{volume}b", "--floating", with_prefix(SECOND))
    site.copygate("iscsi", "unexport", volume, "--gateway", first)
    site.holder(SECOND, other_than=first)


@contextlib.asynccontextmanager
async def _disk(target, lun):
    path = SinglePath(Session(portal(), target, f"iqn.2026-11.test:lun{lun}", 0, Timers(), lun=lun))
    async with path.running():
        yield Disk(path, Timers())


async def _add_lun(site, target, lun, volume):
    words = ["iscsi", "export", volume, "--iqn", target, "--lun", str(lun), "--shared"]
    await to_thread(site.copygate, *words)
    await to_thread(site.healthy)


async def test_exports_and_luns_are_added_under_load_and_move_together(site, volume, target):
    secret = secret_file(site.sockets, "twelve-letters")
    async with writing(target) as hosts:
        holder = await to_thread(site.holder)
        await hosts.node.disk.write(UNUSED, DATA)
        await to_thread(site.copygate, "snapshot", "create", f"{volume}@before")
        await hosts.node.disk.write(UNUSED, bytes(SECTOR))
        with await to_thread(RawSession, portal(), target, lun=2) as earlier:
            await to_thread(site.copygate, "volume", "create", f"{volume}-lun", "1G")
            await _add_lun(site, target, 2, f"{volume}-lun")
            await to_thread(wait_until, lambda: _write(earlier) == scsi.GOOD, "the new LUN")
        await _add_lun(site, target, 3, f"{volume}@before")
        options = ["--chap", "win1", "--chap-secret-file", secret]
        guarded = await to_thread(site.export, f"{volume}-chap", *options)
        await to_thread(site.healthy)
        assert (site.holders(), hosts.session.logins) == ([holder], 1)
        async with (
            Qemu(url(target, 2)).running() as second,
            Qemu(url(guarded, login="win1%twelve-letters@")).running() as with_chap,
            _disk(target, 3) as snapshot,
        ):
            await _power_off_holder(site, volume)
            await asyncio.gather(second.progress(), with_chap.progress())
            assert await snapshot.read(UNUSED, SECTOR) == DATA
            refusal = await snapshot.multipath.execute(Command(scsi.write10(LBA, 1), DATA))
            assert refusal.key == scsi.DATA_PROTECT
            assert await to_thread(_try_login, guarded) is None


async def test_snapshots_during_a_move_have_every_acknowledged_write(site, volume, target):
    acknowledged, bounds = 0, []

    async def count(disk):
        nonlocal acknowledged
        for number in itertools.count(1):
            await disk.write(UNUSED, number.to_bytes(SECTOR, "big"))
            acknowledged = number
            await asyncio.sleep(0.02)

    async def snapshot():
        before = acknowledged
        await to_thread(site.copygate, "snapshot", "create", f"{volume}@s{len(bounds)}")
        bounds.append(range(before, acknowledged + 2))

    async with writing(target) as hosts:
        async with asyncio.TaskGroup() as tasks:
            counter = tasks.create_task(count(hosts.node.disk))
            for stop in (site.power_off, site.shut_down):
                await hosts.progress()
                await known_to_standbys(site, volume)
                holder = await to_thread(site.holder)
                await asyncio.gather(snapshot(), to_thread(stop, holder))
                await snapshot()
                await to_thread(site.holder)
                await snapshot()
                await boot(site, holder)
            counter.cancel()
        for number, expected in enumerate(bounds):
            await _add_lun(site, target, 2 + number, f"{volume}@s{number}")
            async with _disk(target, 2 + number) as disk:
                assert int.from_bytes(await disk.read(UNUSED, SECTOR), "big") in expected
