# SPDX-License-Identifier: BSD-3-Clause
"""Two data machines and a witness are shut down, rebooted and cut off, and alert only when due."""

import subprocess
import time
from itertools import permutations

import pytest
from support.machines import HOST, boot
from support.stored_machines import SMALL_LOG, each
from support.waiting import LIMIT_S, wait_until
from support.webhook import SECRET, Webhook

pytestmark = pytest.mark.timeout(30 * LIMIT_S)

FLOATING = "10.0.0.50"


def set_up(network):
    """With an export at a floating address, and one with a fixed portal on each machine."""
    machines = [*network.add(1, 2, disks=2), *network.add(3, disks=0)]
    each(machines, lambda machine: machine.run("cat >/etc/copygate/copygate.toml", SMALL_LOG))
    one, two, witness = machines
    token = one.copygate("setup --disk /mnt/d1 --disk /mnt/d2")["token"]
    two.copygate("setup --join --disk /mnt/d1 --disk /mnt/d2", token)
    witness.copygate("setup --join --witness", token)
    for volume, where in (("fixed", "--all-gateways"), ("csv", f"--floating {FLOATING}/24")):
        one.copygate(f"volume create {volume} 1G")
        command = f"iscsi export {volume} {where} --anyone"
        export = wait_until(
            lambda c=command: len((made := one.copygate(c))["paths"]) == 2 and made, interval=1
        )
    one.await_health()
    return machines, f"iscsi://{FLOATING}/{export['iqn']}/1"


def use(network, url, command, pattern):
    """As a host that logs in, uses a block in each of 16 chunks, and logs out."""
    commands = " ".join(f"-c '{command} -P {pattern} {16 * i}M 4k'" for i in range(16))
    script = f"timeout 30 qemu-io -f raw {commands} {url}"
    wait_until(lambda: not network.shell(script, check=False).returncode, command, interval=1)


def test_machine_that_shut_down_first_serves_with_the_witness(network):
    with network:
        machines, url = set_up(network)
        witness = machines[2]
        use(network, url, "write", 0)
        for pattern, turns in enumerate(permutations(machines)):
            print("order:", *(one.name for one in turns), flush=True)
            for machine in turns:
                machine.shut_down()
                time.sleep(10)  # the others would outdate it within this time
            first, last = (one for one in turns if one is not witness)
            boot(first, witness)
            use(network, url, "read", pattern)
            use(network, url, "write", pattern + 1)
            boot(last)
            first.await_health()


def test_site_is_stopped_and_started_by_the_command_and_by_a_boot(network):
    with network:
        (one, two, witness), url = set_up(network)
        use(network, url, "write", 7)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen([*network.enter, "qemu-io", "-f", "raw", url], **pipes) as host:
            assert host.stdout.read(8) == b"qemu-io>"
            assert "org.linux-kvm" in two.refusal("cluster stop")

        for _ in range(2):
            assert two.copygate("cluster stop")["warnings"] == []
        status = witness.status()
        assert not any(disk["online"] for disk in status["chunkservers"])
        assert status["faults"] == status["expected_faults"]
        witness.follow("\n".join(status["next"]), "cluster start")
        use(network, url, "read", 7)
        one.await_health()
        assert one.copygate("cluster start")["healthy"]

        for survivor in (one, two):
            assert witness.copygate("cluster stop")["warnings"] == []
            for machine in (one, two, witness):
                machine.cut()
            boot(survivor, witness)
            use(network, url, "read", 7)
            boot(two if survivor is one else one)
            survivor.await_health()

        for machine in (witness, one, two):
            machine.shut_down()
        boot(witness)
        time.sleep(20)  # its first notice reaches nobody
        boot(one, two)
        one.await_health()
        wait_until(lambda: not one.status()["planned"], "the end of all stops", interval=1)


def run_timers(*machines):
    each(machines, lambda machine: machine.run("systemctl start copygate-report", check=False))


def test_only_unplanned_outages_alert_and_only_once(network):
    with network:
        machines, url = set_up(network)
        one, two, witness = machines
        with network.call(lambda: Webhook(host=HOST)) as hook:
            assert "json" in one.refusal(f"setup --alert-url json://{HOST}:9/{SECRET}")
            assert SECRET not in str(one.copygate(f"setup --alert-url '{hook.url}'"))
            assert hook.posts.pop()["title"] == "Copygate: test"
            one.run("cat >/root/urls", f"\ufeff{hook.url}\r\n")
            assert not one.copygate("setup --alert-url-file /root/urls")["changed"]
            assert "nobody" in one.refusal("setup --alert-url none")
            enabled = "systemctl is-enabled copygate-report.timer"
            wait_until(lambda: two.succeeds(enabled) and witness.succeeds(enabled), interval=1)
            run_timers(*machines)
            hook.take()

            for machine in machines:
                others = [other for other in machines if other is not machine]
                machine.shut_down()
                use(network, url, "write", machine.number)
                time.sleep(30)  # longer than a fault needs to be confirmed
                run_timers(*others)
                shown = others[0].run("copygate status").stdout
                assert f"planned: {machine.name} was shut down" in shown
                assert "fault:" not in shown, shown
                boot(machine)
                machine.await_health()
                wait_until(lambda: not one.status()["planned"], "the end of the stop", interval=1)
                run_timers(*machines)
                assert hook.take() == []

            each((one, two), lambda machine: machine.cut())
            for _ in range(2):
                run_timers(witness)
            assert [post["sender"] for post in hook.posts] == [witness.address]
            assert hook.take()[0].startswith("FAULT: no MDS answers")

            boot(one, two)
            one.await_health()
            for machine in (witness, one, two):
                run_timers(machine)
            assert any("no MDS answers" in post["message"] for post in hook.posts)
            hook.take()

            each((one, two), lambda machine: machine.run("systemctl stop copygate-mds"))
            run_timers(*machines)
            assert [post["sender"] for post in hook.posts] == [one.address]
            for machine in machines:
                assert not machine.succeeds(f"journalctl | grep -q {SECRET}")
