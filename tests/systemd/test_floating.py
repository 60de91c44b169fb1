# SPDX-License-Identifier: BSD-3-Clause
"""A floating iSCSI address through the life of a cluster, under the load of a host without MPIO.

With packages, the last release sets the cluster up.
"""

import contextlib
import re
import time

import pytest
from support import scsi
from support.machine_clients import Load
from support.machines import boot, disk_options, released_packages
from support.raw_iscsi import RawSession
from support.stored_machines import SMALL_LOG, each
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.timeout(30 * LIMIT_S)

ADDRESS = "10.0.0.50"
EXPORT = f"iscsi export vol1 --floating {ADDRESS}/24 --anyone"
JOIN = f"setup --join {disk_options()}"
PORTAL = "copygate-portal"


class SinglePathLoad(Load):
    """It logs in again only when its connection is reset, and accepts no failed command."""

    longest_s = 0

    def _execute(self, cdb, data=b"", in_length=0):
        began = time.monotonic()
        while not self._stop.is_set():
            answer = None
            with contextlib.suppress(OSError):
                if self._session is None:
                    self._session = RawSession(self.portals[0], self._iqn, lun=self._lun)
                task = self._session.submit(cdb, data, in_length=in_length)
                is_done = self._session.wait([task], LIMIT_S)
                assert is_done or not self._session.connected, "a command hangs"
                answer = task.answer
            if answer is None:
                self._disconnect()
            elif answer.status == scsi.GOOD:
                self.longest_s = max(self.longest_s, time.monotonic() - began)
                return bytes(answer.data)
            else:
                assert answer.status == scsi.BUSY or answer.key == scsi.UNIT_ATTENTION, answer
            self._stop.wait(0.2)
        raise InterruptedError

    def check_after(self, event):
        self.check()
        print(f"{event}: the longest command took {self.longest_s:.1f} s", flush=True)
        self.longest_s = 0


def shown(machine, name):
    return machine.run(f"systemctl show -P {name} {PORTAL}").stdout.strip()


def has_address(machine):
    return machine.is_on and machine.succeeds(f"ip address | grep -F ' {ADDRESS}/'")


def settle(machines):
    """Returns the holder, once the cluster is healthy and names the machine with the address."""
    admin = machines[0]

    def holder():
        [export] = admin.copygate("iscsi list")["exports"]
        named = [one["gateway"] for one in export["gateways"] if one["holds_address"]]
        found = [one for one in machines if has_address(one)]
        is_safe = all(one["can_switch_off"] for one in admin.copygate("machine list"))
        return is_safe and len(found) == 1 and named == [found[0].name] and found[0]

    admin.await_health()
    return wait_until(holder, "one holder", interval=1)


def check_last_stop(machine):
    """The address has left before the gateway began to close its sessions."""
    journal = machine.run(f"journalctl -o cat -u {PORTAL} -u copygate-iscsi").stdout
    order = ["Stopped Keepalived", f"Stopped {PORTAL}", "Stopping copygate-iscsi"]
    assert re.findall("|".join([*order, "left behind"]), journal)[-3:] == order, journal


def upgrade(machines):
    each(machines, lambda machine: machine.upgrade())
    each(machines, lambda machine: machine.copygate("machine restart"))
    pending = "test -e /var/lib/copygate-setup/restart-deferred"
    wait_until(lambda: not any(m.succeeds(pending) for m in machines), interval=5, limits=15)


def set_up(network):
    """The third machine lacks keepalived."""
    machines = network.add(1, 2, 3, packages=network.packages and released_packages())
    each(machines, lambda machine: machine.run("cat >/etc/copygate/copygate.toml", SMALL_LOG))
    machines[2].run("mv /usr/sbin/keepalived /root")
    token = machines[0].copygate(f"setup {disk_options()}")["token"]
    for machine in machines[1:]:
        machine.copygate(JOIN, token)
    if network.packages:
        upgrade(machines)
    return machines


def check_quiet_unit(machine):
    wait_until(lambda: shown(machine, "ActiveState") == "active", PORTAL)
    assert shown(machine, "NRestarts") == "0"
    status = machine.run(f"cat /proc/{shown(machine, 'MainPID')}/status").stdout
    assert re.findall(r"Cap(?:Eff|Bnd):\s0*(\w+)", status) == ["3000", "3000"]
    assert not re.search(r"Uid:\s0\s", status)
    assert not machine.succeeds(f"journalctl -u {PORTAL} | grep -E 'WARNING|ERROR'")


