# SPDX-License-Identifier: BSD-3-Clause
"""The routes over a second network, without a cluster. One TCP connection lasts through a test."""

import os
import re
import signal
import socket
import time
from dataclasses import replace

import pytest
from chaos.network import missing
from support.tools import ROOT
from support.two_networks import KEY, await_use, exchange, site
from support.waiting import LIMIT_S, wait_until

from gateway.network import interfaces, probes
from gateway.network.files import End
from gateway.network.probes import Kind

pytestmark = [
    pytest.mark.skipif(bool(missing()), reason=missing() or ""),
    pytest.mark.timeout(3 * LIMIT_S),
]

FILTER = "nft 'add table inet t; add chain inet t c {{ type filter hook input priority 0; }}; {}'"


def block(host, rule):
    host.shell(FILTER.format(f"add rule inet t c iifname eth1 {rule}"))


def check_port(host, connection, name):
    """On a busy machine, a link can be silent for a moment."""

    def takes_port():
        before = host.sent(name)
        exchange(connection, 64)
        return host.sent(name) - before > 64 << 15

    wait_until(takes_port, f"traffic at {name}")


def pin_neighbour(host, address, name):
    host.shell(f"until ip neigh change {address} dev {name} nud permanent; do sleep 0.1; done")


def check_fallback(one, two, connection, *codes):
    one.await_obstacle(two, *codes)
    wait_until(lambda: one.port_to(two) == two.port_to(one) == "eth0", "both ends on the LAN")
    check_port(one, connection, "eth0")


def inspect(host, end=None):
    return host.namespace.run(lambda: interfaces.inspect(end or host.end))


@pytest.mark.parametrize("version", [4, 6])
def test_tcp_takes_the_second_network_and_survives_its_failures(tmp_path, version):
    with site(tmp_path, version=version) as (switch, one, two), one.connect(two) as connection:
        assert connection.getsockname()[0] == one.end.address
        check_port(one, connection, "eth1")
        assert one.port_to(two, socket.IPPROTO_UDP) == "eth0"

        # A segment that waited for this neighbour would not be repeated.
        pin_neighbour(one, two.end.second, "eth1")
        switch("ip link set second1 down")
        check_fallback(one, two, connection, "silent")
        assert "PERMANENT" not in one.shell("ip neigh")
        pin_neighbour(one, two.end.address, "eth0")
        switch("ip link set second1 up")
        await_use(one, two)
        wait_until(lambda: "PERMANENT" not in one.shell("ip neigh"))

        block(two, "drop")  # in one direction, with a carrier
        check_fallback(one, two, connection, "silent")
        two.shell("nft flush ruleset")
        await_use(one, two)
        check_port(one, connection, "eth1")


def test_machine_without_its_lan_is_not_reached_over_the_second_network(tmp_path):
    with site(tmp_path) as (switch, one, two), one.connect(two) as connection:
        switch("ip link set lan2 nomaster")
        one.await_obstacle(two, "lan_silent")
        assert one.port_to(two) == "eth0"
        two.shell("ip address flush dev eth0")  # as a network manager does without a carrier
        two.await_obstacle(one, "lan_silent")
        switch("ip link set lan2 master lan")
        two.add_address("eth0", two.end.address)
        await_use(one, two)
        check_port(one, connection, "eth1")


def test_routes_return_after_a_network_manager_has_removed_them_or_the_port(tmp_path):
    with site(tmp_path) as (_, one, two), one.connect(two) as connection:
        one.shell("ip rule del priority 6704; ip route flush table 6704")
        await_use(one, two)
        one.shell("ip link delete eth1")
        check_fallback(one, two, connection, "address")
        one.plug("eth1", "second", one.end.second)
        await_use(one, two)
        check_port(one, connection, "eth1")


def test_firewall_that_passes_only_the_probes_or_some_ports_leaves_tcp_on_the_lan(tmp_path):
    with site(tmp_path) as (_, one, two), one.connect(two) as connection:
        for hosts, rule in (
            ((one, two), "meta l4proto tcp drop"),
            ((two,), "tcp dport 6711 reject with tcp reset"),
        ):
            for host in hosts:
                block(host, rule)
            check_fallback(one, two, connection, "tcp")
            for host in hosts:
                host.shell("nft flush ruleset")
            await_use(one, two)


def test_strict_reverse_path_filter_and_one_switch_for_both_ports_are_refused(tmp_path):
    with site(tmp_path) as (switch, one, two), one.connect(two) as connection:
        assert inspect(one) is None
        one.sysctl("eth1/rp_filter=1")
        assert inspect(one) == "rp_filter"
        check_fallback(one, two, connection, "rp_filter")
        one.sysctl("all/rp_filter=2")
        await_use(one, two)
        assert one.port_to(two, socket.IPPROTO_UDP) == "eth0"

        one.add_address("eth0", "10.8.0.1")
        one.shell("ip address add 10.0.0.77/25 dev eth1")
        for second in ("10.8.0.1", "10.0.0.77"):
            assert inspect(one, End(one.end.address, second)) == "interface"
        one.shell("ip address delete 10.0.0.77/25 dev eth1")

        switch("ip link set second1 master lan; ip link set second2 master lan")
        one.sysctl("all/arp_ignore=1")
        wait_until(lambda: inspect(one) == "arp")
        one.await_obstacle(two, "arp")
        for host in (one, two):
            host.sysctl("all/arp_ignore=1", "all/arp_announce=2")
        for host in (one, two):
            host.shell("ip neigh flush all")
        await_use(one, two)
        check_port(one, connection, "eth1")


