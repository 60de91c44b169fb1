# SPDX-License-Identifier: BSD-3-Clause
"""The second network: the choice of a link, its status, and the plans of setup."""

import json
import os
from dataclasses import replace

import pytest
from gateway.proto.network_pb2 import NetworkReport
from support.setup_facts import FIRST, JOIN, LIVES, actions, blank, finish, joined, member, remote

from gateway.cli import status as status_command
from gateway.errors import CopygateError
from gateway.health import faults, health
from gateway.mds.doors.network import NetworkReports
from gateway.network import files
from gateway.network.choice import Choice
from gateway.network.obstacles import Obstacle
from gateway.proto import cluster_pb2 as cl
from gateway.setup import layout
from gateway.setup.model import Request
from gateway.setup.plan import plan
from gateway.setup.set_address import plan as set_address
from gateway.setup.set_address.actions import Move

ADDRESSES = {"node1": "10.9.0.1", "node2": "10.9.0.2"}


def test_returning_link_waits_twice_as_long_after_each_flap():
    choice, now_s = Choice(peer_is_ready=True), 0

    def work():
        nonlocal now_s
        now_s += 1
        choice.second_s = choice.lan_s = now_s
        choice.decide(now_s, None, passes_tcp=True)
        return choice.obstacle

    def wait(then_used_s):
        waited_s = len([*iter(work, None)])
        assert not any(work() for _ in range(then_used_s))
        choice.decide(now_s + 0.4, None, passes_tcp=True)
        assert choice.obstacle == "silent"
        return waited_s

    used = (1, 1, 1, 1, 1, 1, 1, 61, 1)
    assert [*map(wait, used)] == [2, 2, 4, 8, 16, 32, 64, 64, 2]


@pytest.mark.parametrize(("passes_tcp", "peer_is_ready"), [(None, True), (True, False)])
def test_link_waits_for_the_tcp_check_and_for_its_peer(passes_tcp, peer_is_ready):
    choice = Choice(peer_is_ready=peer_is_ready)
    for now_s in range(10):
        choice.second_s = choice.lan_s = now_s
        choice.decide(now_s, None, passes_tcp=passes_tcp)
    assert choice.obstacle == "waiting"


def test_state_is_not_read_through_a_link_or_from_a_pipe(tmp_path):
    files.write_state(tmp_path, "10.9.0.1", {"10.9.0.2": ""})
    assert files.read_state(tmp_path) == ("10.9.0.1", {"10.9.0.2": ""})
    path = tmp_path / files.STATE
    path.symlink_to(path.rename(tmp_path / "other"))
    assert files.read_state(tmp_path) is None
    path.unlink()
    os.mkfifo(path)
    assert files.read_state(tmp_path) is None


class Mds:
    def __init__(self):
        self.now_ms = 0
        self.reports = NetworkReports(lambda: self.now_ms)
        self.status()

    def after(self, seconds, first, second, **more):
        """Each machine reports that obstacle, or nothing for None."""
        for _ in range(seconds):
            self.now_ms += 1000
            for own, peer, code in (("node1", "node2", first), ("node2", "node1", second)):
                if code is not None:
                    told = {ADDRESSES[peer]: code}
                    self.reports.note(NetworkReport(second_address=ADDRESSES[own], obstacles=told))
        return self.status(**more)

    def status(self, dead=None):
        report = cl.ClusterStatusResponse(second_network=self.reports.describe(ADDRESSES))
        for number, name in enumerate(ADDRESSES, 1):
            is_up, host = name != dead, f"10.0.0.{number}"
            state = "ONLINE" if is_up else "OFFLINE"
            report.chunkservers.add(
                id=number, server=name, address=f"{host}:6710", online=is_up, state=state
            )
            report.etcd.add(address=f"https://{host}:6702", problem=None if is_up else "down")
        return health.describe(report, "", {})


def test_unused_link_becomes_a_fault_that_leaves_the_cluster_ready(capsys):
    mds = Mds()
    found = mds.after(30, "", "")
    assert (found.healthy, found.second_network[0].in_use) == (True, "second")
    found = mds.after(3, "silent", "silent")
    assert (found.healthy, found.second_network[0].in_use) == (True, "lan")
    found = mds.after(10, "silent", "silent")
    assert (found.healthy, found.ready, len(found.faults)) == (False, True, 1)
    assert "cables" in found.next[0]
    status_command._show(found)
    assert "10.9.0.1, 10.9.0.2  LAN" in capsys.readouterr().out
    assert mds.after(1, "", "").healthy


