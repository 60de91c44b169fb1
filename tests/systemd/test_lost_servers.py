# SPDX-License-Identifier: BSD-3-Clause
"""Servers that lose etcd's data, their system disk or everything, with the manual's commands."""

import pytest
from support.machine_clients import Load
from support.machine_recovery import DISKS, JOIN, SETUP, URI, guest, manual, reinstall
from support.machines import boot
from support.machines_killed import KILLED
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.timeout(30 * LIMIT_S)

BULK = 128 << 20
LOSE_ETCD = "systemctl stop copygate-etcd; rm -r /var/lib/copygate-etcd/*"
RELABEL = """
from pathlib import Path
from gateway.chunkserver.identity import Identity
Identity(Path("/mnt/d9/copygate")).admitted("11111111-1111-1111-1111-111111111111", 1)
"""


def with_files(machine, script):
    machine.run(
        "mkdir -p /mnt/shared; systemd-run copygate fs mount --foreground shared /mnt/shared"
    )
    wait_until(lambda: machine.succeeds("mountpoint /mnt/shared"), "the mount", interval=1)
    machine.run(f"(cd /mnt/shared; {script}); umount /mnt/shared")


def deploy(network):
    (network.shared / "killed.py").write_text(KILLED)
    first, *others = machines = network.add(1, 2, 3, disks=DISKS)
    token = first.copygate(SETUP)["token"]
    for one in others:
        one.copygate(JOIN, token)
    first.copygate("volume create guest 4G")
    guest(first, "write", 1)
    first.copygate("fs create shared")
    with_files(first, "echo kept >file; sync file")
    return machines


def export(network, machines):
    machines[0].copygate("volume create vol1 1G")
    for one in machines:
        options = f"--gateway {one.name} --portal {one.address}:3260 --allow-remote"
        made = one.copygate(f"iscsi export vol1 {options}" + " --anyone" * (one is machines[0]))
    return Load(network, made["iqn"], made["lun"], [f"{one.address}:3260" for one in machines])


def step_by_step(machine, words):
    """Kills the command after each of its steps. Returns how often."""
    for count in range(40):
        done = machine.run(f"/opt/copygate/bin/python /shared/killed.py {words}", check=False)
        print(done.stderr, end="", flush=True)
        if done.returncode == 0:
            return count
        assert done.returncode in (137, -9), done.stderr
    raise AssertionError("the steps do not end")


def disk_ids(machine):
    return sorted(one["id"] for one in machine.status()["chunkservers"])


def lose_one_etcd(machine):
    [rejoin] = manual("etcd's directory")
    machine.run(f"{LOSE_ETCD}; systemctl start copygate-etcd")
    assert machine.copygate(f"{rejoin} --dry-run")["steps"] == ["join etcd again"]
    assert machine.follow(machine.advice(), "recover etcd")["survives_machine_loss"]
    assert not machine.copygate(rejoin)["changed"]
    assert machine.run("copygate recover").stdout == "Nothing is lost.\n"


def lose_system_disk(network, old, other, load):
    new_token, rejoin = manual("A system disk")
    before = disk_ids(other)
    other.run(f"qemu-io -f raw -c 'write -P 9 1G {BULK}' {URI}")
    # After a power cut, a replica can need all that was written since its last checkpoint.
    other.await_health()
    old.run("systemctl restart 'copygate-chunkserver@*'")
    other.await_health()
    [new] = reinstall(network, old)
    other.copygate("volume create meanwhile 1G")
    guest(other, "write", 2)
    load.check()
    new.add_disk("/mnt/d9")
    new.run("mkdir /mnt/d9/copygate; cp /mnt/d1/copygate/format /mnt/d9/copygate")
    new.run("/opt/copygate/bin/python -", RELABEL)
    token = other.copygate(new_token)["token"]
    assert "another cluster" in new.refusal(f"{rejoin} --disk /mnt/d9", token)
    assert new.copygate(rejoin, other.copygate(new_token)["token"])["survives_machine_loss"]
    assert disk_ids(new) == before
    received = int(new.run("grep eth0: /proc/net/dev").stdout.split()[1])
    print(f"{new.name} has received {received} bytes", flush=True)
    assert received < BULK / 2
    return new


def lose_all_etcd(machines):
    [rejoin] = manual("etcd's directory")
    for one in machines:
        one.run(LOSE_ETCD)
    assert rejoin in machines[0].refusal("setup")
    assert not machines[0].follow(machines[0].advice(), "recover etcd", "--yes")[
        "survives_machine_loss"
    ]
    machines[1].copygate(rejoin)
    assert machines[2].copygate(rejoin)["survives_machine_loss"]


