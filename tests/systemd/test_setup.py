# SPDX-License-Identifier: BSD-3-Clause
"""`copygate setup` on machines with systemd, with the commands of the manual."""

import itertools
import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.machine_clients import Load, Mailbox
from support.machines import DISKS, HOST, boot, disk_options
from support.machines_killed import KILLED
from support.stored_machines import SMALL_LOG
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.timeout(30 * LIMIT_S)

NBD = "/run/copygate/nbd.sock"
SETUP = f"setup {disk_options()}"
JOIN = f"setup --join {disk_options()}"
MAIL = f"setup --mail-to ops@example.com --mail-from cg@example.com --smtp {HOST} --smtp-tls none"


def export(network, machine):
    machine.copygate("volume create vol1 1G")
    portal = f"{machine.address}:3260"
    made = machine.copygate(f"iscsi export vol1 --portal {portal} --allow-remote --anyone")
    return Load(network, made["iqn"], made["lun"], [portal])


def add_path(load, machine):
    portal = f"{machine.address}:3260"
    machine.copygate(f"iscsi export vol1 --gateway {machine.name} --portal {portal} --allow-remote")
    load.portals.append(portal)


def mount(machine):
    """Without cgroup events, systemd does not notice that the unit has stopped."""
    machine.run("""
        mkdir -p /etc/systemd/system/copygate-mount@.service.d
        cd /etc/systemd/system/copygate-mount@.service.d
        printf '[Service]\\nTimeoutStopSec=10\\n' >test.conf
        systemctl enable --now copygate-mount@shared
    """)


def write_file(machine, name):
    wait_until(lambda: machine.succeeds("mountpoint /mnt/shared"), "the mount", interval=1)
    machine.run(f"echo {name} >/mnt/shared/{name}; sync /mnt/shared/{name}")


def check_files(machine, *names):
    assert machine.run(f"cd /mnt/shared; cat {' '.join(names)}").stdout.split() == list(names)


def leader(machine):
    servers = machine.status().get("metadata_servers", ())
    return next((one["address"].split(":")[0] for one in servers if one["state"] == "leads"), None)


def await_offline(machine, name):
    def is_offline():
        disks = [one for one in machine.status().get("chunkservers", ()) if one["server"] == name]
        return disks and not any(one["online"] for one in disks)

    wait_until(is_offline, f"the loss of {name}", interval=2)


def run_job(unit, *machines):
    for machine in machines:
        machine.run(f"systemctl start copygate-{unit}")


def lack_share(machine):
    warnings = " ".join(machine.status().get("warnings", ()))
    return set(re.findall(r"backup share [^;]* on (\w+)", warnings))


def test_one_machine_grows_to_three_and_survives_the_loss_of_the_first(network):
    """CI runs this test, so its machines have only one disk."""
    setup = f"setup {disk_options(1)}"
    join = f"{setup} --join"
    with network:
        one, two, three = network.add(1, 2, 3, disks=1)
        for machine in (two, three):
            machine.run("mkdir -p /etc/copygate; cat >/etc/copygate/copygate.toml", SMALL_LOG)
        assert one.copygate(f"{setup} --dry-run")["steps"]
        assert not one.succeeds("test -e /var/lib/copygate-setup")
        first = one.copygate(setup)
        assert one.status()["security"] == "secured"
        authority = "--cacert /var/lib/copygate-identity/ca-cert.pem"
        one.run(f"curl --fail --silent {authority} {first['web']['link']}")
        with export(network, one) as load:
            load.check()
            second = two.copygate(join, first["token"])
            assert not second["survives_machine_loss"]
            assert "no redundancy" in second["summary"][0]
            assert three.copygate(join, first["token"])["survives_machine_loss"]
            assert not three.copygate(join)["changed"]

            # The services of node1 have started when it had the only MDS.
            one.run("systemctl stop copygate-mds")
            wait_until(lambda: leader(two), "another leader", interval=1)
            one.run(f"qemu-io -f raw -r -c 'read 0 4k' 'nbd+unix:///vol1?socket={NBD}'")
            wait_until(lambda: len(two.status()["faults"]) == 1, "only the MDS's fault", interval=1)
            load.check()
            one.run("systemctl start copygate-mds")
            add_path(load, two)
            load.check()

            one.add_disk("/mnt/backups")
            one.copygate("setup --backup-target /mnt/backups")
            wait_until(lambda: lack_share(one) == {"node2", "node3"}, "the checks", interval=1)
            two.add_disk("/mnt/backups")
            two.run("chown copygate /mnt/backups; systemctl start copygate-backup-share")
            assert lack_share(one) == {"node3"}
            one.run("umount /mnt/backups; chown copygate /mnt/backups")
            assert not one.succeeds("systemctl start copygate-backup")
            assert "copygate-backup on node1 failed" in " ".join(two.status()["warnings"])
            one.run("mount /mnt/backups; systemctl restart copygate-backup")

            one.copygate("volume create floats 1G")
            one.copygate("iscsi export floats --floating 10.0.0.50/24 --anyone")

            one.cut()
            load.check()
            has_address = "ip address | grep -F 10.0.0.50/"
            wait_until(lambda: any(m.succeeds(has_address) for m in (two, three)), "a holder")
            two.copygate("volume create vol2 1G")
            assert two.copygate("web login")


