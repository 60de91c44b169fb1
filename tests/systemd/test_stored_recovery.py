# SPDX-License-Identifier: BSD-3-Clause
"""The current build finishes a recovery or another operation on machines that a release has begun.

Each tests/golden/recovery-COMMIT.tar.xz has a directory for each operation, with the files of the
machines at that moment. From 2a18b7a1 on, the last server keeps the others' disks.

support/stored_machines.py explains how to write an archive. The arguments are the release's
setup-COMMIT.tar.xz, which has the cluster before the operations, and the new archive.
"""

import sys
import tempfile
from pathlib import Path

import pytest
from support import stored_machines
from support.machines import disk_options
from support.stored_machines import GUEST, SMALL_LOG, add_machines, each
from support.tools import ROOT, run
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.timeout(30 * LIMIT_S)

ARCHIVES = ("2a18b7a1", "266153f2")
NEW_ADDRESS = "10.0.0.21"
ADD_ADDRESS = f"ip address add {NEW_ADDRESS}/24 dev eth0"
KEEP_DISKS = "recover last-server --keep-disks --yes"
MOVE = f"machine set-address {NEW_ADDRESS}"
REPLACE_SECRETS = "cluster replace-secrets --yes"
RESET = "machine reset --yes"
# A chunkserver with the old secrets exits, and each new start costs seconds of CPU time.
RARE_RESTARTS = """
mkdir /run/systemd/system/copygate-chunkserver@.service.d
printf '[Service]\\nRestartSec=30\\n' >/run/systemd/system/copygate-chunkserver@.service.d/test.conf
"""
KILLED = """
import os
from gateway.setup import state
from gateway.setup.step import Step
run = Step.run
def dying(step, actions):
    run(step, actions)
    if {condition}:
        os.kill(os.getpid(), 9)
Step.run = dying
exec(open("/shared/copygate").read())
"""


# ---- What the release does


def interrupt(machine, words, condition):
    """Kills the command after the first step at which the Python expression is true."""
    script = KILLED.format(condition=condition)
    done = machine.run(f"/opt/copygate/bin/python - {words}", script, check=False)
    assert done.returncode in (137, -9), done.stderr


def resume_cluster(machines):
    stored_machines.unpack(machines)
    stored_machines.start(machines)
    machines[0].await_health()


def configure(machine):
    machine.run("mkdir -p /etc/copygate; cat >/etc/copygate/copygate.toml", SMALL_LOG)


def begin_rebuild(machines):
    one, *others = machines
    stored_machines.unpack(machines, "disks")
    each(machines, configure)
    one.run("tar -C /root -xf /shared/node1.tar --strip 4 var/lib/copygate/mds-backups")
    backups = "$(printf ' --from-backup %s' /root/*.sqlite)"
    token = one.copygate(f"recover from-disks {disk_options(2)} {backups} --yes")["token"]
    for machine in others:
        machine.copygate(f"recover from-disks --join {disk_options(1)}", token)
    return machines


def begin_keep_disks(machines):
    resume_cluster(machines)
    for machine in machines[1:]:
        machine.cut()
    interrupt(machines[0], KEEP_DISKS, "step.name == 'restart_alone'")
    return machines[:1]


def begin_move(machines):
    resume_cluster(machines)
    machines[0].run(ADD_ADDRESS)
    interrupt(machines[0], MOVE, "step.name == 'move_member'")
    return machines


def begin_secrets(machines):
    resume_cluster(machines)
    interrupt(machines[0], REPLACE_SECRETS, "state.load().machine.stage")
    return machines


def begin_reset(machines):
    one = machines[0]
    configure(one)
    one.copygate(f"setup {disk_options(2)}")
    interrupt(one, RESET, "step.name == 'stop'")
    return [one]


BEGIN = {
    "rebuild": begin_rebuild,
    "keep-disks": begin_keep_disks,
    "address": begin_move,
    "secrets": begin_secrets,
    "reset": begin_reset,
}