def lose_two_servers(survivor, lost, load):
    look, give_up = manual("Two servers")
    lost[0].cut()
    load.check()  # from here on, the survivor takes part in every write
    assert f"{lost[1].name} is running" in survivor.refusal(give_up)
    lost[1].cut()
    [loss] = survivor.copygate(look)["losses"]
    assert {"/guest", "/vol1"} <= set(loss.split())
    assert "/meanwhile" not in loss
    assert "--yes" in survivor.refusal(give_up)
    assert step_by_step(survivor, f"{give_up} --yes") > 5
    assert not survivor.copygate(give_up)["changed"]
    assert "volume accept" in survivor.advice()
    assert {"/guest", "/vol1"} <= {one["path"] for one in survivor.copygate("volume accept --all")}
    load.log_out_when_refused()
    load.check()
    guest(survivor, "read", 2)
    survivor.run(f"qemu-io -f raw -r -c 'read -P 9 1G {BULK}' {URI}")
    guest(survivor, "write", 3)
    guest(survivor, "write", 3, first=2048)


def bring_back(survivor, lost, load):
    boot(*lost)

    def has_withdrawn(one):
        assert not one.succeeds(f"timeout 5 qemu-io -f raw -r -c 'read -P 2 0 4k' {URI}")
        return not one.succeeds("pgrep -u copygate") and "machine reset" in one.refusal("status")

    wait_until(lambda: all([*map(has_withdrawn, lost)]), "the end of their services", limits=2)
    load.check()
    token = survivor.follow(survivor.advice(), "machine token")["token"]
    for one in lost:
        one.follow(one.refusal(JOIN, token), "machine reset", "--yes")
        assert "not empty" in one.refusal(JOIN, token)
        one.run("rm -r /mnt/d*/copygate")
        joined = one.copygate(JOIN, token)
        one.run("ls /var/lib/copygate-etcd/member/snap/*.snap")  # it has not replayed the log
    assert joined["survives_machine_loss"]
    assert len(disk_ids(survivor)) == 3 * DISKS


def test_damaged_servers_rejoin_and_one_survivor_becomes_a_cluster(network):
    with network:
        one, two, three = machines = deploy(network)
        with export(network, machines) as load:
            load.check()
            lose_one_etcd(two)
            one = lose_system_disk(network, one, two, load)  # the quorum needs node2's vote
            lose_all_etcd([one, two, three])
            load.check()
            lose_two_servers(one, [two, three], load)
            bring_back(one, [two, three], load)
            one.cut()
            load.check()
        guest(two, "read", 3)
        guest(two, "read", 3, first=2048)
        with_files(two, "grep kept file")


def rebuild(network, machines, *, with_backups):
    found, join, finish = manual("All servers")
    first, *others = machines = reinstall(network, *machines)
    first.run("cp /shared/backups/* /root")
    names = first.run("cd /root; ls mds-*; ls fs-*").stdout.split()
    found = found.replace("mds-TIME.sqlite", names[0]).replace("fs-TIME.sqlite", names[1])
    if not with_backups:
        found = found.partition("--from-backup")[0]
    assert "--yes" in first.refusal(found)
    token = first.copygate(f"{found} --yes")["token"]
    for one in others:
        assert "unfinished" in one.copygate(join, token)["summary"][0]
    assert step_by_step(first, finish) > 1
    for one in machines:
        wait_until(lambda: one.succeeds("systemctl is-active copygate-web"), interval=1)  # noqa: B023
    return machines


def test_cluster_is_rebuilt_from_backups_and_from_the_disks_alone(network):
    with network:
        one, *_ = machines = deploy(network)
        one.copygate("user create watcher --role monitor --output /shared/watcher")
        one.run("systemctl start copygate-mds-backup")
        one.run("cp -r /var/lib/copygate/mds-backups /shared/backups")
        guest(one, "write", 2, first=2048)
        with export(network, machines) as load:  # the backups have neither
            load.check()
            one, two, _ = machines = rebuild(network, machines, with_backups=True)
            load.check()
            guest(two, "read", 2, first=2048)
            one.copygate("--identity /shared/watcher volume list")
            one.copygate("fs check shared --deep")
            with_files(two, "grep kept file")
            assert two.copygate("setup")["survives_machine_loss"]

            one, two, _ = rebuild(network, machines, with_backups=False)
            one.cut()
            load.check()
        guest(two, "read", 1)
        guest(two, "read", 2, first=2048)
        guest(two, "write", 3, first=3072)