def test_io_continues_when_the_machine_of_the_active_path_is_switched_off(network):
    with network:
        one, two, three = machines = network.add(1, 2, 3)
        token = one.copygate(SETUP)["token"]
        for machine in (two, three):
            machine.copygate(JOIN, token)
        # The volume has chunks on every disk.
        one.copygate("volume create guest 1G")
        chunks = [f"{16 * number}M 4k" for number in range(64)]

        def use_guest(machine, verb, pattern):
            requests = " ".join(f"-c '{verb} -P {pattern} {chunk}'" for chunk in chunks)
            machine.run(f"qemu-io -f raw {requests} 'nbd+unix:///guest?socket={NBD}'")

        use_guest(one, "write", 1)
        with export(network, one) as load:
            add_path(load, two)
            add_path(load, three)
            for turn in (1, 2):
                one.await_health()
                load.check()
                [active] = (m for m in machines if load.active_portal.startswith(f"{m.address}:"))
                print(f"{active.name} is switched off", flush=True)
                active.cut()
                load.check()
                assert not load.active_portal.startswith(f"{active.address}:")
                other = machines[machines.index(active) - 1]
                use_guest(other, "read", turn)
                use_guest(other, "write", turn + 1)
                other.copygate(f"snapshot create vol1@turn{turn}")
                boot(active)
            one.await_health()
            load.check()
        use_guest(one, "read", 3)
        assert len(one.status()["chunkservers"]) == 3 * DISKS