def test_link_with_unequal_mtus_is_unused_and_jumbo_connections_fall_back(tmp_path):
    with site(tmp_path) as (switch, one, two):
        switch("ip link set second1 mtu 9000; ip link set second2 mtu 9000")
        one.shell("ip link set eth1 mtu 9000")
        one.await_obstacle(two, "silent")
        two.shell("ip link set eth1 mtu 9000")
        await_use(one, two)

        def connect_with_jumbo_frames():
            connection = one.connect(two)
            exchange(connection, 8)
            is_jumbo = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) > 8000
            return connection if is_jumbo else connection.close()

        with wait_until(connect_with_jumbo_frames) as connection:
            switch("ip link set second2 nomaster")
            check_fallback(one, two, connection, "silent")


def test_frozen_killed_or_stopped_unit_leaves_the_traffic_flowing(tmp_path):
    with site(tmp_path) as (switch, one, two), one.connect(two) as connection:
        os.kill(one.unit.pid, signal.SIGSTOP)
        two.await_obstacle(one, "both_silent")
        exchange(connection)
        one.unit.kill()
        unit = (ROOT / "systemd/copygate-network.service").read_text()
        one.shell("\n".join(f"{line} || :" for line in re.findall("ExecStopPost=-(.*)", unit)))
        switch("ip link set second1 nomaster")
        check_port(one, connection, "eth0")

        switch("ip link set second1 master second")
        one.unit.launch()
        await_use(one, two)
        os.kill(one.unit.pid, signal.SIGTERM)
        wait_until(lambda: not one.unit.running)
        assert "670" not in one.shell("ip rule; ip route show table all")
        assert one.obstacle(two) is None


def test_three_machines_choose_for_each_pair_and_follow_their_settings(tmp_path):
    with site(tmp_path, count=3) as (switch, one, two, three), one.connect(three) as connection:
        switch("ip link set second3 down")
        check_fallback(one, three, connection, "silent")
        await_use(one, two)
        switch("ip link set second3 up")
        three.shell("ip address flush dev eth1")
        for second, code in (("10.8.0.3", "subnet"), ("10.9.0.33", "")):
            three.end = replace(three.end, second=second)
            three.add_address("eth1", second)
            one.configure(two, three)
            three.configure(one)
            one.await_obstacle(three, code)
        check_port(one, connection, "eth1")
        one.configure(two)
        wait_until(lambda: one.obstacle(two) == "" and one.obstacle(three) is None)
        assert one.port_to(three) == "eth0"


def test_answers_count_only_with_the_key_on_their_own_network_and_while_new(tmp_path):
    """The test answers in place of the second host's unit."""
    with site(tmp_path) as (_, one, two):
        two.unit.kill()
        one.await_obstacle(two, "both_silent")
        lan, second = two.namespace.run(
            lambda: [socket.socket(type=socket.SOCK_DGRAM) for _ in "12"]
        )
        lan.bind((two.end.address, probes.PORT))
        second.bind((two.end.second, probes.PORT))
        lan.settimeout(LIMIT_S)

        def answer(make):
            """Returns the first host's obstacle."""
            probe = probes.decode(lan.recv(99), KEY, one.end.address, two.end.address)
            probe = replace(probe, kind=Kind.READY, ports=1)
            lan.sendto(signed(probe, "address"), (one.end.address, probes.PORT))
            second.sendto(make(probe), (one.end.second, probes.PORT))
            return one.obstacle(two)

        def signed(probe, network="second", key=KEY):
            return probes.encode(probe, key, getattr(two.end, network), getattr(one.end, network))

        def check_ignored(*makers):
            wait_until(lambda: answer(makers[0]) == "silent", interval=0)
            end_s = time.monotonic() + 1
            while time.monotonic() < end_s:
                assert all(answer(make) in ("silent", "both_silent", None) for make in makers)

        with lan, second:
            check_ignored(
                lambda probe: signed(probe, key="another key"),
                lambda probe: signed(probe, "address"),
                lambda probe: signed(replace(probe, run=1)),
                lambda probe: signed(replace(probe, sent_ns=probe.sent_ns - 10**9)),
                lambda _: b"\2",
            )
            two.shell(f"ip route add {one.end.second} via {one.end.address} dev eth0")
            check_ignored(signed)
            two.shell(f"ip route delete {one.end.second}")
            wait_until(lambda: answer(signed) == "", interval=0)
