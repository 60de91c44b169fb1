# SPDX-License-Identifier: BSD-3-Clause
"""Which gateway gets a floating address, and what it remembers of the others."""

import itertools
from types import SimpleNamespace

import pytest
from gateway.proto.export_pb2 import GatewayReport
from gateway.proto.iscsi_pb2 import ExportRecord

from gateway.errors import InvalidArgumentError
from gateway.iscsi.holder import CUT_OFF, REPLACED, WEAKER, Holder, priority
from gateway.iscsi.peers import Peers
from gateway.iscsi.vrrp import offer
from gateway.iscsi.vrrp.states import States

IP, HOST, OWN_HOST = "10.0.0.50", "10.0.0.9:50000", "10.0.0.7:50000"


def test_health_outweighs_holding_which_outweighs_hosts_and_rank():
    health = ([False, False], [True, False], [True, True])
    roles = ((False, False), (True, False), (True, True))
    ordered = [
        priority(usable, rank, holds=holds, has_hosts=has_hosts)
        for usable, (holds, has_hosts), rank in itertools.product(health, roles, (1, 24))
    ]
    assert ordered == sorted(set(ordered))
    assert 0 < ordered[0] < ordered[-1] <= offer.PRIORITY_MAX


def test_address_of_a_removed_export_is_not_taken_for_the_machines_own():
    holder = Holder(None, "g1", {}, lambda: None)
    holder.follow([ExportRecord(iqn="t", floating=f"{IP}/24")])
    holder.follow([])
    assert holder.floating_ips() == {IP}


def test_problem_of_an_earlier_own_address_is_not_reported():
    holder = Holder(None, "g1", {}, lambda: None)

    def problem_at(own):
        gateways = [{"gateway": "g1", "address": own}]
        holder.follow([ExportRecord(iqn="t", floating=f"{IP}/24", gateways=gateways)])
        holder.answer_portal({"problem": "", "problems": {f"{IP} 127.0.0.1": "no interface"}})
        return holder.problem(IP)

    assert (problem_at("127.0.0.1"), problem_at("127.0.0.2")) == ("no interface", "")


def test_gateway_without_the_mds_does_not_outrank_a_holder_with_a_failed_lun(monkeypatch):
    wanted = SimpleNamespace(floating=IP, luns=[SimpleNamespace(number=1)])
    target = SimpleNamespace(wanted=wanted, open_portals=1, states=lambda: {1: "standby"})
    holder = Holder(None, "g1", {"t": target}, lambda: None)
    gateways = [{"gateway": "g1", "address": "10.0.0.1"}]
    holder.follow([ExportRecord(iqn="t", floating=f"{IP}/24", gateways=gateways)])
    monkeypatch.setattr("gateway.iscsi.addresses.assigned", set)

    def outranks_after(silence_s):
        monkeypatch.setattr("gateway.iscsi.holder.time", SimpleNamespace(monotonic=lambda: 100))
        holder._hear([])
        later = SimpleNamespace(monotonic=lambda: 100 + silence_s)
        monkeypatch.setattr("gateway.iscsi.holder.time", later)
        [own] = holder.answer_portal({"problem": "", "problems": {}})["offers"]
        return own["priority"] > priority([True, False], 1, holds=True, has_hosts=True)

    assert [outranks_after(silence_s) for silence_s in (3, 6)] == [True, False]


class Gateway:
    """g2, whose only peer is g1. It has heard the MDS at the time 100."""

    def __init__(self, monkeypatch, state, *, holds=True, silent_s=None, exports="t"):
        self.now_s = 100
        wanted = SimpleNamespace(floating=IP, luns=[SimpleNamespace(number=1)])
        target = SimpleNamespace(wanted=wanted, open_portals=1, states=lambda: {1: state})
        clock = SimpleNamespace(monotonic=lambda: self.now_s)
        monkeypatch.setattr("gateway.iscsi.holder.time", clock)
        monkeypatch.setattr("gateway.iscsi.addresses.assigned", lambda: {IP} if holds else set())
        monkeypatch.setattr("gateway.iscsi.addresses.connections", lambda *_: [OWN_HOST])
        self._holder = Holder(None, "g2", {"t": target}, lambda: None)
        self._holder._probes.silent_since = lambda _: silent_s
        gateways = [{"gateway": f"g{n}", "address": f"10.0.0.{n}"} for n in (1, 2)]
        self._holder.follow(
            [ExportRecord(iqn=iqn, floating=f"{IP}/24", gateways=gateways) for iqn in exports]
        )
        self._holder._look_at_hosts([IP])
        self.hear(100, peer_holds=False)
        self.offer(100)

    def hear(self, now_s, *, peer_holds=None):
        """Without `peer_holds`, the MDS is new and has no report."""
        self.now_s, report = now_s, GatewayReport(gateway="g1")
        report.targets.add(iqn="t", serving=True, held_s=5 if peer_holds else None)
        report.floating.connections.add(ip=IP, hosts=[HOST])
        self._holder._hear([] if peer_holds is None else [report])

    def offer(self, now_s):
        self.now_s = now_s
        [own] = self._holder.answer_portal({"problem": "", "problems": {}})["offers"]
        return offer.parse(own)


def test_target_that_has_not_started_counts_against_its_gateway(monkeypatch):
    found = Gateway(monkeypatch, "active", exports="tu").offer(100)
    assert found.priority < priority([True, True], 1, holds=False, has_hosts=False)
    assert found.reason == WEAKER


