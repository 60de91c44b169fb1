# SPDX-License-Identifier: BSD-3-Clause
"""The current build runs, and changes, a cluster that a release's `copygate setup` has made.

Each tests/golden/setup-COMMIT.tar.xz has Copygate's files of three machines: setup's state, the
configuration, the units' drop-ins, identities, etcd, the disks and the NBD server's clients.

To write an archive, copy tests/support and tests/systemd into a built checkout of the release, and
run as root:

    PYTHONPATH=tests .venv/bin/python -P tests/systemd/test_stored_setup.py ARCHIVE

The keys in the archives protect nothing else. Their certificates expire from December 2036.
"""

import json
import sys
import tempfile
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.machine_clients import Mailbox
from support.machines import HOST, Network, disk_options
from support.tools import ROOT, run
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.timeout(30 * LIMIT_S)

ARCHIVES = ("de8bc43a",)
# The copy turns preallocated space into holes.
PACK = """
mkdir /run/copy
cd /
cp -a --parents --sparse=always etc/copygate etc/systemd/system/copygate*.d \\
    etc/systemd/system/*/copygate* var/lib/copygate* root/.config/copygate disks/_mnt_d* /run/copy
cd /run/copy
tar --sparse -cf /shared/$(cat /etc/hostname).tar *
"""
CONFIG = """\
# A comment of the administrator.
[chunkserver]
wal_size = "64M"
[backup]
key_file = "/etc/copygate/own.key"
"""
KEY = "5a" * 32
LOCAL = "nbd+unix:///guest?socket=/run/copygate/nbd.sock"
# Over TCP a client is known by its address, which a reboot does not change.
TCP = "127.0.0.1:10809"
MAIL_STATE = "/var/lib/copygate-report/mail.json"
LONG_LIFETIMES = """
import datetime
from gateway.mds.security import authority
from gateway.setup import etcd
authority.LIFETIME_S = authority.LIFETIME_MAX_S
etcd.LIFETIME = datetime.timedelta(seconds=authority.LIFETIME_MAX_S)
"""


def each(machines, function):
    with ThreadPoolExecutor() as pool:
        list(pool.map(function, machines))


def add_machines(network):
    (network.shared / "backups").mkdir()
    machines = network.add(1, 2, 3, disks=1)
    share = "echo /shared/backups /mnt/backups none bind >>/etc/fstab"
    each(machines, lambda one: one.run(f"{share}; mkdir /mnt/backups; mount /mnt/backups"))
    machines[0].add_disk("/mnt/d2")
    return machines


def hold(machine, uri, pattern):
    """Starts a client that writes the volume, and then keeps it open."""
    log = f"/run/client-{pattern}.log"
    client = f"stdbuf -oL qemu-io -f raw -c 'write -P {pattern} 0 4k' -c 'sleep 3600000' '{uri}'"
    machine.run(f"systemd-run -p StandardOutput=file:{log} {client}")
    wait_until(lambda: machine.succeeds(f"grep wrote {log}"), "the client's write")


def state(machine):
    """The content of setup's files, by name."""
    names = ("machine", "applied", "cluster")
    paths = {name: f"/var/lib/copygate-setup/{name}.json" for name in names}
    found = {name: json.loads(machine.run(f"cat {path}").stdout) for name, path in paths.items()}
    return found | {"config": tomllib.loads(machine.run("cat /etc/copygate/copygate.toml").stdout)}


# ---- What the release does


def set_up(machines):
    one, two, three = machines
    for machine in machines:
        machine.run("mount -t tmpfs none /sys/dev/block")  # hides the ID of the host's disk
        machine.run("mkdir -p /etc/copygate; cat >/etc/copygate/copygate.toml", CONFIG)
    one.run("install -m 600 -o copygate /dev/stdin /etc/copygate/own.key", KEY)
    three.run(f"echo LISTEN=tcp:{TCP} >/etc/copygate/nbd.env")
    token = one.copygate(f"setup {disk_options(2)}")["token"]
    for machine in (two, three):
        machine.copygate(f"setup --join {disk_options(1)}", token)
    one.copygate("setup --backup-target /mnt/backups")
    one.copygate(
        f"setup --mail-to a@example.com --mail-from b@example.com --smtp {HOST} --smtp-tls none"
    )
    enabled = "systemctl is-enabled copygate-report.timer"
    each(machines, lambda machine: wait_until(lambda: machine.succeeds(enabled), interval=1))
    one.await_health()


