# SPDX-License-Identifier: BSD-3-Clause
"""Linux's initiator, with Debian's timers and no multipath, follows a floating address.

The guest is bridged to the gateways through a tap device. So its own TCP and ARP meet the failures,
which QEMU's user networking would hide.
"""

import re

import pytest
from chaos.floating import site as sites
from chaos.floating.site import CLIENTS, FULL, GATEWAYS
from chaos.network import SUBNET
from support import iscsi_guest, machine, vm
from support.tools import run

_MISSING = sites.missing() or iscsi_guest.missing()
pytestmark = [
    pytest.mark.vm,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(_MISSING), reason=str(_MISSING)),
]

_MAC = "52:54:00:00:71:64"

# Each write goes to a new place, so the last pass finds any acknowledged write that was lost.
_LOAD = """
import itertools, mmap, os, random, sys, time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

SIZE, WORKERS = 32768, 4
disk = os.open(sys.argv[1], os.O_RDWR | os.O_DIRECT)
places, ended, commands = itertools.count(), [], Path("/tmp/command")

def check(buffer, place):
    assert os.preadv(disk, [buffer], place * SIZE) == SIZE
    assert buffer[:] == random.Random(place).randbytes(SIZE), f"place {place} is wrong"

def work():
    buffer = mmap.mmap(-1, SIZE)
    while not Path("/tmp/stop").exists():
        place = next(places)
        buffer[:] = random.Random(place).randbytes(SIZE)
        assert os.pwrite(disk, buffer, place * SIZE) == SIZE
        check(buffer, place)
        ended.append(time.monotonic())
        time.sleep(0.2)

with ThreadPoolExecutor(WORKERS) as pool:
    jobs = [pool.submit(work) for _ in range(WORKERS)]
    while not all(job.done() for job in jobs):
        if any(job.done() for job in jobs):
            Path("/tmp/stop").touch()
        if commands.exists():
            goal = len(ended) + 40
            while len(ended) < goal and not any(job.done() for job in jobs):
                time.sleep(0.1)
            times, ended[:] = sorted(ended), ended[-1:]
            pause = max(b - a for a, b in zip(times, times[1:]))
            print(f"GUEST-{commands.read_text().strip()}: {pause:.1f}", flush=True)
            commands.unlink()
        time.sleep(0.1)
for job in jobs:
    job.result()
buffer, count = mmap.mmap(-1, SIZE), next(places)
for place in range(count):
    check(buffer, place)
print(f"GUEST-verified: {count}")
"""

_SCRIPT = """
cp /tmp/defaults.conf /etc/iscsi/iscsid.conf
lan=$(basename $(dirname $(grep -l {mac} /sys/class/net/*/address)))
ip link set $lan up
ip address add {subnet}.100/24 dev $lan
disk=$(sh {folder}/connect.sh | awk '{{print $NF}}')
show timers "$(cat /sys/class/iscsi_session/*/recovery_tmo \\
    /sys/class/iscsi_connection/*/{{recv,ping}}_tmo)"
python3 {folder}/load.py $disk & job=$!
# Waits for more writes, and shows the longest pause since the last call.
progress() {{
    echo $1 > /tmp/next
    mv /tmp/next /tmp/command
    while [ -e /tmp/command ]; do kill -0 $job; sleep 0.5; done
}}
progress before
host power_off
progress power_off
host boot
progress boot
host shut_down
progress shut_down
touch /tmp/stop
wait $job
quiet_kernel
"""


def _bridge_guests(site, monkeypatch):
    """Gives guests a second card, in the network of the gateways."""
    address = f"{site.network.address(CLIENTS)}/24"
    for command in (
        "link add lan type bridge",
        "tuntap add guest mode tap",
        "link set guest master lan up",
        "link set eth0 master lan",
        f"address del {address} dev eth0",
        f"address add {address} dev lan",
        "link set lan up",
    ):
        run(*site.network.argv(CLIENTS, ["ip", *command.split()]))
    card = ["-nic", f"tap,ifname=guest,script=no,downscript=no,model=virtio-net-pci,mac={_MAC}"]
    plain = machine.command
    monkeypatch.setattr(machine, "command", lambda *a, **k: [*plain(*a, **k), *card])


def _give_all_roles_to_one_machine(site):
    leader = site.mds_leader()
    others = [one for one in GATEWAYS if one != leader]
    for one in others:
        site.daemons[one]["portal"].stop()
    assert site.holder() == leader
    for one in others:
        site.boot(one)()
    site.healthy()
    return leader


def test_data_survive_a_power_off_of_the_leading_holder_and_a_planned_stop(tmp_path, monkeypatch):
    def power_off():
        site.lead_etcd(first)
        assert site.holder() == site.mds_leader() == first
        site.power_off(first, after_acknowledging=True)

    def boot():
        site.boot(first)()
        site.healthy()

    with sites.running(tmp_path / "site", FULL) as site, site.network.entered(CLIENTS):
        _bridge_guests(site, monkeypatch)
        target = site.export("disk")
        first = _give_all_roles_to_one_machine(site)
        connect = site.copygate("iscsi", "connect-script", "disk", "--for", "linux").stdout
        (tmp_path / "connect.sh").write_text(connect)
        (tmp_path / "load.py").write_text(_LOAD)
        script = "cp /etc/iscsi/iscsid.conf /tmp/defaults.conf\n" + iscsi_guest.prelude(target)
        script += _SCRIPT.format(mac=_MAC, subnet=SUBNET, folder=tmp_path)
        actions = {"power_off": power_off, "boot": boot}
        actions["shut_down"] = lambda: site.shut_down(site.holder())
        output = vm.Guest(script, tmp_path, actions=actions).wait(600)
    shown = dict(re.findall(r"^GUEST-(\w+): (.*)$", output, re.MULTILINE))
    print(f"pauses: power-off {shown['power_off']} s, planned stop {shown['shut_down']} s")
    assert shown["timers"] == "120 5 5"
    assert int(shown["verified"]) >= 160
