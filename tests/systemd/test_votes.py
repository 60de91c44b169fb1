# SPDX-License-Identifier: BSD-3-Clause
"""Every server votes in etcd after the second one has moved."""

import pytest
from support.machines import boot, disk_options
from support.waiting import LIMIT_S, wait_until

from gateway.setup.state import VOTE

pytestmark = pytest.mark.timeout(20 * LIMIT_S)

SETUP = f"setup {disk_options(1)}"
WITNESS = "setup --join --witness"
PATCHED = """
import os, sys
from gateway.cli.main import main
from gateway.proto import etcd_pb2 as et
from gateway.setup.etcd import client, members, repair, vote

def update_as_0_7_0(own, others):
    request = et.MemberUpdateRequest(id=members.find(own, others).id, peer_urls=[own.peer_url])
    return client.call(others, "Cluster/MemberUpdate", request, et.MemberChangeResponse)

def die(*_):
    os.kill(os.getpid(), 9)

exec(sys.argv.pop(1))
main()
"""


def patched(machine, patch, words):
    """The command's exit status."""
    machine.run("cat >/root/patched.py", PATCHED)
    command = f"/opt/copygate/bin/python /root/patched.py '{patch}' {words}"
    return machine.run(command, check=False).returncode


def set_up_two(network):
    one, two = network.add(1, 2, disks=1)
    [three] = network.add(3, disks=0)
    token = one.copygate(SETUP)["token"]
    two.copygate(f"{SETUP} --join", token)
    two.run("ip address add 10.0.0.12/24 dev eth0")
    return one, two, three, token


def await_metadata_change(machine, name):
    wait_until(
        lambda: machine.succeeds(f"copygate volume create {name} 1G"), "a quorum", interval=1
    )


def is_etcd_whole(machine):
    members = machine.status().get("etcd")
    return members and not any(one.get("problem") for one in members)


def check_any_server_may_fail(one, two, three):
    three.run("systemctl stop copygate-etcd")
    await_metadata_change(one, "without3")
    three.run("systemctl start copygate-etcd")
    one.await_health()
    one.cut()
    await_metadata_change(two, "without1")
    boot(one)
    one.await_health()


def replacements(machine):
    return machine.run("ls /var/lib/copygate-etcd").stdout.count("member") - 1


def test_moved_second_server_votes_and_an_unreachable_address_is_refused(network):
    with network:
        one, two, three, token = set_up_two(network)
        move = "machine set-address 10.0.0.12"
        assert patched(two, "repair.readmit = die", move) in (137, -9)
        two.copygate(move)
        two.run("systemctl stop copygate-etcd")  # it has no vote yet
        await_metadata_change(one, "without2")
        two.run("systemctl start copygate-etcd")
        wait_until(lambda: is_etcd_whole(one), "the learner", interval=1)
        assert three.copygate(WITNESS, token)["survives_machine_loss"]
        check_any_server_may_fail(one, two, three)

        for machine in (one, two):  # a cable between the data machines
            machine.run(f"ip address add 10.9.0.{machine.number}/24 dev eth0")
        assert "node3 cannot reach" in two.refusal("machine set-address 10.9.0.2")
        assert not two.copygate("setup")["changed"]
        three.run("ip route add 10.9.0.0/24 dev eth0")
        assert two.copygate("machine set-address 10.9.0.2")["survives_machine_loss"]
        assert replacements(two) == 1


def test_member_without_a_vote_is_replaced_after_the_upgrade(network):
    with network:
        one, two, three, token = set_up_two(network)
        patch = "members.set_address = update_as_0_7_0"
        assert patched(two, patch, "machine set-address 10.0.0.12") == 0
        three.copygate(WITNESS, token)
        for machine in (one, two, three):
            machine.run(f"systemctl stop copygate-setup; rm {VOTE}")
        assert patched(two, "repair.readmit = die", "setup follow") in (137, -9)
        for machine in (one, two, three):
            machine.run("systemctl start copygate-setup")
        for machine in (one, two):
            is_done = f"test -e {VOTE} -a ! -s {VOTE}"
            wait_until(lambda m=machine, t=is_done: m.succeeds(t), "the check", interval=1)
        assert list(map(replacements, (one, two, three))) == [0, 1, 0]
        one.await_health()
        check_any_server_may_fail(one, two, three)