def test_life_of_a_cluster(network):
    with network, Mailbox(network) as mailbox:
        one, two, three = machines = network.add(1, 2, 3)
        token = one.copygate(SETUP)["token"]
        one.copygate("fs create shared")
        mount(one)
        write_file(one, "alone")
        with export(network, one) as load:
            load.check()
            with ThreadPoolExecutor() as pool:  # as Ansible does
                list(pool.map(lambda machine: machine.copygate(JOIN, token), (two, three)))
            one.await_health()
            write_file(one, "three")
            add_path(load, two)
            add_path(load, three)
            mount(two)
            check_files(two, "alone", "three")

            # All machines have the same user ID, as a real share needs.
            two.run("mkdir /shared/backups")
            for machine in machines:
                machine.run("echo /shared/backups /mnt/backups none bind >>/etc/fstab")
                machine.run("mkdir /mnt/backups; mount /mnt/backups")
            two.copygate("setup --backup-target /mnt/backups")
            two.copygate(MAIL)
            assert [subject[:5] for _, subject in mailbox.take()] == ["Test:"]
            for machine in machines:
                enabled = "systemctl is-enabled copygate-report.timer"
                wait_until(lambda: machine.succeeds(enabled), "the timers", interval=1)  # noqa: B023
            run_job("report", *machines)
            assert [sender for sender, text in mailbox.take() if "daily" in text] == [one.address]
            run_job("backup", *machines)
            run_job("mds-backup", *machines)
            assert len(one.copygate("backup list /mnt/backups")) == 1

            print("failed jobs", flush=True)
            one.run("cp /etc/copygate/copygate.toml /root")
            one.run("sed -i '/^.backup.$/a keep_last = 0' /etc/copygate/copygate.toml")
            two.run("chmod 0 /var/lib/copygate/mds-backups")
            for machine, job in ((one, "backup"), (two, "mds-backup")):
                assert not machine.succeeds(f"systemctl start copygate-{job}")
                failure = f"copygate-{job} on {machine.name} failed"
                assert failure in " ".join(three.status()["warnings"])
                run_job("report", *machines)
                wait_until(lambda: any(failure in text for _, text in mailbox.mails))  # noqa: B023
            one.run("cp /root/copygate.toml /etc/copygate")
            two.run(
                "chmod 700 /var/lib/copygate/mds-backups; systemctl restart copygate-mds-backup"
            )
            assert "mds-backup" not in " ".join(three.status()["warnings"])
            mailbox.take()

            for machine in machines:
                print(f"reboot of {machine.name}", flush=True)
                machine.shut_down()
                boot(machine)
                machine.await_health()
                load.check()
            write_file(two, "rebooted")

            print("power cut", flush=True)
            for machine in machines:
                machine.cut()
            boot(three)
            run_job("report", three)
            assert any(at == three.address and "FAULT" in text for at, text in mailbox.take())
            boot(one, two)
            one.await_health()
            load.check()
            write_file(two, "cut")

            print("missing disk", flush=True)
            three.run("sed -i s,/disks/_mnt_d1,/proc/absent, /etc/fstab")
            three.shut_down()
            boot(three)
            said = "journalctl -b -u copygate-chunkserver@disk1 | grep 'not mounted'"
            wait_until(lambda: three.succeeds(said), "the refusal", interval=1)
            assert not three.succeeds("test -e /mnt/d1/copygate")
            three.run("sed -i s,/proc/absent,/disks/_mnt_d1, /etc/fstab; mount -a")
            three.await_health()
            assert len(three.status()["chunkservers"]) == 3 * DISKS

            print("loss of node1", flush=True)
            token = two.copygate("machine token")["token"]
            assert "quorum" in two.refusal("machine remove node1")
            run_job("report", *machines, *machines)
            one.cut()
            mailbox.take()
            await_offline(two, "node1")
            load.check()
            run_job("report", two, three, two, three)
            mails = mailbox.take()
            assert len({sender for sender, _ in mails}) == 1  # whichever has joined first
            assert not any("daily" in subject for _, subject in mails)
            run_job("backup", two, three)
            assert len(two.copygate("backup list /mnt/backups")) == 2

            [new] = network.add(1)
            refusal = new.refusal(JOIN, token)
            assert "machine replace node1" in refusal
            token = two.follow(refusal, "machine token")["token"]
            assert new.copygate(f"machine replace node1 {disk_options()}", token)[
                "survives_machine_loss"
            ]
            assert len(new.status()["chunkservers"]) == 3 * DISKS
            two.cut()
            load.check()
            mount(new)
            check_files(new, "alone", "three", "rebooted", "cut")
            boot(two)
            new.await_health()

            print("a fourth machine comes and goes", flush=True)
            [four] = network.add(4)
            four.copygate(JOIN, new.copygate("machine token")["token"])
            assert not four.succeeds("test -e /etc/copygate/etcd -o -e /root/.config/copygate")
            assert not four.succeeds("grep -r 'PRIVATE KEY' /var/lib/copygate-setup")
            four.add_disk("/mnt/d4")
            four.copygate("disk add /mnt/d4")
            assert len(new.status()["chunkservers"]) == 4 * DISKS + 1
            assert new.copygate("machine remove node4")["survives_machine_loss"]
            names = {user["name"] for user in new.copygate("user list")}
            assert names == {f"{kind}node{n}" for kind in ("", "admin@") for n in (1, 2, 3)}
            load.check()

            if network.packages:
                three.run("apt-get purge --yes '?name(copygate)'")
                three.install(network.packages)
                assert three.copygate("setup")["survives_machine_loss"]
                load.check()


def test_setup_resumes_after_a_kill_after_each_step(network):
    with network:
        (network.shared / "killed.py").write_text(KILLED)
        one, two, three = network.add(1, 2, 3)

        def step_by_step(machine, words, token="", check=lambda: None):
            for count in range(70):
                script = f"/opt/copygate/bin/python /shared/killed.py {words}"
                done = machine.run(script, token, check=False)
                print(done.stderr, end="", flush=True)
                if done.returncode == 0:
                    return count
                assert done.returncode in (137, -9), done.stderr
                check()
            raise AssertionError("the steps do not end")

        def check_first_has_all_data():
            if (status := one.status())["replicas"] == 3:
                write = f"-c 'write {next(offsets)}G 4k' 'nbd+unix:///new?socket={NBD}'"
                one.run(f"qemu-io -f raw {write}")
            else:
                assert len(status["chunkservers"]) == DISKS

        offsets = itertools.count()
        assert step_by_step(one, SETUP) > 10
        token = one.copygate("machine token")["token"]
        one.copygate("volume create new 50G")
        with export(network, one) as load:
            assert step_by_step(two, JOIN, token) > 10
            assert step_by_step(three, JOIN, token, check_first_has_all_data) > 10
            load.check()
        three.await_health()
        assert three.copygate("setup")["survives_machine_loss"]


