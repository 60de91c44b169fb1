# SPDX-License-Identifier: BSD-3-Clause
"""A cluster from `setup` is destroyed after its nightly backup, and restored from the manual."""

import pytest
from support.machine_recovery import JOIN, SETUP, manual
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.timeout(30 * LIMIT_S)

VOLUMES = {"vol1": "copygate", "books/accounts": "alice"}


def mount_share(machine):
    machine.run("""
        mkdir -p /shared/backups /mnt/backups
        echo /shared/backups /mnt/backups none bind >>/etc/fstab
        mount /mnt/backups
    """)


def mount_files(machine):
    machine.run("mkdir /mnt/shared; systemd-run copygate fs mount --foreground shared /mnt/shared")
    wait_until(lambda: machine.succeeds("mountpoint /mnt/shared"), "the mount", interval=1)


def test_everything_is_restored_after_the_loss_of_the_cluster(network):
    with network:
        one, two, three = machines = network.add(1, 2, 3)
        token = one.copygate(SETUP)["token"]
        for machine in (two, three):
            machine.copygate(JOIN, token)
        one.await_health()
        one.copygate("--owner alice volume create books --folder")
        for name, owner in VOLUMES.items():
            one.run(f"head -c 9M /dev/urandom >/shared/{owner}.raw")
            one.copygate(f"--owner {owner} import /shared/{owner}.raw {name}")
        one.copygate("fs create shared")
        mount_files(one)
        one.run("mkdir /mnt/shared/tree; cp -a /shared/*.raw /etc/systemd /mnt/shared/tree")
        one.run("sync -f /mnt/shared; cp -a /mnt/shared/tree /shared")

        for machine in machines:
            mount_share(machine)
        one.copygate("setup --backup-target /mnt/backups")
        one.run("systemctl start copygate-backup")
        assert not [text for text in one.status()["warnings"] if "the backup of" in text]

        one.run("mount -t tmpfs none /mnt/backups")
        assert not one.succeeds("systemctl start copygate-backup")
        failed = " ".join(two.status()["warnings"])
        assert all(f"of /{name} to" in failed for name in (*VOLUMES, "filesystems/shared"))
        for machine in machines:
            machine.cut()

        [new] = network.add(1)
        new.copygate(SETUP)
        mount_share(new)
        new.copygate("backup verify /mnt/backups")
        listed, *_ = [new.copygate(words) for words in manual("The whole cluster")]
        assert {backup["volume"][1:]: backup["owner"] for backup in listed} == VOLUMES
        for name, owner in VOLUMES.items():
            new.copygate(f"--owner {owner} export {name} /root/{owner}.raw")
            new.run(f"cmp /root/{owner}.raw /shared/{owner}.raw")
        mount_files(new)
        new.run("diff -r --no-dereference /mnt/shared/tree /shared/tree")
