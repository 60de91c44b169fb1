# SPDX-License-Identifier: BSD-3-Clause
"""Two data machines and a witness, with the commands of docs/witness.md, under iSCSI load."""

import pytest
from support.machine_clients import Load
from support.machines import boot, disk_options
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.timeout(40 * LIMIT_S)

WITNESS = "setup --join --witness"


def set_up(network):
    one, two = network.add(1, 2)
    [three] = network.add(3, disks=0)
    token = one.copygate(f"setup {disk_options()}")["token"]
    one.copygate("volume create vol1 1G")
    two.copygate(f"setup --join {disk_options()}", token)
    assert three.copygate(WITNESS, token)["survives_machine_loss"]
    assert not three.copygate(WITNESS)["changed"]
    portals = [f"{machine.address}:3260" for machine in (one, two)]
    made = one.copygate(f"iscsi export vol1 --portal {portals[0]} --allow-remote --anyone")
    two.copygate(f"iscsi export vol1 --gateway node2 --portal {portals[1]} --allow-remote")
    one.copygate("snapshot create vol1@empty")
    return one, two, three, Load(network, made["iqn"], made["lun"], portals)


def await_fault(machine, text):
    wait_until(lambda: text in "\n".join(machine.status().get("faults", ())), text, interval=1)


def await_ready(machine):
    wait_until(lambda: machine.succeeds("copygate status --ready"), "ready", interval=2, limits=3)


def await_sole_copy(machine, name):
    """That machine serves every copyset alone."""

    def serves_alone():
        pool = machine.status().get("pools", [{}])[0]
        copies = [(c["machine"], c["online"], c["copysets"]) for c in pool.get("sole_copies", ())]
        return copies == [(name, True, pool.get("copysets"))]

    wait_until(serves_alone, f"all grants at {name}", interval=1)


def cut_link(one, two, verb="add"):
    for own, other in ((one, two), (two, one)):
        own.run(f"ip route {verb} blackhole {other.address}")


def test_each_machine_and_the_link_may_fail_and_the_witness_grows(network):
    with network:
        one, two, three, load = set_up(network)
        with load:
            assert "either machine can continue alone; witness node3" in (
                three.run("copygate status").stdout
            )
            for lost, left, fault in (
                (one, two, "node2 has had the only current copy"),
                (two, one, "node1 has had the only current copy"),
                (three, one, "witness node3 is down; losing node1 or node2 would stop IO"),
            ):
                await_ready(left)
                assert "current copy" not in left.run(f"copygate machine info {lost.name}").stdout
                lost.cut()
                load.check()
                await_fault(left, fault)
                if lost is not three:
                    await_sole_copy(left, left.name)
                assert not left.succeeds(f"copygate machine info {left.name} --check")
                boot(lost)

            # The machine that has grants wins, although the other one's MDS leads.
            await_ready(one)
            servers = one.status()["metadata_servers"]
            loser, winner = (one, two) if servers[0]["state"] == "leads" else (two, one)
            loser.run("systemctl stop copygate-chunkserver@disk1")
            await_fault(three, f"{winner.name} has had the only current copy")
            cut_link(one, two)
            await_sole_copy(three, winner.name)
            load.check()
            three.cut()  # without a quorum, the holder still serves allocated data
            load.check()
            boot(three)
            cut_link(one, two, "delete")
            loser.run("systemctl start copygate-chunkserver@disk1")

            await_ready(one)
            for machine in (one, two, three):
                machine.cut()
            boot(two, three)
            load.check()
            boot(one)

            await_ready(one)
            for number in (1, 2, 3):
                three.add_disk(f"/mnt/d{number}")
            assert three.copygate(f"setup {disk_options()}")["survives_machine_loss"]
            assert three.status()["replicas"] == 3
            one.cut()
            load.check()


def test_disk_machine_and_witness_are_replaced_and_all_are_upgraded(network):
    with network:
        one, two, three, load = set_up(network)
        with load:
            two.run("systemctl stop copygate-chunkserver@disk1; umount --lazy /mnt/d1")
            two.run("rm -r /disks/_mnt_d1; mkdir /disks/_mnt_d1; mount /mnt/d1")
            await_fault(one, "node1 has had the only current copy")
            two.copygate("disk replace /mnt/d1")
            load.check()

            await_ready(one)
            three.cut()
            await_fault(one, "witness node3 is down")
            [four] = network.add(4, disks=0)
            advice, token = "\n".join(one.status()["next"]), one.copygate("machine token")["token"]
            assert four.follow(advice, "machine replace", stdin=token)["survives_machine_loss"]

            one.cut()
            await_fault(two, "node2 has had the only current copy")
            [five] = network.add(5)
            token = two.copygate("machine token")["token"]
            words = f"machine replace node1 {disk_options()} --yes"
            wait_until(
                lambda: (
                    not any(
                        d["online"] for d in two.status()["chunkservers"] if d["server"] == "node1"
                    )
                )
            )
            five.copygate(words, token)
            two.copygate("iscsi unexport vol1 --gateway node1")
            load.portals[0] = f"{five.address}:3260"
            five.copygate(
                f"iscsi export vol1 --gateway node5 --portal {load.portals[0]} --allow-remote"
            )
            load.check()

            for machine in (four, two, five):
                await_ready(machine)
                machine.upgrade()
                machine.copygate("machine restart")
            wait_until(
                lambda: not two.succeeds("test -e /var/lib/copygate-setup/restart-deferred"),
                interval=2,
                limits=5,
            )
            await_ready(two)
            two.cut()
            load.check()


def test_outdated_machine_is_the_last_server(network):
    with network:
        one, two, three, _ = set_up(network)
        io = "qemu-io -f raw -c '{} 0 4k' 'nbd+unix:///vol2?socket=/run/copygate/nbd.sock'"
        one.copygate("volume create vol2 1G")
        one.run(io.format("write -P 1"))
        two.run("systemctl stop 'copygate-chunkserver@*'")
        one.run(io.format("write -P 2"))
        await_fault(two, "node1 has had the only current copy")
        one.cut()
        three.cut()
        two.run("systemctl start --no-block --all 'copygate-chunkserver@*'")
        assert "/vol2" in "".join(two.copygate("recover last-server --dry-run")["losses"])
        two.copygate("recover last-server --yes")
        assert not two.succeeds(io.format("read -P 1"))
        two.copygate("volume accept vol2")
        two.run(io.format("read -P 1"))
