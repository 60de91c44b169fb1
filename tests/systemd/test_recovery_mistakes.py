# SPDX-License-Identifier: BSD-3-Clause
"""The likeliest mistakes with the recovery commands, undone by following their messages."""

import re
import time

import pytest
from support.machine_recovery import DISKS, SETUP, guest, manual, reinstall
from support.machines import boot, disk_options
from support.stored_machines import SMALL_LOG, each
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.timeout(30 * LIMIT_S)

IS_LOCKED_OUT = 'users=$(copygate user list) && ! echo "$users" | grep node1'
TERMINAL = "import pty, sys; sys.exit(pty.spawn(['copygate', *sys.argv[1:]]) != 0)"


def prepared(machines):
    each(
        machines,
        lambda one: one.run("mkdir -p /etc/copygate; cat >/etc/copygate/copygate.toml", SMALL_LOG),
    )
    return machines


def deploy(network, *numbers, setup=SETUP):
    first, *others = machines = prepared(network.add(*numbers, disks=DISKS))
    printed = first.run(f"copygate {setup}").stdout
    disks = setup.removeprefix("setup --disk ")
    for one in others:
        one.follow(printed, "setup --join", stdin=printed.split()[-1], DIRECTORY=disks)
    first.copygate("volume create guest 1G")
    guest(first, "write", 1)
    return machines


def answer(machine, words, text):
    """Runs a command on a terminal."""
    done = machine.run(
        f'/opt/copygate/bin/python -c "{TERMINAL}" {words}', f"{text}\n", check=False
    )
    print(done.stdout, flush=True)
    return done


def await_stop(machine, given_up_by):
    stopped = f"grep -qz 'given_up_by.: .\\s*.{given_up_by}' /var/lib/copygate-setup/machine.json"
    wait_until(lambda: machine.succeeds(stopped), "the stop", interval=1, limits=2)
    assert not machine.succeeds("pgrep -u copygate")


def take_back(old):
    return old.follow(old.advice(), "recover old-servers", "--yes")["summary"]


def together(two, three):
    each([two, three], take_back)
    assert two.succeeds(IS_LOCKED_OUT)


def apart(two, three):
    """Neither command meets the other server."""
    take_back(two)
    two.cut()
    assert "except node1" in take_back(three)[0]
    boot(two)
    wait_until(lambda: two.succeeds(IS_LOCKED_OUT), "the revocation", interval=2, limits=3)


@pytest.mark.parametrize("return_of", [together, apart])
def test_servers_that_were_only_unreachable_get_their_data_back(network, return_of):
    give_up = manual("Two servers")[1]
    resume, new_token, replace = manual("Return to the servers that were given up")
    with network:
        one, *majority = deploy(network, 1, 2, 3)
        two = majority[0]
        network.shell("ip link set port1 down")
        guest(two, "write", 2)
        assert "link" in one.refusal(f"{give_up} --yes")
        assert give_up not in one.advice()

        network.shell("ip link set port1 nomaster up")  # a fault of the switch
        wrong = answer(one, give_up, "yes")
        assert wrong.returncode != 0
        assert "only unreachable" in wrong.stdout
        assert answer(one, give_up, "node3 node2").returncode == 0
        one.copygate("volume accept --all")
        guest(one, "read", 1)
        guest(one, "write", 3)
        guest(two, "write", 4, first=512)
        two.copygate("volume create late 1G")
        one.run("for n in $(seq 20); do copygate volume create more$n 1G; done")

        each(majority, lambda old: old.run("systemctl stop copygate-setup"))
        network.shell("ip link set port1 master bridge0")
        for old in majority:  # its MDS takes the survivor's metadata before it is stopped
            taken = "cat /var/lib/copygate/mds/copy.sqlite* | grep -qa more20"
            wait_until(lambda: old.succeeds(taken), "the copy", interval=1)  # noqa: B023
            old.run("systemctl start copygate-setup")
            await_stop(old, "node1")
        assert resume in two.refusal("status")
        assert "turn node1 off" in two.refusal(f"{resume} --yes")

        one.cut()
        assert "--yes" in two.refusal(resume)
        return_of(*majority)
        guest(two, "read", 2)
        two.copygate("volume info late")
        for advice in (two.advice(), "\n".join(two.status()["next"])):
            assert "keep node1 turned off" in advice
            assert "start machine" not in advice

        booted_s = int(time.time())
        boot(one)  # by mistake
        await_stop(one, "node2")
        log = one.run(f"journalctl --since @{booted_s} -u copygate-mds").stdout
        assert "has given this server up" in log
        assert "MDS ready" not in log
        guest(two, "read", 4, first=512)
        guest(two, "write", 4, first=512)

        [one] = prepared(reinstall(network, one))
        assert "continued alone" in one.refusal(replace, two.copygate(new_token)["token"])
        one.run("rm -r /mnt/d*/copygate")
        assert one.copygate(replace, two.copygate(new_token)["token"])["survives_machine_loss"]
        two.cut()
        guest(one, "read", 2)
        guest(one, "read", 4, first=512)


