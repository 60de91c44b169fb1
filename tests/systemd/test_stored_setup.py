# SPDX-License-Identifier: BSD-3-Clause
"""The current build runs, and changes, a cluster that a release's `copygate setup` has made.

Each tests/golden/setup-COMMIT.tar.xz has Copygate's files of three machines: setup's state, the
configuration, the units' drop-ins, identities, etcd, the disks and the NBD server's clients.
From 266153f2 on, it also has a replaced disk and an export on all gateways.

support/stored_machines.py explains how to write an archive.
"""

import json
import sys
import tempfile
import tomllib
from pathlib import Path

import pytest
from support import stored_machines
from support.machine_clients import Load, Mailbox
from support.machines import HOST, disk_options
from support.stored_machines import GUEST, SMALL_LOG, add_machines, each
from support.tools import ROOT, run
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.timeout(30 * LIMIT_S)

ARCHIVES = ("2a18b7a1", "266153f2", "de8bc43a")
CONFIG = f"""\
# A comment of the administrator.
{SMALL_LOG}[backup]
key_file = "/etc/copygate/own.key"
"""
KEY = "5a" * 32
# Over TCP a client is known by its address, which a reboot does not change.
TCP = "127.0.0.1:10809"
MAIL_STATE = "/var/lib/copygate-report/mail.json"
REPLACE_DISK = "disk replace /mnt/d2"
EXPORT = "iscsi export vol1 --all-gateways --network 10.0.0.0/24 --allow-remote --anyone"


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
    stored_machines.hide_disk_ids(machines)
    for machine in machines:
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


def replace_disk(machine):
    machine.run("""
        systemctl stop copygate-chunkserver@disk2
        rm -r /mnt/d2/copygate
    """)
    assert machine.copygate(REPLACE_DISK)["changed"]
    machine.await_health()


def make(archive):
    with tempfile.TemporaryDirectory() as name:
        network = stored_machines.lasting_network(Path(name))
        with network, Mailbox(network):
            one, two, three = machines = add_machines(network)
            set_up(machines)
            one.copygate("volume create guest 32M")
            one.copygate("volume create vol1 32M")
            one.run(f"qemu-io -f raw -c 'write -P 1 15M 2M' '{GUEST}'")
            replace_disk(one)
            one.copygate(EXPORT)
            hold(three, f"nbd://{TCP}/guest", 2)
            one.run("systemctl start copygate-report copygate-mds-backup")
            each(machines, lambda machine: machine.run("systemctl stop 'copygate*.timer'"))
            three.run("systemctl stop copygate-nbd; ls /var/lib/copygate-nbd/clients-*")
            two.run(f"rm -f {MAIL_STATE}")
            stored_machines.pack(machines)
        stored_machines.compress(archive, network.shared, [f"{m.name}.tar" for m in machines])


# ---- What the current build finds


def contains(found, stored):
    """A later release may add keys and units."""
    if isinstance(stored, dict):
        return all(key in found and contains(found[key], value) for key, value in stored.items())
    if isinstance(stored, list):
        return len(found) >= len(stored) and all(map(contains, found, stored, strict=False))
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
    stored_machines.check_guest(one)
    hold(one, GUEST, 3)
    returned = three.run(f"qemu-io -f raw -c 'write -P 4 0 4k' nbd://{TCP}/guest", check=False)
    assert "write failed" in returned.stdout, returned.stdout + returned.stderr
    one.run(f"qemu-io -f raw -r -c 'read -P 3 0 4k' '{GUEST}'")


def check_export(network, machines):
    [export] = machines[0].copygate("iscsi list")["exports"]
    [unit] = export["luns"]
    portals = sorted(portal for one in export["gateways"] for portal in one["portals"])
    assert portals == [f"{machine.address}:3260" for machine in machines]
    with Load(network, export["iqn"], unit["lun"], portals) as load:
        load.check()


@pytest.mark.parametrize("commit", ARCHIVES)
def test_cluster_of_a_released_setup_keeps_its_data_settings_and_fences(network, commit):
    run("tar", "-C", network.shared, "-xf", ROOT / f"tests/golden/setup-{commit}.tar.xz")
    with network:
        one, _, three = machines = add_machines(network)
        stored_machines.unpack(machines)
        stored = {machine: state(machine) for machine in machines}
        stored_machines.start(machines)
        one.await_health()
        check_settings(machines, stored)
        check_lost_client_stays_fenced(one, three)
        if commit != "de8bc43a":
            assert not one.copygate(REPLACE_DISK)["changed"]
            check_export(network, machines)
            one.await_health()

        three.add_disk("/mnt/d2")
        assert three.copygate("setup --disk /mnt/d2")["survives_machine_loss"]
        wait_until(lambda: len(one.status()["chunkservers"]) == 5, "the new disk", interval=1)


if __name__ == "__main__":
    make(Path(sys.argv[1]).absolute())