def make(archive):
    with tempfile.TemporaryDirectory() as name:
        network = Network(Path(name))
        command = network.shared / "copygate"
        command.write_text(command.read_text().replace("\nmain()", f"{LONG_LIFETIMES}main()"))
        with network, Mailbox(network):
            one, two, three = machines = add_machines(network)
            set_up(machines)
            one.copygate("volume create guest 32M")
            one.run(f"qemu-io -f raw -c 'write -P 1 15M 2M' '{LOCAL}'")
            hold(three, f"nbd://{TCP}/guest", 2)
            one.run("systemctl start copygate-report")
            each(machines, lambda machine: machine.run("systemctl stop 'copygate*.timer'"))
            three.run("systemctl stop copygate-nbd; ls /var/lib/copygate-nbd/clients-*")
            two.run(f"rm -f {MAIL_STATE}")
            each(machines, lambda machine: machine.run("systemctl stop 'copygate*'"))
            each(machines, lambda machine: machine.run(PACK))
        names = (f"{machine.name}.tar" for machine in machines)
        run("tar", "-C", network.shared, "-cJf", archive, *names, timeout=5 * LIMIT_S)


# ---- What the current build finds


def contains(found, stored):
    """A later release may add keys and units."""
    if isinstance(stored, dict):
        return all(key in found and contains(found[key], value) for key, value in stored.items())
    if isinstance(stored, list):
        return len(found) >= len(stored) and all(map(contains, found, stored))
    return found == stored


def check_settings(machines, stored):
    one, two, _ = machines
    # node2 must get these from the records in the MDS.
    two.run("systemctl stop copygate-setup; rm -r /var/lib/copygate-setup/cluster.json")
    two.run("rm -r /etc/copygate/shared")
    each(machines, lambda machine: machine.copygate("setup"))
    for machine in machines:
        del stored[machine]["cluster"]["revision"]
        assert contains(state(machine), stored[machine]), machine.name
    assert two.run("cat /etc/copygate/shared/backup.key").stdout == KEY
    assert CONFIG.splitlines()[0] in one.run("cat /etc/copygate/copygate.toml").stdout
    two.run("systemctl start copygate-report")
    assert two.run(f"cat {MAIL_STATE}").stdout == one.run(f"cat {MAIL_STATE}").stdout


def check_lost_client_stays_fenced(one, three):
    one.run(f"qemu-io -f raw -r -c 'read -P 2 0 4k' -c 'read -P 1 15M 2M' '{LOCAL}'")
    hold(one, LOCAL, 3)
    returned = three.run(f"qemu-io -f raw -c 'write -P 4 0 4k' nbd://{TCP}/guest", check=False)
    assert "write failed" in returned.stdout, returned.stdout + returned.stderr
    one.run(f"qemu-io -f raw -r -c 'read -P 3 0 4k' '{LOCAL}'")


@pytest.mark.parametrize("commit", ARCHIVES)
def test_cluster_of_a_released_setup_keeps_its_data_settings_and_fences(network, commit):
    run("tar", "-C", network.shared, "-xf", ROOT / f"tests/golden/setup-{commit}.tar.xz")
    with network:
        one, _, three = machines = add_machines(network)
        each(machines, lambda machine: machine.run(f"tar -C / -xf /shared/{machine.name}.tar"))
        stored = {machine: state(machine) for machine in machines}
        # The timers stay off, so that only the test runs their jobs.
        start = "systemctl daemon-reload; systemctl start --no-block multi-user.target\n"
        start += "systemctl stop 'copygate*.timer'"
        each(machines, lambda machine: machine.run(start))
        one.await_health()
        check_settings(machines, stored)
        check_lost_client_stays_fenced(one, three)

        three.add_disk("/mnt/d2")
        assert three.copygate("setup --disk /mnt/d2")["survives_machine_loss"]
        wait_until(lambda: len(one.status()["chunkservers"]) == 5, "the new disk", interval=1)


if __name__ == "__main__":
    make(Path(sys.argv[1]).absolute())
