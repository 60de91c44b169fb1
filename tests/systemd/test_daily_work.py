# SPDX-License-Identifier: BSD-3-Clause
"""An upgrade and the exchange of disks, each with one command, under a multipath host's load.

With packages, the last release sets the cluster up. Otherwise the checkout is only marked as new.
"""

import contextlib
import itertools
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import scsi, smart
from support.machine_clients import Load
from support.machines import DISKS, disk_options, released_packages
from support.machines_killed import KILLED
from support.raw_iscsi import RawSession
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.timeout(40 * LIMIT_S)

RECONNECT_S = 15
ORDER = ["mds", *(f"chunkserver@disk{n + 1}" for n in range(DISKS)), "fs", "iscsi", "web"]
GUEST = "nbd+unix:///guest?socket=/run/copygate/nbd.sock"


class MultipathLoad(Load):
    """Keeps a session on each portal, and is slow to renew one. The loss of all is an error."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.longest_s, self._paths, self._lost_s = 0, {}, {}

    def _execute(self, cdb, data=b"", in_length=0):
        began = time.monotonic()
        while not self._stop.is_set():
            self._check_paths()
            if self._portal not in self._paths:
                self._portal = next(iter(self._paths))
            answer = self._send(cdb, data, in_length)
            if answer and answer.status == scsi.GOOD:
                self.longest_s = max(self.longest_s, time.monotonic() - began)
                return bytes(answer.data)
            if answer and answer.status != scsi.BUSY:
                assert answer.key in (scsi.NOT_READY, scsi.UNIT_ATTENTION), answer
                if answer.key == scsi.NOT_READY:
                    group = self.portals.index(self._portal) + 1
                    activation = scsi.set_groups_list([(scsi.ACTIVE_OPTIMIZED, group)])
                    self._send(scsi.set_target_port_groups(len(activation)), activation)
            self._stop.wait(0.2)
        raise InterruptedError

    def _send(self, cdb, data, in_length=0):
        session = self._paths[self._portal]
        task = session.submit(cdb, data, in_length=in_length)
        assert session.wait([task], 2 * LIMIT_S) or not session.connected, "a command hangs"
        return task.answer

    def _check_paths(self):
        for portal in self.portals:
            if (session := self._paths.get(portal)) is not None:
                session.pump()
                if not session.connected:
                    self._paths.pop(portal).close()
                    self._lost_s[portal] = time.monotonic()
            elif time.monotonic() > self._lost_s.get(portal, -RECONNECT_S) + RECONNECT_S:
                with contextlib.suppress(OSError):
                    self._paths[portal] = RawSession(portal, self._iqn, lun=self._lun)
        assert self._paths, "the host has lost all paths"

    def _disconnect(self):
        for session in self._paths.values():
            session.close()


def each(machines, function):
    with ThreadPoolExecutor() as pool:
        return list(pool.map(function, machines))


def use_guest(machine, verb):
    """The volume has chunks on every disk."""
    requests = " ".join(f"-c '{verb} -P {n + 1} {16 * n}M 4k'" for n in range(64))
    machine.run(f"qemu-io -f raw {requests} '{GUEST}'")


def set_up(network):
    """The fourth machine is no server, and has no administrator."""
    machines = network.add(1, 2, 3, 4, packages=network.packages and released_packages())
    one, two, three, four = machines
    config = "printf '[chunkserver]\\nwal_size = \"64M\"\\n' >/etc/copygate/copygate.toml"
    each(machines, lambda machine: machine.run(config))
    token = one.copygate(f"setup {disk_options()}")["token"]
    for machine in (two, three):
        machine.copygate(f"setup --join {disk_options()}", token)
    four.copygate(f"setup --join {disk_options()}", one.copygate("machine token")["token"])
    one.copygate("volume create vol1 1G")
    one.copygate("volume create guest 1G")
    use_guest(one, "write")
    portals = [f"{machine.address}:3260" for machine in (one, two)]
    for machine, portal in zip((one, two), portals, strict=True):
        made = machine.copygate(
            f"iscsi export vol1 --gateway {machine.name} --portal {portal} --allow-remote --anyone"
        )
    return machines, MultipathLoad(network, made["iqn"], made["lun"], portals)


def restarts(machine):
    """When each unit has last stopped and started, by a clock that all machines share."""
    options = "--value -pActiveExitTimestampMonotonic -pActiveEnterTimestampMonotonic"
    units = " ".join(f"copygate-{unit}" for unit in ORDER)
    times = list(map(int, machine.run(f"systemctl show {options} {units}").stdout.split()))
    spans = map(sorted, zip(times[::2], times[1::2], strict=True))
    return {unit: span for unit, span in zip(ORDER, spans, strict=True) if span[0]}


def upgrade(network, machines):
    one, two, three, four = machines
    began_us = time.monotonic() * 1e6
    each((one, four), lambda machine: machine.upgrade())
    if not network.packages:  # the versions are equal, so only an installation shows what is older
        each((two, three), lambda machine: machine.upgrade())

    four.run("systemctl stop copygate-chunkserver@disk2")
    wait_until(lambda: not one.status()["ready"], interval=1)
    advice = one.refusal("machine restart")
    assert "degraded" in advice
    four.run("systemctl start copygate-chunkserver@disk2")
    one.await_health()
    assert "copygate-mds" in one.follow(advice, "machine restart", "--dry-run")["steps"][0]
    assert restarts(one).get("mds", [0])[0] < began_us

    for machine in (four, one):
        assert "copygate-setup" in machine.copygate("machine restart")["steps"][-1]
    assert [unit for unit, span in restarts(one).items() if span[0] > began_us] == ["mds"]
    if network.packages:
        each((two, three), lambda machine: machine.upgrade())
    each((two, three), lambda machine: machine.copygate("machine restart"))
    for machine in machines:
        pending = "test -e /var/lib/copygate-setup/restart-deferred"
        wait_until(lambda: not machine.succeeds(pending), "the restarts", interval=5, limits=15)  # noqa: B023

    found = each(machines, restarts)
    del found[3]["chunkserver@disk2"]
    for spans in found[:3]:
        assert sorted(spans, key=spans.get) == ORDER
    spans = sorted((*span, unit) for spans in found for unit, span in spans.items())
    assert spans[0][0] > began_us
    assert [unit for _, _, unit in spans[:3]] == ["mds"] * 3
    assert all(first[1] < second[0] for first, second in itertools.pairwise(spans))
    for machine in one.copygate("machine list"):
        assert (machine["can_switch_off"], machine["needs_restart"]) == (True, False), machine
        assert "," not in machine["version"]
    assert not any(
        done["changed"] for done in each(machines, lambda m: m.copygate("machine restart"))
    )
    assert len(one.copygate("volume list")) == 3  # with the directory of the file systems


def disks(admin, machine):
    found = admin.copygate(f"machine info {machine.name}")["disks"]
    return {disk["id"]: disk for disk in found}


def exchange(machine, path):
    source = f"/disks/new{path.replace('/', '_')}"
    machine.run(f"""
        umount --lazy {path}
        mkdir {source}
        sed -i 's,^[^ ]* {path} ,{source} {path} ,' /etc/fstab
        systemctl daemon-reload
        mount {path}
    """)


def step_by_step(machine, words):
    """Kills the command after each of its steps, and returns how often."""
    machine.run("cat >/run/killed.py; rm -f /run/steps", KILLED)
    for count in range(10):
        done = machine.run(f"/opt/copygate/bin/python /run/killed.py {words}", check=False)
        print(done.stderr, end="", flush=True)
        if done.returncode not in (137, -9):
            return count, done
    raise AssertionError("the steps do not end")


def replace_failing_disk(admin, machine):
    """It still runs when it is unmounted."""
    for name, script in smart.programs(smart.FAILING).items():
        if name != "findmnt":
            machine.run(f"install /dev/stdin /usr/local/sbin/{name}", script)
    machine.run("systemctl is-active copygate-disk-health.timer")
    machine.run("systemctl start copygate-disk-health; rm /usr/local/sbin/*")
    warning = f"the disk at /mnt/d1 on {machine.name} (Hitachi"
    assert warning in " ".join(admin.status()["warnings"])
    assert smart.FAILING_SERIAL in machine.refusal("disk replace /mnt/d1")

    before = disks(admin, machine)
    exchange(machine, "/mnt/d1")
    assert len(machine.copygate("disk replace /mnt/d1 --dry-run")["steps"]) == 5
    assert not machine.run("ls -A /mnt/d1").stdout
    count, done = step_by_step(machine, "disk replace /mnt/d1")
    assert (count >= 4, done.returncode) == (True, 0), done.stderr
    after = disks(admin, machine)
    assert (len(after), len(after.keys() & before.keys())) == (DISKS, DISKS - 1)
    assert warning not in " ".join(admin.status()["warnings"])


def replace_dead_disk(admin, machine):
    """Its unit waits for a disk, and starts on the new one by itself."""
    machine.run("""
        sed -i 's,^[^ ]* /mnt/d2 ,/proc/absent /mnt/d2 ,' /etc/fstab
        systemctl daemon-reload
        umount --lazy /mnt/d2
        systemctl kill --signal=KILL copygate-chunkserver@disk2
    """)

    def advice():
        return re.search(r"copygate (disk replace \S+)", admin.advice())

    steps, command = wait_until(advice, "the advice", interval=1).group(0, 1)
    assert "no disk is mounted" in machine.refusal(command)
    assert sum(one["can_switch_off"] for one in admin.copygate("machine list")) <= 2
    machine.run("mount -t tmpfs none /mnt/d2")
    exchange(machine, "/mnt/d2")
    wait_until(lambda: len(disks(admin, machine)) > DISKS, "the new chunkserver", interval=2)
    assert machine.follow(steps, "disk replace")["survives_machine_loss"]
    assert not machine.copygate(command)["changed"]
    assert len(disks(admin, machine)) == DISKS


def remove_and_add_disk(admin, machine):
    count, done = step_by_step(machine, "disk remove /mnt/d1")
    assert (count >= 4, "not a data disk" in done.stderr) == (True, True), done.stderr
    assert len(disks(admin, machine)) == DISKS - 1
    machine.run("systemctl restart copygate-setup")
    assert not machine.copygate("setup")["changed"]
    assert not machine.succeeds("systemctl is-enabled copygate-chunkserver@disk1")
    machine.add_disk("/mnt/d4")
    advice = machine.refusal("setup --adopt")
    assert machine.follow(advice, "disk add", "/mnt/d4")["survives_machine_loss"]
    wait_until(lambda: len(disks(admin, machine)) == DISKS, "the new disk", interval=1)


def test_upgrade_and_disk_changes_cost_a_multipath_host_no_error(network):
    with network:
        machines, load = set_up(network)
        one, two, three, four = machines
        with load:
            load.check()
            upgrade(network, machines)
            load.check()
            print(f"the longest command of the upgrade took {load.longest_s:.1f} s", flush=True)
            replace_failing_disk(one, four)
            replace_dead_disk(one, two)
            remove_and_add_disk(one, three)
            load.check()
        one.await_health()
        use_guest(three, "read")