def make(cluster, archive):
    with tempfile.TemporaryDirectory() as results:
        for operation, begin in BEGIN.items():
            with tempfile.TemporaryDirectory() as name:
                with stored_machines.lasting_network(Path(name)) as network:
                    run("tar", "-C", network.shared, "-xf", cluster)
                    machines = add_machines(network)
                    stored_machines.hide_disk_ids(machines)
                    stored_machines.pack(left := begin(machines))
                Path(results, operation).mkdir()
                for file in (f"{machine.name}.tar" for machine in left):
                    (network.shared / file).rename(Path(results, operation, file))
        stored_machines.compress(archive, results, BEGIN)


# ---- What the current build finds


@pytest.fixture(params=ARCHIVES)
def stored(request, network):
    """Unpacks the machines of an operation. Call it after entering the network."""

    def unpack(operation):
        archive = ROOT / f"tests/golden/recovery-{request.param}.tar.xz"
        run("tar", "-C", network.shared, "-xf", archive, "--strip=1", operation)
        machines = add_machines(network, len([*network.shared.glob("*.tar")]))
        stored_machines.unpack(machines)
        return machines

    return unpack


def check_service(machine):
    wait_until(lambda: machine.succeeds(f"nbdinfo --size '{GUEST}'"), "the gateway", interval=1)
    stored_machines.check_guest(machine)
    machine.run(f"qemu-io -f raw -c 'write -P 5 4k 4k' -c 'read -P 5 4k 4k' '{GUEST}'")
    assert not machine.copygate("setup")["changed"]


def finish(machine):
    """Runs the command that the refusal of another one advises."""
    refusal = machine.refusal("setup")
    assert "unfinished" in refusal
    return machine.follow(refusal, "", "--yes")


def test_rebuild_is_finished(network, stored):
    with network:
        one, two, _ = machines = stored("rebuild")
        stored_machines.start(machines)
        assert one.copygate("recover from-disks --finish")["changed"]
        one.await_health()
        check_service(two)


@pytest.mark.parametrize("stored", ["266153f2"], indirect=True)
def test_last_server_is_finished(network, stored):
    with network:
        [one] = machines = stored("only-server")
        stored_machines.start(machines)
        assert not finish(one)["survives_machine_loss"]
        assert {disk["server"] for disk in one.status()["chunkservers"]} == {one.name}
        assert [held["path"] for held in one.copygate("volume accept --all")] == ["/guest"]
        check_service(one)


@pytest.mark.parametrize("stored", ARCHIVES[:-1], indirect=True)
def test_last_server_is_finished_and_keeps_the_other_disks(network, stored):
    with network:
        [one] = machines = stored("keep-disks")
        stored_machines.start(machines)
        assert not finish(one)["survives_machine_loss"]
        status = one.status()
        assert {disk["server"] for disk in status["chunkservers"]} == {"node1", "node2", "node3"}
        assert len(status["metadata_servers"]) == 1
        assert "guest" in one.run("copygate volume list").stdout


def test_change_of_address_is_finished(network, stored):
    with network:
        one, two, _ = machines = stored("address")
        one.run(f"ip -4 address flush dev eth0; {ADD_ADDRESS}")
        stored_machines.start(machines)
        finish(one)
        one.await_health()
        assert NEW_ADDRESS in two.copygate("user show node1")["hosts"]
        check_service(one)


def test_replacement_of_secrets_is_finished(network, stored):
    with network:
        one, *others = machines = stored("secrets")
        one.run("cp -a /root/.config/copygate/identity /root/old")
        each(others, lambda machine: machine.run(RARE_RESTARTS))
        stored_machines.start(machines)
        token = finish(one)["token"]
        each(others, lambda machine: machine.copygate("cluster replace-secrets --join", token))
        one.await_health()
        assert not one.succeeds("copygate --identity /root/old volume list")
        check_service(others[0])


def test_reset_is_finished(network, stored):
    with network:
        [one] = machines = stored("reset")
        stored_machines.start(machines)
        assert finish(one)["changed"]
        assert not one.run("find /mnt/d? -type f").stdout
        assert one.copygate(f"setup {disk_options(2)}")["token"]


if __name__ == "__main__":
    make(*(Path(argument).absolute() for argument in sys.argv[1:]))
