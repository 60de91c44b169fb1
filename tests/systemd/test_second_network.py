# SPDX-License-Identifier: BSD-3-Clause
"""Machines with a second network, under the verified load of the Windows model.

With -s, the tests print the host's longest pause for each event.
"""

import asyncio
import contextlib
import json
import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.machines import boot
from support.stored_machines import SMALL_LOG, each
from support.waiting import LIMIT_S, PATIENCE, wait_until
from support.windows.cluster import Node
from support.windows.timers import WITH_TCP_LIMIT
from support.windows.workload import REGION, Workload

pytestmark = pytest.mark.timeout(30 * LIMIT_S)

FLOATING = "10.0.0.50"
ALL_PAIRS = "node1 node2", "node1 node3", "node2 node3"
UNIT = "copygate-network"
DROP_INS = f"/run/systemd/system/{UNIT}.service.d"
SECOND_S, LAN_S = 2 * PATIENCE, 10 * PATIENCE
"""The longest pauses that a failure of each network may cause."""


class Host:
    """Windows without MPIO, with its default timers. No command of it may fail or time out."""

    def __init__(self, network, iqn):
        self._network, self._iqn = network, iqn
        self._workload, self._is_stopping, self._too_long = None, False, []

    async def _run(self):
        node = Node(1, [f"{FLOATING}:3260"], self._iqn, WITH_TCP_LIMIT, mpio=False)
        async with node.multipath.running():
            self._workload = Workload(node.disk, 0, seed=1, rest_s=0.05)
            async with self._workload.running():
                while not self._is_stopping:  # noqa: ASYNC110 - another thread sets it
                    await asyncio.sleep(0.1)
            await self._workload.verify(node.disk)
        assert not node.multipath.sessions[0].timeouts

    @contextlib.contextmanager
    def writing(self):
        with ThreadPoolExecutor(1, initializer=self._network.move_thread_here) as pool:
            self._done = pool.submit(asyncio.run, self._run())
            try:
                wait_until(lambda: self._workload or self._done.done(), "the login")
                assert self._workload, self._done.exception()
                self.progress()
                yield self
            finally:
                self._is_stopping = True
            self._done.result()
        assert not self._too_long

    def progress(self, writes=50):
        goal = self._workload.acknowledged + writes
        wait_until(lambda: self._done.done() or self._workload.acknowledged >= goal, "writes")
        assert not self._done.done(), self._done.exception()

    @contextlib.contextmanager
    def pausing(self, event, limit_s):
        self._workload.longest_s = 0
        yield
        self.progress()
        line = f"{event}: {self._workload.longest_s:.2f} s"
        print(f"pause after {line}", flush=True)
        self._too_long += [line] * (self._workload.longest_s > limit_s)


def export(network, admin):
    admin.copygate("volume create vol1 1G")

    def extend():
        made = admin.copygate(f"iscsi export vol1 --floating {FLOATING}/24 --anyone")
        return len(made["paths"]) >= 2 and made

    return Host(network, wait_until(extend, "two gateways", interval=1)["iqn"])


def add_machines(network, *numbers, disks=1):
    machines = network.add(*numbers, disks=disks)
    each(machines, lambda machine: machine.run("cat >/etc/copygate/copygate.toml", SMALL_LOG))
    return machines


def links(machine):
    found = machine.status().get("second_network", ())
    return {" ".join(one["machines"]): one["code"] or one["in_use"] for one in found}


def settle(machine, *pairs):
    expected = dict.fromkeys(pairs or ["node1 node2"], "second")
    wait_until(lambda: links(machine) == expected, "the second network", interval=1, limits=2)
    machine.await_health()


def await_fault(machine, text):
    def find():
        status = machine.status()
        return any(text in fault for fault in status.get("faults", ())) and status

    return wait_until(find, text, interval=1)


def holder_of(*machines):
    [holder] = [one for one in machines if one.succeeds(f"ip address | grep -F ' {FLOATING}/'")]
    return holder


def received(machine):
    found = json.loads(machine.run("ip -json -s link").stdout)
    return {one["ifname"]: one["stats64"]["rx"]["bytes"] for one in found}


def check_replication(host, standby, used, unused):
    """The host's writes reach this machine only from the other one. Probes are a tenth of them."""
    before = received(standby)
    host.progress(300)
    grown = {name: count - before[name] for name, count in received(standby).items()}
    print(f"{standby.name} has received {grown}", flush=True)
    assert grown[used] > 4 * REGION
    assert grown[used] > 5 * grown[unused]


def overview(machine):
    token = machine.copygate("web token create test")["secret"]
    page = f"curl -fsk -H 'Authorization: Bearer {token}' https://{machine.address}:6780/"
    return re.search(r'(?s)id="network".*?</section>', machine.run(page).stdout)[0]