def extend(admin, count):
    def attempt():
        made = admin.copygate(EXPORT)
        return len(made["paths"]) == count and made

    return wait_until(attempt, f"{count} gateways", interval=1)


def export(network, machines):
    one, _, three = machines
    one.copygate("volume create vol1 1G")
    assert "apt install keepalived" in str(one.copygate(EXPORT)["omitted"])
    three.run("mv /root/keepalived /usr/sbin")
    made = extend(one, 3)
    return SinglePathLoad(network, made["iqn"], made["lun"], [f"{ADDRESS}:3260"])


def check_setup(holder):
    assert not holder.copygate("setup")["changed"]
    assert "not an address" in holder.refusal(f"setup --address {ADDRESS} --dry-run")


def kill_unit(holder):
    """No later start can remove the address."""
    holder.run(f"""
        mkdir /run/systemd/system/{PORTAL}.service.d
        printf '[Service]\\nRestartSec=1h\\n' >/run/systemd/system/{PORTAL}.service.d/test.conf
        systemctl daemon-reload
        kill -STOP $(cat /run/copygate-iscsi-portal/*pid)
        kill -KILL $(cat /run/copygate-iscsi-portal/*pid) {shown(holder, "MainPID")}
    """)
    wait_until(lambda: shown(holder, "SubState") == "auto-restart", "the end of the unit")
    holder.run(f"systemctl stop {PORTAL}; rm -r /run/systemd/system/{PORTAL}.service.d")
    assert not has_address(holder)
    holder.run("systemctl daemon-reload")


def freeze_unit(holder):
    frozen = shown(holder, "MainPID")
    holder.run(f"kill -STOP {frozen}")
    wait_until(lambda: shown(holder, "MainPID") not in ("0", frozen), "the watchdog", interval=1)


def add_and_remove_machine(network, machines):
    """It is first a container that lacks a capability."""
    one, [four] = machines[0], network.add(4)
    four.run("cat >/etc/copygate/copygate.toml", SMALL_LOG)
    four.dropped = "-net_raw"
    four.shut_down()
    boot(four)
    four.copygate(JOIN, one.copygate("machine token")["token"])
    wait_until(lambda: shown(four, "ConditionTimestamp"), f"the start of {PORTAL}")
    assert (shown(four, "ConditionResult"), shown(four, "ActiveState")) == ("no", "inactive")
    four.dropped = one.dropped
    four.shut_down()
    boot(four)
    wait_until(lambda: shown(four, "ActiveState") == "active", PORTAL)
    extend(one, 4)
    settle([*machines, four])
    [advice] = re.findall(r"iscsi unexport .*", one.refusal("machine remove node4"))
    one.copygate(advice.replace("VOLUME", "vol1"))
    one.copygate("machine remove node4")
    four.shut_down()


def test_host_without_multipath_gets_no_error_while_machines_and_units_stop(network):
    with network:
        machines = set_up(network)
        each(machines, check_quiet_unit)
        with export(network, machines) as load:
            load.check_after("the first login")
            check_setup(holder := settle(machines))

            for verb in ("restart", "stop"):
                holder.run(f"systemctl {verb} copygate-iscsi")
                check_last_stop(holder)
                load.check_after(f"systemctl {verb}")
                holder.run("systemctl start copygate-iscsi")
                holder = settle(machines)

            kill_unit(holder)
            load.check_after("a killed unit")
            holder.run(f"systemctl start {PORTAL}")
            freeze_unit(settle(machines))
            load.check_after("a frozen unit")

            (holder := settle(machines)).shut_down()
            load.check_after("a planned reboot")
            boot(holder)
            check_last_stop(holder)
            assert settle(machines) != holder

            (holder := settle(machines)).cut()
            load.check_after("a power-off")
            boot(holder)
            settle(machines)

            upgrade(machines)
            load.check_after("a rolling restart")
            add_and_remove_machine(network, machines)
            load.check_after("a fourth machine")
            holder = settle(machines)
            assert (holder.status()["faults"], holder.status()["security"]) == ([], "secured")
            assert not any(one["needs_restart"] for one in holder.copygate("machine list"))

            if network.packages:
                holder.run("apt-get remove --yes copygate-tgt")
                assert (shown(holder, "ActiveState"), has_address(holder)) == ("inactive", False)
                load.check_after("the removal of the package")
