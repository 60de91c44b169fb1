# SPDX-License-Identifier: BSD-3-Clause
"""Which gateway a LUN moves to, for given logins at two gateways and a simulated clock."""

from types import SimpleNamespace

import pytest
from gateway.proto.export_pb2 import GatewayReport, ListExportsRequest, ListExportsResponse
from gateway.proto.nameserver2_pb2 import FindFileMountPointResponse

from gateway.iscsi import placement, presence
from gateway.iscsi.plan import Lun, Wanted

REPORT_S = 5


class Site:
    """The MDS and two gateways. The LUN starts on g1."""

    def __init__(self, monkeypatch):
        self.now_s, self.active, self.moves, self.reports = 0, "g1", [], {}
        self.other_writers, self.silent, self.takeover_works = [], set(), True
        for module in (placement, presence):
            monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: self.now_s))
        self.sessions = {"g1": set(), "g2": set()}
        self.targets = {name: self._target(name) for name in self.sessions}
        self.placements = [placement.Placement(self, n, {"t": t}) for n, t in self.targets.items()]

    def _target(self, name):
        async def begin_take(_volume):
            self.moves.append(name)
            self.active = name if self.takeover_works else self.active

        return SimpleNamespace(
            wanted=Wanted("t", frozenset([Lun(1, "/v")])),
            hosts=presence.Presence(),
            open_portals=1,
            standby=lambda: [] if self.active == name else ["/v"],
            begin_take=begin_take,
        )

    def login(self, gateway, hosts, *, stay=True):
        for host in hosts:
            assert self.targets[gateway].hosts.read(f"copygate: login of {host.upper()} at ::1")
        self.sessions[gateway].update(hosts if stay else ())

    def _report(self, name):
        target = self.targets[name]
        target.hosts.observe(set(self.sessions[name]))
        recent = target.hosts.recent()
        entry = GatewayReport.Target(
            iqn="t", serving=True, open_portals=target.open_portals, recent_hosts=len(recent)
        )
        entry.luns.add(lun=1, state="active" if self.active == name else "standby")
        entry.logins.departed.extend(recent - self.sessions[name])
        for host in self.sessions[name]:
            entry.logins.sessions.add(initiator=host, address="::1")
        self.reports[name] = self.now_s, entry

    async def list_gateways(self):
        return [
            GatewayReport(gateway=name, targets=[entry], heard_ms_ago=1000 * (self.now_s - at_s))
            for name, (at_s, entry) in self.reports.items()
        ]

    async def call(self, request):
        if isinstance(request, ListExportsRequest):
            return ListExportsResponse(gateways=await self.list_gateways())
        writers = (self.active, *self.other_writers)
        return FindFileMountPointResponse(clientInfo=[{"process": {"gateway": g}} for g in writers])

    async def run(self, seconds):
        for _ in range(seconds):
            self.now_s += 1
            for phase, name in enumerate(self.targets):
                if self.now_s % REPORT_S == 3 * phase and name not in self.silent:
                    self._report(name)
            for one in self.placements if self.now_s % placement.CHECK_S == 0 else ():
                await one.check()


@pytest.fixture
def site(monkeypatch):
    return Site(monkeypatch)


@pytest.mark.parametrize(
    ("at_active", "at_standby", "moves"),
    [
        ("", "", []),
        ("a", "", []),
        ("a", "a", []),
        ("", "a", ["g2"]),
        ("a", "ab", ["g2"]),
        ("a", "b", []),
        ("a", "bc", []),
        ("ab", "a", []),
    ],
)
async def test_lun_moves_once_if_that_helps_a_host_and_harms_none(
    site, at_active, at_standby, moves
):
    site.login("g1", at_active)
    site.login("g2", at_standby)
    await site.run(20)
    assert site.moves == moves
    await site.run(200)
    assert site.moves == moves


@pytest.mark.parametrize("start_s", range(10))
async def test_lun_follows_a_host_that_disconnects_immediately(site, start_s):
    await site.run(start_s)
    site.login("g2", "a", stay=False)
    await site.run(100)
    assert site.moves == ["g2"]


@pytest.mark.parametrize("stay", [True, False])
@pytest.mark.parametrize("order", [("g1", "g2"), ("g2", "g1")])
async def test_multipath_host_moves_nothing_by_logging_in_and_out(site, order, stay):
    for _ in range(10):  # each round meets the reports at another phase
        for gateway in order:
            site.login(gateway, "a", stay=stay)
            await site.run(1)
        await site.run(30)
        for gateway in order:
            site.sessions[gateway].clear()
            await site.run(1)
        await site.run(37)
    assert site.moves == []


async def test_lun_stays_when_a_multipath_host_has_moved_it_back(site):
    site.login("g1", "a")
    site.login("g2", "ab")
    await site.run(20)
    site.active = "g1"
    await site.run(200)
    assert site.moves == ["g2"]
    site.login("g2", "b")
    await site.run(20)
    assert site.moves == ["g2", "g2"]


async def test_lun_leaves_a_gateway_without_portals(site):
    site.targets["g1"].open_portals = 0
    await site.run(100)
    site.targets["g2"].open_portals = 0
    await site.run(100)
    assert site.moves == ["g2"]


async def test_other_writer_is_not_fenced(site):
    site.other_writers.append("")
    site.login("g2", "a")
    await site.run(100)
    assert site.moves == []


async def test_old_report_moves_nothing(site):
    await site.run(10)
    site.silent.add("g1")
    site.login("g2", "a")
    await site.run(100)
    assert site.moves == []


async def test_failed_takeover_is_repeated_after_a_pause(site):
    site.takeover_works = False
    site.login("g2", "a")
    await site.run(70)
    assert site.moves == ["g2", "g2"]
