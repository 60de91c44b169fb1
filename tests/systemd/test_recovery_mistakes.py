# SPDX-License-Identifier: BSD-3-Clause
"""The likeliest mistakes with the recovery commands, undone by following their messages."""

import re

import pytest
from support.machine_recovery import DISKS, SETUP, guest, manual, reinstall
from support.stored_machines import SMALL_LOG, each
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.timeout(30 * LIMIT_S)

TERMINAL = "import pty, sys; sys.exit(pty.spawn(['copygate', *sys.argv[1:]]) != 0)"


def prepared(machines):
    each(
        machines,
        lambda one: one.run("mkdir -p /etc/copygate; cat >/etc/copygate/copygate.toml", SMALL_LOG),
    )
    return machines


def deploy(network, *numbers, setup=SETUP):
    first, *others = machines = prepared(network.add(*numbers, disks=DISKS))
    token = first.copygate(setup)["token"]
    for one in others:
        one.copygate(f"{setup} --join", token)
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


def commands(text):
    """The arguments of each command that a message quotes."""
    return re.findall(r"`copygate ([^`]*)`", " ".join(text.split()))


def test_servers_that_were_only_unreachable_get_their_data_back(network):
    give_up = manual("Two servers")[1]
    resume, new_token, replace = manual("Return to the servers that were given up")
    with network:
        one, *majority = deploy(network, 1, 2, 3)
        two = majority[0]
        network.shell("ip link set port1 down")
        guest(two, "write", 2)
        assert "link" in one.refusal(f"{give_up} --yes")

        network.shell("ip link set port1 nomaster up")  # a fault of the switch
        wrong = answer(one, give_up, "yes")
        assert wrong.returncode != 0
        assert "only unreachable" in wrong.stdout
        assert answer(one, give_up, "node3 node2").returncode == 0
        guest(one, "read", 1)
        guest(one, "write", 3)
        guest(two, "write", 4, first=512)

        network.shell("ip link set port1 master bridge0")
        for old in majority:
            stopped = "grep -qz 'given_up_by.: .\\s*.node1' /var/lib/copygate-setup/machine.json"
            wait_until(lambda: old.succeeds(stopped), "the stop", interval=1, limits=2)  # noqa: B023
            assert not old.succeeds("pgrep -u copygate")
        assert resume in commands(two.refusal("status"))
        assert "turn node1 off" in two.refusal(f"{resume} --yes")

        [one] = prepared(reinstall(network, one))
        assert "--yes" in two.refusal(resume)
        each(majority, lambda old: old.copygate(f"{resume} --yes"))
        guest(two, "read", 2)
        guest(two, "read", 4, first=512)

        assert "continued alone" in one.refusal(replace, two.copygate(new_token)["token"])
        one.run("rm -r /mnt/d*/copygate")
        assert one.copygate(replace, two.copygate(new_token)["token"])["survives_machine_loss"]
        two.cut()
        guest(one, "read", 2)
        guest(one, "read", 4, first=512)


def lose_two_system_disks(network, one, *lost):
    [keep] = manual("Two system disks")
    lost = prepared(reinstall(network, *lost))
    summary = "\n".join(one.copygate(f"{keep} --yes")["summary"])
    token = one.copygate("setup --new-token")["token"]
    for machine in lost:
        [rejoin] = re.findall(f"reinstalled {machine.name}: copygate (.*)", summary)
        joined = machine.copygate(rejoin, token)
        guest(machine, "read", 1)
    assert joined["survives_machine_loss"]
    return lost


def rebuild_beside_living_servers(network, old, living):
    [new] = prepared(reinstall(network, old))
    new.copygate(f"{SETUP} --rebuild --yes")
    waiting = new.run("timeout 25 copygate setup --rebuild", check=False)
    assert "setup --reset" in waiting.stderr
    new.copygate("setup --reset --yes")
    replace = f"setup --join --replace {new.name} --disk /mnt/d1"
    assert "/mnt/d2" in new.refusal(replace, living.copygate("setup --new-token")["token"])
    token = living.copygate("setup --new-token")["token"]
    assert new.copygate(f"{replace} --disk /mnt/d2", token)["survives_machine_loss"]
    return new


def rebuild_without_a_disk(network, machines):
    """Two of three replicas suffice to finish."""
    one, two, three = prepared(reinstall(network, *machines))
    printed = one.run(f"copygate {SETUP} --rebuild --yes").stdout
    token = printed.split()[-1]
    assert "web page" not in printed
    [join] = (line.replace("DIRECTORY", "/mnt/d1") for line in commands(printed))
    two.copygate(f"{join} --disk /mnt/d2", token)
    three.copygate(join, token)
    one.copygate("setup --rebuild")
    wait_until(lambda: three.succeeds("systemctl is-active copygate-web"), interval=1)
    assert "add --rebuild" in three.refusal("setup --disk /mnt/d2")
    assert three.copygate("setup --disk /mnt/d2 --rebuild")["survives_machine_loss"]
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
    first = "setup --rebuild --disk /mnt/d1 --yes"
    with network:
        [one] = prepared(reinstall(network, *deploy(network, 1)))
        assert "--rebuild" in one.refusal(SETUP)
        one.copygate(first)
        assert "--yes" in one.refusal("setup --reset")
        one.copygate("setup --reset --yes")
        one.copygate(first)
        waiting = one.run("timeout 25 copygate setup --rebuild", check=False)
        assert waiting.returncode == 124
        [add] = re.findall("copygate (setup [^;]*)DIRECTORY", waiting.stderr)
        assert "mount" in one.refusal(f"{add} /mnt")
        one.copygate(f"{add} /mnt/d2")
        one.copygate("setup --rebuild")
        guest(one, "read", 1)
        assert "--backup-target" in one.status()["warnings"][0]
        assert "--replace" not in one.refusal("setup --reset --yes")


def test_forgotten_machine_joins_a_finished_rebuild(network):
    setup = "setup --disk /mnt/d1"
    with network:
        one, two, three = prepared(reinstall(network, *deploy(network, 1, 2, 3, setup=setup)))
        token = one.copygate(f"{setup} --rebuild --yes")["token"]
        two.copygate(f"{setup} --rebuild --join", token)
        one.copygate("setup --rebuild")
        assert "--rebuild --join" in three.refusal(f"{setup} --join", token)
        assert three.copygate(f"{setup} --rebuild --join", token)["survives_machine_loss"]
        one.cut()
        guest(three, "read", 1)