@pytest.mark.parametrize(
    ("first", "second", "dead", "text"),
    [
        ("silent", "address", None, "node2 lacks"),
        ("waiting", "rp_filter", None, "node2 filters"),
        ("tcp", "waiting", None, "TCP from node1"),
        ("both_silent", None, None, "no report from node2"),
        ("lan_silent", None, "node2", "LAN is silent"),
        ("of a later release", "waiting", None, "node1 cannot"),
    ],
)
def test_fault_names_the_cause(first, second, dead, text):
    [fault] = faults.of_network(Mds().after(30, first, second, dead=dead))
    assert text in fault.what


def test_dead_machine_has_no_further_fault_for_its_link():
    found = Mds().after(30, "both_silent", None, dead="node2")
    assert found.faults
    assert not [*faults.of_network(found)]


def test_fault_does_not_end_with_a_change_of_the_leader():
    [key] = faults.by_key(Mds().after(30, "silent", "silent"))
    new = Mds()
    assert new.after(15, None, None).healthy
    assert faults.is_unchecked(new.status(), key)
    assert not faults.is_unchecked(new.after(1, "", ""), key)


def with_second(facts, **addresses):
    """The record has these second addresses."""
    cluster = facts.remote.cluster
    servers = tuple(
        replace(one, second_address=addresses.get(one.name, one.second_address))
        for one in cluster.servers
    )
    cluster = replace(cluster, servers=servers, revision=cluster.revision + 1)
    return replace(facts, remote=replace(facts.remote, cluster=cluster))


def settings_of(facts):
    return json.loads(facts.files[layout.NETWORK_SETTINGS])


@pytest.mark.parametrize("life", LIVES)
def test_machine_without_a_second_address_gets_no_unit_and_no_file(life):
    facts = finish(*LIVES[life])
    assert layout.NETWORK not in facts.applied.units
    assert layout.NETWORK_SETTINGS not in facts.files


@pytest.mark.parametrize("life", ["first", "second", "third", "same name"])
def test_setup_starts_the_unit_before_the_disks_and_can_be_repeated(life):
    request, facts = LIVES[life]
    request = replace(request, second_address="10.9.0.7")
    facts = finish(request, facts)
    assert facts.cached.server(facts.machine).second_address == "10.9.0.7"
    units = [unit for unit in facts.applied.units if "@" in unit or unit == layout.NETWORK]
    assert (units[0], facts.applied.units.count(layout.FOLLOWER)) == (layout.NETWORK, 1)
    assert plan(request, facts) == []


def test_second_address_is_added_changed_and_removed():
    facts = with_second(member(remote(3)), node1="10.9.0.1")
    for address in ("10.9.0.3", "10.9.0.33"):
        assert actions(Request(second_address=address), facts)[0] == "check_release"
        facts = finish(Request(second_address=address), facts)
        assert facts.remote.cluster.named("node3").second_address == address
        assert settings_of(facts)["own"]["second"] == address
    assert settings_of(facts)["peers"] == [{"address": "10.0.0.1", "second": "10.9.0.1"}]
    assert facts.cached.secrets.etcd_key != settings_of(facts)["key"]
    assert settings_of(finish(Request(), with_second(facts, node1="")))["peers"] == []
    assert actions(Request(second_address=""), facts) == ["save_machine", "store", "stop"]


def test_follower_restores_an_address_that_an_earlier_release_has_dropped():
    facts = finish(Request(second_address="10.9.0.3"), member(remote(3)))
    facts = finish(Request(), with_second(facts, node3=""))
    assert facts.remote.cluster.named("node3").second_address == "10.9.0.3"


@pytest.mark.parametrize(
    ("request_", "facts", "address", "text"),
    [
        (FIRST, blank(has_second_address=False), "10.9.0.1", "not an address"),
        (FIRST, blank(), "fd09::1", "IP version"),
        (FIRST, blank(second_obstacle=Obstacle.ARP), "10.9.0.1", "one switch"),
        (JOIN, joined(4, remote(3)), "10.9.0.4", "first three"),
        (JOIN, with_second(joined(2, remote(1)), node1="10.9.0.1"), "10.9.0.1", "of node1"),
        (Request(), replace(member(remote(3)), remote=None), "10.9.0.3", "no metadata server"),
    ],
)
def test_unusable_second_address_is_refused(request_, facts, address, text):
    with pytest.raises(CopygateError, match=text):
        plan(replace(request_, second_address=address), facts)


@pytest.mark.parametrize("move", [Move("10.9.0.33", is_on_second_network=True), Move("fd00::3")])
def test_first_address_does_not_move_to_where_the_second_cannot_follow(move):
    facts = finish(Request(second_address="10.9.0.3"), member(remote(3)))
    with pytest.raises(CopygateError, match="second address"):
        set_address.plan(facts, facts.machine, move)