def shown(machine, name):
    return machine.run(f"systemctl show -P {name} {UNIT}").stdout.strip()


def set_up_pair(network):
    one, two = add_machines(network, 1, 2)
    [witness] = add_machines(network, 3, disks=0)
    for machine in (one, two):
        machine.add_second_port()
    token = one.copygate("setup --disk /mnt/d1 --second-address 10.9.0.1")["token"]
    joined = two.copygate("setup --join --disk /mnt/d1 --second-address 10.9.0.2", token)
    assert "The second network between node1 and node2 is in use." in joined["summary"]
    assert witness.copygate("setup --join --witness", token)["survives_machine_loss"]
    two.copygate("setup")  # its follower may not have seen the witness yet
    assert not two.copygate("setup --join --disk /mnt/d1 --second-address 10.9.0.2")["changed"]
    assert shown(witness, "ActiveState") == "inactive"
    return one, two, witness


def test_pair_survives_each_failure_of_the_second_network_with_both_replicas(network):
    one_way = "bridge link set dev second2 learning off flood off; bridge fdb flush dev bridge1"
    failures = {
        "a pulled cable": ("ip link set second1 down; ip link set second2 down", ""),
        "a silent drop": ("ip link set second2 nomaster", ""),
        "a drop in one direction": (one_way, "ip link set second2 nomaster"),
    }
    with network:
        one, two, witness = set_up_pair(network)
        with export(network, one).writing() as host:
            settle(witness)
            standby = two if holder_of(one, two) is one else one
            check_replication(host, standby, "eth1", "eth0")
            assert re.search("node1 and node2 .* second network", one.run("copygate status").stdout)
            assert "second network</span>" in overview(one)

            for event, (failure, undo) in failures.items():
                with host.pausing(event, SECOND_S):
                    network.shell(failure)
                    status = await_fault(witness, "is not in use: it is silent")
                    assert (status["ready"], len(status["faults"])) == (True, 1)
                    assert status["second_network"][0]["in_use"] == "lan"
                    check_replication(host, standby, "eth0", "eth1")
                with host.pausing("its repair", SECOND_S):
                    network.shell(
                        f"{undo}\nfor n in 1 2; do ip link set second$n up master bridge1; done"
                    )
                    settle(witness)
                check_replication(host, standby, "eth1", "eth0")

            with host.pausing("a frozen unit", SECOND_S):
                frozen = shown(one, "MainPID")
                one.run(f"kill -STOP {frozen}")
                wait_until(lambda: shown(one, "MainPID") not in ("0", frozen), "the watchdog")
                settle(witness)

            one.run(f"""
                mkdir {DROP_INS}
                printf '[Service]\\nRestartSec=1h\\n' >{DROP_INS}/test.conf
                systemctl daemon-reload
            """)
            with host.pausing("a killed unit, and then a silent drop", SECOND_S):
                one.run(f"kill -KILL {shown(one, 'MainPID')}")
                wait_until(lambda: shown(one, "SubState") == "auto-restart", "the unit's end")
                network.shell("ip link set second2 nomaster")
                [advice] = await_fault(witness, "no report from node1")["next"]
            network.shell("ip link set second2 master bridge1")
            one.run(f"rm -r {DROP_INS}; systemctl daemon-reload")
            one.run(advice.partition("run: ")[2])
            settle(witness)
            history = witness.run("copygate report").stdout
            assert "second network between node1 and node2" in history
            assert "only current copy" not in history
            assert not one.succeeds(
                "journalctl -u copygate-etcd --since=-60s | grep 'rejected conn'"
            )

            with host.pausing("a silent drop while the unit is frozen", LAN_S):
                one.run(f"kill -STOP {shown(one, 'MainPID')}")
                network.shell("ip link set second2 nomaster")
                await_fault(witness, "it is silent")


def test_pair_survives_the_loss_of_each_lan_cable(network):
    with network:
        one, two, witness = set_up_pair(network)
        with export(network, one).writing() as host:
            for role in ("holder", "standby", "holder", "witness"):
                settle(witness)
                holder = holder_of(one, two)
                standby = two if holder is one else one
                lost = {"holder": holder, "standby": standby, "witness": witness}[role]
                left = standby if lost is holder else holder
                with host.pausing(f"the LAN cable of the {role}, {lost.name}", LAN_S):
                    network.shell(f"ip link set port{lost.number} down")
                    await_fault(left, "node3 is down" if lost is witness else "the LAN is silent")
                with host.pausing("its repair", LAN_S):
                    network.shell(f"ip link set port{lost.number} up")
                    settle(left)
            check_replication(host, standby, "eth1", "eth0")