@pytest.mark.parametrize(
    ("state", "holds", "silent_s", "competes"),
    [
        ("standby", False, 101, False),
        ("unavailable", True, 101, False),
        ("active", True, 101, True),
        ("standby", True, 105, True),
        ("standby", True, None, True),
        ("unavailable", True, None, True),
    ],
)
def test_gateway_without_the_mds_withdraws_only_if_it_is_cut_off(
    monkeypatch, state, holds, silent_s, competes
):
    found = Gateway(monkeypatch, state, holds=holds, silent_s=silent_s).offer(110)
    assert (found.priority > 0, found.reason != CUT_OFF) == (competes, competes)


def test_gateway_without_luns_leaves_the_address_to_a_silent_one_that_serves(monkeypatch):
    gateway = Gateway(monkeypatch, "unavailable", silent_s=101)
    gateway.hear(102)
    assert gateway.offer(102).priority
    gateway.hear(104, peer_holds=True)
    assert (gateway.offer(104).priority, gateway.offer(104).reason) == (0, REPLACED)


def test_holder_draws_hosts_only_while_it_hears_the_mds_beyond_a_cut(monkeypatch):
    gateway = Gateway(monkeypatch, "active", silent_s=101)

    def acts(now_s):
        found = gateway.offer(now_s)
        return found.announces, len(found.contested), len(found.stale), len(found.doubtful)

    assert acts(102) == (False, 0, 0, 0)
    assert acts(104) == acts(120) == (False, 0, 0, 1)
    gateway.hear(121)
    assert acts(121) == (True, 2, 1, 0)
    gateway.hear(200)
    assert acts(200) == (True, 0, 0, 0)
    assert acts(204) == (False, 0, 0, 1)
    gateway.hear(205, peer_holds=True)
    assert not gateway.offer(205).announces


def test_holder_whose_peers_answer_announces_nothing(monkeypatch):
    found = Gateway(monkeypatch, "active").offer(130)
    assert (found.announces, found.doubtful) == (False, ())


def test_event_of_keepalived_is_not_taken_for_a_state(tmp_path):
    states = States(tmp_path / "fifo")
    states.open()
    assert not states.having("MASTER")
    lines = (f'INSTANCE "{IP}" {word} 174\n' for word in ("MASTER", "MASTER_RX_LOWER_PRI"))
    (tmp_path / "fifo").write_text("".join(lines))
    assert [*map(str, states.having("MASTER"))] == [IP]
    states.close()
    assert not states.having("MASTER")


def hear(peers, now_s, heard_s, *hosts, holds=True):
    report = GatewayReport(gateway="g1", heard_ms_ago=int((now_s - heard_s) * 1000))
    report.targets.add(iqn="t", serving=True, held_s=5 if holds else None)
    report.floating.connections.add(ip=IP, hosts=hosts)
    report.floating.connections.add(ip="10.0.0.51", hosts=["10.0.0.8:1"])
    peers.hear(report, {"t"}, now_s)


def test_connections_of_a_dead_holder_are_reset_however_late_the_address_arrives():
    peers = Peers(IP)
    hear(peers, 100, 99, HOST)
    assert peers.to_reset(3600, 3601) == {HOST}  # a new MDS has no report of it
    hear(peers, 3602, 99, HOST)
    assert peers.to_reset(3600, 3609) == {HOST}
    assert not peers.to_reset(3600, 3611)


def test_connections_that_a_stopping_holder_has_dropped_are_remembered_for_a_while():
    peers = Peers(IP)
    hear(peers, 100, 99, HOST)
    hear(peers, 102, 101, holds=False)
    assert peers.to_reset(103, 103) == {HOST}
    hear(peers, 140, 139, holds=False)
    assert not peers.to_reset(141, 141)


def test_winner_of_two_holders_resets_the_connections_of_the_other():
    peers = Peers(IP)
    hear(peers, 500, 499, HOST)
    assert (peers.rival(100, 501), peers.to_reset(100, 501)) == ("g1", {HOST})
    hear(peers, 502, 501, holds=False)
    assert (peers.rival(100, 503), peers.to_reset(100, 503)) == (None, {HOST})


def test_previous_holder_is_no_rival():
    peers = Peers(IP)
    hear(peers, 105, 101)
    assert peers.rival(100, 105) is None
    assert peers.rival(50, 105) == "g1"
    assert peers.rival(50, 120) is None


FIELDS = {"ip": "fd00::50", "source": "fd00::1", "peers": ["fd00::2"], "priority": 999}
FIELDS |= {"peer_holds": False, "held_s": None, "stale": ["[fd00::9]:50000"]}


@pytest.mark.parametrize(
    "bad", [{"source": "10.0.0.1"}, {"peers": ["}\nnotify x"]}, {"stale": [""]}]
)
def test_portal_takes_only_addresses_of_one_family(bad):
    with pytest.raises((ValueError, InvalidArgumentError)):
        offer.parse(FIELDS | bad)


def test_no_text_of_the_gateway_reaches_the_configuration():
    found = offer.parse(FIELDS | {"ip": "fd00::50%\nnotify x", "peers": ["fd00::2%}"]})
    assert (str(found.ip), str(found.peers[0]), found.priority) == ("fd00::50", "fd00::2", 254)
