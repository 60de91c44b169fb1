# SPDX-License-Identifier: BSD-3-Clause
"""The units in a cluster that was set up by hand. With packages, the last release sets it up."""

import pytest
from support.machine_clients import Load, Mailbox
from support.machines import DISKS, HOST, boot, released_packages
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.timeout(30 * LIMIT_S)

NAMES = [f"disk{number}" for number in range(1, DISKS + 1)]
DISK = "/var/lib/copygate/chunkserver/disk1"
CONFIG = """
[client]
mds = "10.0.0.1:6700"
[mds]
listen = "10.0.0.1:6700"
replicas = 3
[chunkserver]
listen = "{address}:6710"
[report]
to = "ops@example.com"
from = "cg@example.com"
smtp = "{smtp}"
smtp_tls = "none"
[backup]
target = "/var/tmp/backups"
all_volumes = true
keep_last = 1
"""


def set_up(machines):
    one, two, three = machines
    for machine in machines:
        machine.add_disk(DISK, fstab=machine is not two)
        for port, name in enumerate(NAMES[1:], 6711):
            machine.add_disk(DISK.replace("disk1", name))
            listen = f"COPYGATE_CHUNKSERVER_LISTEN={machine.address}:{port}"
            machine.run(f"echo {listen} >/etc/copygate/chunkserver-{name}.env")
        config = CONFIG.format(address=machine.address, smtp=HOST)
        machine.run("cat >/etc/copygate/copygate.toml", config)
        machine.run("echo COPYGATE_IDENTITY=/var/lib/copygate-identity >>/etc/copygate/environment")
    one.run("systemctl enable --now copygate-mds copygate-mds-backup.timer; copygate cluster init")
    token = one.copygate("cluster token --uses 2")["token"]
    for machine in (two, three):
        machine.copygate("join", token)
    for name in NAMES:
        for machine in machines:
            machine.run(f"systemctl enable --now copygate-chunkserver@{name}")
    token = one.copygate("user create report --role monitor")["token"]["token"]
    two.copygate("--identity /var/lib/copygate-report/identity join", token)
    two.run("chown -R copygate: /var/lib/copygate-report")
    two.run("systemctl enable --now copygate-web; systemctl enable copygate-report.timer")
    one.run("systemctl enable --now copygate-iscsi")
    one.await_health()


def check_backups(machine):
    def job():
        return machine.copygate("volume info vol1")["condition"]["jobs"][-1]

    def fails():
        return not machine.succeeds("systemctl start copygate-backup")

    assert fails()
    assert "private" in job()["error"]
    machine.run("sed -i s,/var/tmp/backups,/srv/backups, /etc/copygate/copygate.toml")
    machine.run("install -d -o copygate -g copygate /srv/backups")
    assert fails()
    assert "systemctl edit copygate-backup" in job()["error"]
    machine.run("""
        mkdir /etc/systemd/system/copygate-backup.service.d
        cd /etc/systemd/system/copygate-backup.service.d
        printf '[Service]\\nReadWritePaths=/srv/backups\\n' >override.conf
        systemctl daemon-reload
    """)
    assert not fails()
    machine.copygate("backup create vol1 /srv/backups")
    assert not machine.run("find /srv/backups -user root").stdout
    assert not fails()
    assert job()["state"] == "ok"
    assert "copygate-backup on" not in " ".join(machine.status()["warnings"])
    machine.run("""
        echo /proc/absent /mnt/share none bind,nofail >>/etc/fstab
        cd /etc/systemd/system/copygate-backup.service.d
        printf '[Unit]\\nRequiresMountsFor=/mnt/share\\n' >>override.conf
        systemctl daemon-reload
    """)
    assert fails()
    wait_until(lambda: "could not start" in " ".join(machine.status()["warnings"]), interval=1)


def test_cluster_keeps_its_disks_backups_and_alerts_after_an_upgrade(network):
    with network, Mailbox(network) as mailbox:
        machines = network.add(1, 2, 3, packages=network.packages and released_packages(), disks=0)
        one, two, three = machines
        set_up(machines)
        one.copygate("volume create vol1 1G")
        made = one.copygate("iscsi export vol1 --portal 10.0.0.1:3260 --allow-remote --anyone")
        with Load(network, made["iqn"], made["lun"], ["10.0.0.1:3260"]) as load:
            load.check()
            if network.packages:
                for machine in machines:
                    machine.install(network.packages)
                one.run("systemctl restart copygate-mds")
                load.check()
            two.run("systemctl start copygate-report")
            [subject] = [text for _, text in mailbox.take() if "daily" in text]
            assert "UNKNOWN" not in subject
            check_backups(one)

            # The first disk of node2 has no entry in /etc/fstab.
            for machine in machines:
                machine.cut()
            boot(two)
            wait_until(lambda: two.succeeds("systemctl is-active copygate-web"), "the web server")
            wait_until(lambda: any("no MDS" in text for _, text in mailbox.mails), limits=2)
            boot(one, three)
            load.check()
            assert not two.run(f"ls -A {DISK}").stdout
            two.add_disk(DISK)
            one.await_health()
            assert len(one.status()["chunkservers"]) == 3 * DISKS
            load.check()

        if network.packages:
            three.run("apt-get purge --yes 'copygate*'")
            assert not three.run("find /etc/systemd -name 'copygate*'").stdout
            three.run(f"test -e {DISK}/identity")