def lose_two_system_disks(network, one, *lost):
    keep = manual("Two system disks")[0]
    lost = prepared(reinstall(network, *lost))
    advice = one.advice()
    assert keep in advice
    summary = "\n".join(one.follow(advice, "recover last-server", "--yes")["summary"])
    token = one.copygate("machine token")["token"]
    for machine in lost:
        [line] = re.findall(f"reinstalled {machine.name}: .*", summary)
        joined = machine.follow(line, "machine replace", stdin=token)
        guest(machine, "read", 1)
    assert joined["survives_machine_loss"]
    return lost


def rebuild_beside_living_servers(network, old, living):
    [new] = prepared(reinstall(network, old))
    new.follow(new.advice(), "recover from-disks", "--yes")
    waiting = new.run("timeout 25 copygate recover from-disks --finish", check=False)
    new.follow(waiting.stderr, "machine reset", "--yes")
    replace = f"machine replace {new.name} --disk /mnt/d1"
    assert "/mnt/d2" in new.refusal(replace, living.copygate("machine token")["token"])
    token = living.copygate("machine token")["token"]
    assert new.follow(new.advice(), "machine replace", stdin=token)["survives_machine_loss"]
    return new


def rebuild_without_a_disk(network, machines):
    """Two of three replicas suffice to finish."""
    one, two, three = prepared(reinstall(network, *machines))
    printed = one.run(f"copygate recover from-disks {disk_options(DISKS)} --yes").stdout
    token = printed.split()[-1]
    assert "web page" not in printed
    join = {"stdin": token, "DIRECTORY": "/mnt/d1"}
    two.follow(printed, "recover from-disks --join", "--disk /mnt/d2", **join)
    three.follow(printed, "recover from-disks --join", **join)
    one.follow(printed, "recover from-disks --finish")
    wait_until(lambda: three.succeeds("systemctl is-active copygate-web"), interval=1)
    advice = three.refusal("disk add /mnt/d2")
    assert three.follow(advice, "recover from-disks", "--disk /mnt/d2")["survives_machine_loss"]
    return one, two, three


def test_reinstalled_servers_keep_their_replicas_despite_mistakes(network):
    with network:
        one, *others = deploy(network, 1, 2, 3)
        two, three = lose_two_system_disks(network, one, *others)
        one = rebuild_beside_living_servers(network, one, two)
        one, two, three = rebuild_without_a_disk(network, [one, two, three])
        assert sorted(disk["id"] for disk in one.status()["chunkservers"]) == [*range(1, 7)]
        two.cut()
        guest(three, "read", 1)


def test_rebuild_takes_a_forgotten_disk_and_can_be_abandoned(network):
    first = "recover from-disks --disk /mnt/d1 --yes"
    with network:
        [one] = prepared(reinstall(network, *deploy(network, 1)))
        assert "/mnt/d2" in one.follow(one.refusal(SETUP), "recover$", status=1)["problems"][0]
        one.copygate(first)
        assert "--yes" in one.refusal("machine reset")
        one.copygate("machine reset --yes")
        one.copygate(first)
        waiting = one.run("timeout 25 copygate recover from-disks --finish", check=False)
        assert waiting.returncode == 124
        [add] = re.findall("copygate (recover [^;]*)DIRECTORY", waiting.stderr)
        assert "mount" in one.refusal(f"{add} /mnt")
        one.copygate(f"{add} /mnt/d2")
        one.copygate("recover from-disks --finish")
        guest(one, "read", 1)
        assert "--backup-target" in one.status()["warnings"][0]
        assert "machine replace" not in one.refusal("machine reset --yes")


def test_forgotten_machine_joins_a_finished_rebuild(network):
    setup = "setup --disk /mnt/d1"
    with network:
        one, two, three = prepared(reinstall(network, *deploy(network, 1, 2, 3, setup=setup)))
        token = one.copygate("recover from-disks --disk /mnt/d1 --yes")["token"]
        two.copygate("recover from-disks --disk /mnt/d1 --join", token)
        one.copygate("recover from-disks --finish")
        assert "copygate recover" in three.refusal(f"{setup} --join", token)
        advice = three.advice()
        assert three.follow(advice, "recover from-disks", "--join", stdin=token)[
            "survives_machine_loss"
        ]
        one.cut()
        guest(three, "read", 1)
