# SPDX-License-Identifier: BSD-3-Clause
"""The current build runs two data machines and a witness that a release has set up.

In each tests/golden/witness-COMMIT.tar.xz, node1 holds the grants of all copysets. node2 lacks a
write that has left node1's log, and that only node1's saved record of changes names. A second
volume is exported at a floating address.

support/stored_machines.py explains how to write an archive.
"""

import re
import sys
import tempfile
from pathlib import Path

import pytest
from support import scsi, stored_machines
from support.machine_clients import Load
from support.raw_iscsi import RawSession
from support.stored_machines import GUEST, each
from support.tools import ROOT, run
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.timeout(30 * LIMIT_S)

ARCHIVES = ("2a18b7a1",)
MIB = 1 << 20
CHUNK = 16 * MIB
CONFIG = '[chunkserver]\nwal_size = "16M"\n'
ADDRESS = "10.0.0.50"
PORTAL = f"{ADDRESS}:3260"
EXPORTED_AT = 2 * MIB  # beyond the blocks of Load


def add_machines(network):
    return [*network.add(1, 2, disks=1), *network.add(3, disks=0)]


def await_sole_copy(machine, *, online):
    """node1 holds every grant."""

    def is_reported():
        pool = machine.status().get("pools", [{}])[0]
        copies = [(c["machine"], c["online"], c["copysets"]) for c in pool.get("sole_copies", ())]
        return copies == [("node1", online, pool.get("copysets"))]

    wait_until(is_reported, "all grants at node1", interval=1)


# ---- What the release does


def set_up(machines):
    one, two, three = machines
    stored_machines.hide_disk_ids(machines)
    for machine in machines:
        machine.run("mkdir -p /etc/copygate; cat >/etc/copygate/copygate.toml", CONFIG)
    token = one.copygate("setup --disk /mnt/d1")["token"]
    two.copygate("setup --join --disk /mnt/d1", token)
    three.copygate("setup --join --witness", token)
    one.await_health()


def export(machine):
    machine.copygate("volume create vol1 4M")
    uri = GUEST.replace("guest", "vol1")
    machine.run(f"qemu-io -f raw -c 'write -P 6 {EXPORTED_AT} 4k' '{uri}'")
    words = f"iscsi export vol1 --floating {ADDRESS}/24 --anyone"
    wait_until(lambda: len(machine.copygate(words)["paths"]) == 2, "both gateways", interval=1)


def outdate(one, two):
    one.copygate("volume create guest 32M")
    one.copygate("volume create filler 1M")
    one.run(f"qemu-io -f raw -c 'write -P 1 0 32M' '{GUEST}'")
    one.await_health()
    two.run("systemctl stop copygate-chunkserver@disk1")
    one.run(f"qemu-io -f raw -c 'write -P 2 0 4k' '{GUEST}'")
    # Twice the size of the log, in writes that are too small to bypass it.
    filler = GUEST.replace("guest", "filler")
    one.run(f"qemu-img bench -f raw -w --pattern=7 -d 4 -s 32k -c 1024 '{filler}'")
    await_sole_copy(one, online=True)


def make(archive):
    with tempfile.TemporaryDirectory() as name:
        with stored_machines.lasting_network(Path(name)) as network:
            one, two, _ = machines = add_machines(network)
            set_up(machines)
            export(one)
            outdate(one, two)
            each(machines, lambda machine: machine.run("systemctl stop 'copygate*.timer'"))
            stored_machines.pack(machines)
            one.run("find /mnt/d1 -name changes | grep .")
        stored_machines.compress(archive, network.shared, [f"{m.name}.tar" for m in machines])


# ---- What the current build finds


def copied_bytes(machine):
    [disk] = (one for one in machine.status()["chunkservers"] if one["server"] == machine.name)
    page = machine.run(f"curl --fail http://{disk['address']}/metrics").stdout
    return float(re.search(r"^copygate_chunkserver_copied_bytes_total (.+)", page, re.M)[1])


def await_address(*machines):
    def holders():
        return sum(one.succeeds(f"ip address | grep -F ' {ADDRESS}/'") for one in machines)

    wait_until(lambda: holders() == 1, "one holder of the address", interval=1)


def read_exported(iqn, lun):
    with RawSession(PORTAL, iqn, lun=lun) as session:
        return session.run(scsi.read10(EXPORTED_AT // 512, 8), in_length=4096).data


@pytest.mark.parametrize("commit", ARCHIVES)
def test_released_pair_keeps_its_grants_changes_and_floating_address(network, commit):
    run("tar", "-C", network.shared, "-xf", ROOT / f"tests/golden/witness-{commit}.tar.xz")
    with network:
        one, two, three = machines = add_machines(network)
        stored_machines.unpack(machines)
        stored_machines.start([two, three])
        await_sole_copy(two, online=False)
        outdated = two.run(f"timeout 5 qemu-io -f raw -r -c 'read 0 4k' '{GUEST}'", check=False)
        assert "read 4096/4096" not in outdated.stdout

        stored_machines.start([one])
        one.await_health()
        wait_until(lambda: one.succeeds("copygate machine info node1 --check"), interval=1)
        assert 0 < copied_bytes(two) < CHUNK, "without the record, whole chunks are copied"
        assert not three.copygate("setup --join --witness")["changed"]

        [exported] = one.copygate("iscsi list")["exports"]
        [unit] = exported["luns"]
        await_address(one, two)
        with Load(network, exported["iqn"], unit["lun"], [PORTAL]) as load:
            load.check()
            one.cut()
            await_address(two)
            load.check()
        assert network.call(lambda: read_exported(exported["iqn"], unit["lun"])) == b"\6" * 4096
        stored_machines.check_guest(two)


if __name__ == "__main__":
    make(Path(sys.argv[1]).absolute())