def test_adopted_machine_keeps_volumes_files_and_exports(network):
    with network:
        [one] = network.add(1)
        one.run("printf '[up]\\niscsi = true\\nweb = true\\n' >/etc/copygate/copygate.toml")
        one.run("systemctl enable --now copygate")
        one.copygate("fs create shared")
        mount(one)
        write_file(one, "before")
        with export(network, one) as load:
            load.check()
            assert one.copygate("iscsi sessions")["sessions"]
            assert "--adopt" in one.refusal(SETUP)
            assert "unmount" in one.refusal("setup --adopt")
            one.run("systemctl stop copygate-mount@shared")
            assert not one.succeeds("copygate check-disk /var/lib/copygate/chunkserver/disk1")
            token = one.copygate("setup --adopt")["token"]
            status = one.status()
            assert (status["security"], len(status["chunkservers"])) == ("secured", 1)
            mount(one)
            check_files(one, "before")
            load.check()
            one.run("nbdinfo --list 'nbd+unix:///?socket=/run/copygate/nbd.sock' | grep vol1")

            two, three = network.add(2, 3)
            two.copygate(JOIN, token)
            assert three.copygate(JOIN, token)["survives_machine_loss"]
            add_path(load, two)
            one.cut()
            load.check()
            mount(two)
            check_files(two, "before")


def test_late_disk_of_the_metadata_is_awaited(network):
    with network:
        [one] = network.add(1)
        source = one.add_disk("/var/lib/copygate")
        one.copygate(SETUP)
        one.copygate("fs create shared")
        one.run(f"sed -i s,{source},/proc/absent, /etc/fstab")
        one.shut_down()
        boot(one)
        said = "journalctl -b -u copygate-mds | grep 'not mounted'"
        wait_until(lambda: one.succeeds(said), "the refusal", interval=1)
        assert not one.succeeds("systemctl start copygate-mds-backup")
        assert not one.run("ls -A /var/lib/copygate").stdout
        one.run(f"sed -i s,/proc/absent,{source}, /etc/fstab; mount -a")
        one.await_health()
        assert one.copygate("fs info shared")


def test_etcd_certificate_is_renewed(network):
    with network:
        [one] = network.add(1)
        one.copygate(SETUP)
        aged = """
from datetime import UTC, datetime, timedelta
from pathlib import Path
from gateway.setup import layout, state
from gateway.setup.etcd import client as etcd
cluster, then = state.load().cluster, datetime.now(UTC) - timedelta(days=400)
Path(layout.ETCD_PEM).write_text(etcd.issue(cluster.servers[0], cluster.secrets, then))
"""
        one.run("systemctl stop copygate-setup; /opt/copygate/bin/python -", aged)
        served = (
            f"openssl s_client -connect {one.address}:6702 2>/dev/null | openssl x509 -checkend"
        )
        is_new = f"{served} {1000 * 86400}"
        assert not one.succeeds(is_new)
        one.run("systemctl start copygate-setup")
        restarted = "journalctl -u copygate-setup | grep 'restart copygate-fs'"
        wait_until(lambda: one.succeeds(is_new) and one.succeeds(restarted), interval=1)
        one.await_health()


def test_second_machine_is_no_risk_and_can_be_removed(network):
    with network:
        one, two = network.add(1, 2)
        two.copygate(JOIN, one.copygate(SETUP)["token"])
        two.cut()
        with export(network, one) as load:
            load.check()
        boot(two)
        one.await_health()
        one.copygate("machine remove node2")
        wait_until(lambda: not two.succeeds("pgrep -u copygate"), "the end of its services")
        one.await_health()
        assert len(one.status()["etcd"]) == 1


def test_purged_machine_returns_with_its_volumes(network):
    if network.packages is None:
        pytest.skip("needs packages: make test-systemd")
    with network:
        [one] = network.add(1)
        one.copygate(SETUP)
        with export(network, one) as load:
            load.check()
            one.run("apt-get purge --yes '?name(copygate)'")
            assert not one.run("find /etc/systemd -name 'copygate*'").stdout
            assert not one.succeeds("pgrep -u copygate")
            one.install(network.packages)
            assert one.copygate("setup")["changed"]
            load.check()