def test_second_addresses_of_three_machines_change_under_load(network):
    with network:
        one, two, three = machines = add_machines(network, 1, 2, 3)
        token = one.copygate("setup --disk /mnt/d1")["token"]
        for machine in (two, three):
            machine.copygate("setup --join --disk /mnt/d1", token)
        assert (shown(one, "ExecMainStartTimestamp"), one.status()["second_network"]) == ("", [])
        with export(network, one).writing() as host:
            for machine in machines:
                machine.add_second_port()
            assert "shares an interface" in one.refusal("machine set-second-address 10.0.0.1")
            assert "not an address" in one.refusal("machine set-second-address 10.9.0.2")
            one.set_rp_filter("eth1", 1)
            assert "rp_filter=2" in one.refusal("machine set-second-address 10.9.0.1")
            one.set_rp_filter("all", 2)

            with host.pausing("three new second addresses", SECOND_S):
                for machine in machines:
                    machine.copygate(f"machine set-second-address {machine.second_address}")
                assert links(one) == dict.fromkeys(ALL_PAIRS, "second")
            status = one.run(f"cat /proc/{shown(one, 'MainPID')}/status").stdout
            assert re.findall(r"Cap(?:Eff|Bnd):\s0*(\w+)", status) == ["3000", "3000"]

            with host.pausing("a changed second address", SECOND_S):
                two.run("ip address flush dev eth1; ip address add 10.9.0.22/24 dev eth1")
                two.copygate("machine set-second-address 10.9.0.22")
                settle(one, *ALL_PAIRS)

            refusal = three.refusal("machine set-address 10.9.0.3")
            with host.pausing("a removed second address", SECOND_S):
                three.follow(refusal, "machine set-second-address")
                settle(one)
            assert not three.succeeds(
                "(ip rule; ip route show table all) | grep 'table 670\\|lookup 670'"
            )
            assert (shown(three, "UnitFileState"), shown(three, "MainPID")) == ("disabled", "0")
            three.copygate("machine set-second-address 10.9.0.3")

            each(machines, lambda machine: machine.upgrade())
            started = shown(one, "MainPID")
            each(machines, lambda machine: machine.copygate("machine restart"))
            pending = "test -e /var/lib/copygate-setup/restart-deferred"
            wait_until(lambda: not any(m.succeeds(pending) for m in machines), interval=5, limits=5)
            assert shown(one, "MainPID") != started

            three.cut()
            await_fault(one, "machine node3")
            boot(three)
            three.add_second_port()
            settle(one, *ALL_PAIRS)


def test_second_network_follows_a_new_first_address_and_new_secrets(network):
    with network:
        one, two, three = machines = add_machines(network, 1, 2, 3)
        token = ""
        for machine in machines:
            machine.add_second_port()
            words = f"setup --disk /mnt/d1 --second-address {machine.second_address}"
            token = machine.copygate(words + " --join" * bool(token), token).get("token", token)
        settle(one, *ALL_PAIRS)
        three.run("ip address add 10.0.0.33/24 dev eth0")
        three.copygate("machine set-address 10.0.0.33")
        wait_until(lambda: "eth1" in one.run("ip route get 10.0.0.33 ipproto 6").stdout)
        settle(one, *ALL_PAIRS)

        settings = "cat /etc/copygate/shared/network.json"
        key = json.loads(one.run(settings).stdout)["key"]
        token = one.copygate("cluster replace-secrets --yes")["token"]
        each([two, three], lambda m: m.copygate("cluster replace-secrets --join --yes", token))
        wait_until(lambda: not any(key in m.run(settings).stdout for m in machines), interval=1)
        settle(one, *ALL_PAIRS)


def test_removed_and_reset_machines_leave_nothing_of_the_second_network(network):
    def is_clean(machine):
        found = "ip rule; ip route show table all; ls /etc/copygate/shared /run || :"
        has_rest = re.search(
            "table 670|lookup 670|network.json|copygate-network", machine.run(found).stdout
        )
        return not has_rest and shown(machine, "UnitFileState") == "disabled"

    with network:
        one, two = add_machines(network, 1, 2)
        for machine in (one, two):
            machine.add_second_port()
        token = one.copygate("setup --disk /mnt/d1 --second-address 10.9.0.1")["token"]
        two.copygate("setup --join --disk /mnt/d1 --second-address 10.9.0.2", token)
        settle(one)
        one.copygate("machine remove node2")
        wait_until(lambda: is_clean(two), "the end of the second machine's unit", interval=1)
        one.await_health()
        assert links(one) == {}
        one.copygate("machine reset --yes")
        assert is_clean(one)
