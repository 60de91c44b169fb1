# SPDX-License-Identifier: BSD-3-Clause
"""The plans of `copygate machine restart`, and the waits around each restart."""

from dataclasses import replace
from types import SimpleNamespace as Fake

import pytest
from support.surveys import floating, gateway, survey

from gateway.errors import ConfigError, UnavailableError, UnsupportedError
from gateway.setup import layout
from gateway.setup.model import Disk, Machine
from gateway.setup.restart import actions as restart_actions
from gateway.setup.restart import plan as restart
from gateway.setup.restart.actions import RestartFacts

DISKS = tuple(Disk(number, f"/mnt/d{number}/copygate") for number in (1, 2, 10))
NODE1 = Machine("node1", "10.0.0.1", "u1", DISKS, is_done=True)
NBD = "copygate-nbd.service"
LATER = [*(disk.unit for disk in DISKS), layout.FS, layout.ISCSI, layout.WEB, NBD]
ALL = [layout.ETCD, layout.MDS, *LATER]


def facts(outdated, found=None, **changes):
    units = frozenset({*outdated, "copygate-mount@a.service", "copygate-attach@b.service"})
    return RestartFacts(NODE1, "0.8.0", units, (found or survey()).status, **changes)


def plan(*arguments, dry_run=False, **changes):
    steps = restart.plan(facts(*arguments, **changes), dry_run=dry_run)
    return [step.arguments[-1] if step.arguments else step.name for step in steps]


def test_order_is_metadata_disks_gateways():
    assert plan([*ALL, layout.FOLLOWER], dry_run=True) == [*ALL, "finish"]
    assert restart.plan(facts([NBD]))[0].action is restart_actions.reload


def test_rest_is_planned_after_the_restart_of_the_mds():
    assert plan(ALL) == ALL[:2]
    assert restart.plan(facts(ALL))[-1].replans


@pytest.mark.parametrize("done", range(2, len(ALL) + 1))
def test_interrupted_run_continues_with_the_outdated_units(done):
    assert plan(ALL[done:]) == ALL[done:]


def test_disks_wait_for_every_other_mds():
    assert plan(LATER, survey(versions={3: "0.7.0"})) == ["defer"]
    assert plan(LATER, survey(versions={3: "0.10.0", 4: "0.7.0"})) == LATER
    status = survey().status
    waiting = [replace(one, needs_restart=one.host == "node2") for one in status.daemons]
    [step] = restart.plan(facts(LATER, Fake(status=replace(status, daemons=waiting))))
    assert step.text.endswith("restarted node2")
    assert plan(LATER, Fake(status=replace(status, daemons=()))) == ["defer"]
    assert plan([], is_deferred=True) == ["finish"]


@pytest.mark.parametrize(
    ("versions", "named"),
    [({3: "0.6.0"}, "MDS 10.0.0.3"), ({3: None}, "MDS 10.0.0.3"), ({4: "0.6.0"}, "chunkserver 41")],
)
def test_daemon_before_the_last_release_is_refused(versions, named):
    with pytest.raises(UnsupportedError, match=named) as refused:
        plan(ALL, survey(versions=versions))
    assert "0.7.0" in refused.value.hint


def test_degraded_cluster_is_refused_unless_another_machine_restarts():
    with pytest.raises(UnavailableError, match="chunkserver 51"):
        plan(ALL, survey(down=[51]))
    assert plan(LATER, survey(down=[51]), other_restarts=True) == LATER
    assert plan([], survey(down=[51])) == []


def test_replaced_configuration_file_is_refused():
    with pytest.raises(ConfigError, match="lost the cluster's settings"):
        plan([layout.MDS], lacks_settings=True)


def test_clock_before_the_installation_is_refused():
    with pytest.raises(ConfigError, match="clock"):
        plan([], is_installed_in_future=True)


@pytest.mark.parametrize(
    ("unit", "service"),
    [
        (layout.ETCD, ("etcd", "https://10.0.0.1:6702")),
        (layout.MDS, ("mds", "10.0.0.1:6700")),
        (DISKS[1].unit, ("chunkserver", "12")),
        (layout.FS, ("fs", "10.0.0.1:6730")),
        (layout.ISCSI, ("iscsi", "node1")),
    ],
)
def test_unit_is_matched_with_its_service(unit, service):
    assert restart_actions.services_of(unit, NODE1, survey()) == [service]


class World:
    """A cluster whose state is a function of the seconds before and after the restart."""

    def __init__(self, monkeypatch, before, after=lambda _: survey(), turn_s=0):
        self.now_s, self.restarted_s, self.released_s, self.notices = 0, None, None, []

        def current(_):
            if self.restarted_s is None:
                return before(self.now_s)
            return after(self.now_s - self.restarted_s)

        def sleep(seconds):
            self.now_s += seconds

        turn = Fake(take=lambda: self.now_s >= turn_s, other_holder=lambda: "node2")
        turn.release = lambda: setattr(self, "released_s", self.now_s)
        for name, value in {
            "time": Fake(monotonic=lambda: self.now_s),
            "cancellation": Fake(sleep=sleep),
            "survey": current,
            "health": Fake(status=lambda mds: current(mds).status),
            "systemd": Fake(systemctl=lambda *_: setattr(self, "restarted_s", self.now_s)),
            "Turn": lambda *_: turn,
        }.items():
            monkeypatch.setattr(restart_actions, name, value)

    def restart(self, unit):
        restart_actions._Restart(Fake(notice=self.notices.append), None, NODE1, unit).run()


def test_restart_waits_for_its_turn_and_holds_it_until_health_returns(monkeypatch):
    world = World(
        monkeypatch,
        before=lambda s: survey(down=[21] if s < 130 else []),
        after=lambda s: survey(down=[11] if 2 < s < 30 else []),  # the first report is stale
        turn_s=100,
    )
    world.restart(DISKS[0].unit)
    assert world.restarted_s == 130
    assert world.released_s >= 160


@pytest.mark.parametrize("found", [survey(down=[51]), survey(gateways=[gateway(1)])])
def test_gateway_is_not_restarted_while_something_else_is_down(monkeypatch, found):
    world = World(monkeypatch, lambda _: found)
    with pytest.raises(UnavailableError, match="not restarted"):
        world.restart(layout.ISCSI)
    assert world.restarted_s is None
    assert world.released_s is not None


def test_run_stops_if_a_unit_does_not_return(monkeypatch):
    world = World(monkeypatch, lambda _: survey(), lambda _: survey(down=[11]))
    with pytest.raises(UnavailableError, match="chunkserver 11"):
        world.restart(DISKS[0].unit)


def test_turn_lasts_until_the_hosts_have_returned_to_the_gateway(monkeypatch):
    def after(seconds):
        return survey(gateways=[gateway(1, hosts=int(seconds >= 40)), gateway(2)])

    world = World(monkeypatch, lambda _: survey(), after)
    world.restart(layout.ISCSI)
    assert world.released_s == 40


def test_hosts_of_a_floating_address_are_not_awaited(monkeypatch):
    world = World(monkeypatch, lambda _: floating(), lambda _: floating(holder=2))
    world.restart(layout.ISCSI)
    assert (world.released_s, world.notices) == (restart_actions.SETTLE_S, [])


def test_only_path_is_restarted_with_a_notice(monkeypatch):
    world = World(monkeypatch, lambda _: survey(paths=[1]))
    world.restart(layout.ISCSI)
    assert world.restarted_s == 0
    assert "/vol" in world.notices[0]
