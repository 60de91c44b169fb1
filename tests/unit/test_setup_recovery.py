# SPDX-License-Identifier: BSD-3-Clause
"""The planners that repair a cluster: a lost member of etcd, kept disks, one survivor, none."""

from dataclasses import replace
from types import SimpleNamespace as Fake

import pytest
from support.setup_facts import (
    FIRST,
    JOIN,
    actions,
    after,
    blank,
    disk,
    finish,
    joined,
    member,
    remote,
)

from gateway.errors import CopygateError
from gateway.setup import layout, observe, state, summary
from gateway.setup.etcd import plan as etcd_plan
from gateway.setup.etcd import repair as etcd_repair
from gateway.setup.from_disks import plan as from_disks
from gateway.setup.last_server import plan as last_server
from gateway.setup.model import Remote, Request
from gateway.setup.old_servers import plan as old_servers
from gateway.setup.plan import plan
from gateway.setup.reset import plan as reset
from gateway.setup.survey import Damage, Peers

REPLACE = replace(JOIN, replace="node1")
REBUILD = replace(FIRST, rebuild=True)
DAMAGE = Damage((1, 2), ("1-1",), ("/vol1",), ("/scratch",))
FOUND = last_server.Found(DAMAGE)
STOP = ["stop", "save_machine"]


def used(facts, number=1, cluster="ours", **changes):
    """The machine has the full disk of this chunkserver."""
    places = disk(has_data=True, free_bytes=0, cluster=cluster, disk=f"disk{number}", **changes)
    return replace(facts, places=places)


def names(steps):
    return [step.name for step in steps]


def test_lost_member_of_etcd_is_replaced_and_nothing_else_changes():
    assert actions(Request(), replace(member(remote(3)), lacks_etcd_member=True)) == ["readmit"]


def test_cluster_without_a_member_of_etcd_is_not_called_redundant():
    three = remote(3)
    del three.status.etcd[1]
    assert not summary.is_redundant(three.cluster, three.status)
    assert "on node2" in " ".join(summary.describe(three.cluster, three.status))


@pytest.mark.parametrize("replicas", [1, 3])
def test_reinstalled_machine_keeps_its_disk(replicas):
    cluster = remote(4, down=[4], replicas=replicas)
    planned = actions(replace(JOIN, replace="node4"), used(joined(4, cluster), 4))
    assert "start" in planned
    assert not {"retire", "forget"} & set(planned)


def test_reinstalled_machine_rebuilds_only_the_disk_that_it_lacks():
    cluster = remote(3, down=[1])
    cluster.status.chunkservers.append(Fake(**vars(cluster.status.chunkservers[0]) | {"id": 7}))
    steps = plan(REPLACE, used(joined(1, cluster)))
    assert [step.arguments for step in steps if step.name == "retire"] == [(7,)]
    assert "also had" in steps[0].loss
    assert not any(step.loss for step in plan(REPLACE, joined(1, cluster)))


def test_refusal_names_the_forgotten_disk_that_a_copyset_needs():
    cluster = remote(3, down=[1, 2])
    disks = cluster.status.chunkservers
    disks.append(Fake(**vars(disks[0]) | {"id": 7, "data": "/mnt/d3/copygate"}))
    cluster = replace(cluster, disks={"disk7": 7})
    with pytest.raises(CopygateError, match="node1 also had /mnt/d1, without which"):
        plan(REPLACE, used(joined(1, cluster), 7))


def alone():
    return replace(member(remote(3)), remote=None)


def give_up(facts, stop_after=None):
    """Runs last-server as run.py does. Returns the facts, and the steps that were made."""
    made, answer = [], Remote(facts.cached)
    while True:
        for step in last_server.plan(facts, replace(FOUND, is_alone=facts.remote is not None)):
            made.append(step)
            facts = replace(facts, remote=answer) if step.name == "restart_alone" else facts
            facts = after(facts, step)
            if len(made) == stop_after:
                return facts, made
            if step.replans:
                break
        else:
            return facts, made


def test_survivor_names_the_volumes_before_its_first_step():
    steps = last_server.plan(alone(), FOUND)
    assert all(
        word in steps[0].loss for word in ("node1", "node2", "/vol1", "/scratch", "unreachable")
    )
    assert [step.loss for step in steps if step.name == "force"] == [steps[0].loss]


def test_survivor_forgets_the_old_servers_before_they_can_answer_it():
    order = names(give_up(alone())[1])
    assert order.index("configure") < order.index("restart_alone")
    assert order.index("revoke") < order.index("force") < order.index("store", order.index("force"))


def test_old_servers_stop_although_the_survivor_has_not_finished():
    facts, _ = give_up(alone(), names(give_up(alone())[1]).index("revoke"))
    record = facts.remote.cluster
    for server, expected in zip(record.servers, (STOP, STOP, []), strict=True):
        machine = replace(facts.machine, uid=server.uid)
        steps = old_servers.plan(machine, facts.applied, alone().cached, [record])
        assert names(steps) == expected
        assert not steps or steps[-1].arguments[0].given_up_by == ("node3",)


def test_survivor_resumes_after_each_step():
    whole, made = give_up(alone())
    assert [one.name for one in whole.remote.cluster.servers] == ["node3"]
    assert last_server.plan(whole, FOUND) == plan(Request(), whole) == []
    for count in range(1, len(made)):
        assert give_up(give_up(alone(), count)[0])[0] == whole


def test_survivor_gives_way_if_a_server_returns_before_etcd_has_changed():
    marked, _ = give_up(alone(), 1)
    [step] = last_server.plan(marked, replace(FOUND, running=("node1",)))
    assert after(marked, step).machine == alone().machine


def test_survivor_that_keeps_the_disks_changes_no_copyset():
    steps = last_server.plan(alone(), FOUND, last_server.KEEPING)
    assert "unreachable" in steps[0].loss
    assert "restart_alone" in names(steps)
    assert not {"force", "retire"} & set(names(steps))


@pytest.mark.parametrize("option", [last_server.OPTION, last_server.KEEPING])
def test_disks_of_a_former_server_return_only_if_they_were_kept(option):
    steps = last_server.plan(alone(), FOUND, option)
    *_, record = (step.arguments[0] for step in steps if step.name == "store")
    cluster = replace(remote(3, down=[1, 2]), cluster=record, machines={"node3"})
    advice = " ".join(summary.describe(record, cluster.status))
    assert ("machine replace node1 --disk /mnt/d1" in advice) == (option == last_server.KEEPING)
    if option == last_server.KEEPING:
        assert "start" in actions(REPLACE, used(joined(1, cluster)))
    else:
        with pytest.raises(CopygateError, match="no machine node1"):
            plan(REPLACE, used(joined(1, cluster)))


def test_third_server_after_the_survivor_waits_for_the_replicas():
    three = remote(3)
    two = replace(three.cluster, servers=three.cluster.servers[:2])
    assert "replicate" in actions(JOIN, joined(9, replace(three, cluster=two)))


def test_old_server_withdraws_only_for_a_later_record():
    old = member(remote(3))
    without = old.cached.without("node3")
    earlier = replace(without, former=(), revision=1)
    later = replace(earlier, revision=old.cached.revision + 1)
    for record, expected in ((old.cached, []), (earlier, []), (without, STOP)):
        assert names(old_servers.plan(old.machine, old.applied, old.cached, [record])) == expected
    assert old_servers.plan(old.machine, old.applied, old.cached, [old.cached, later])


def given_up():
    old = member(remote(3))
    return after(
        old,
        old_servers.plan(old.machine, old.applied, old.cached, [old.cached.without("node3")])[-1],
    )


def test_given_up_server_gets_its_advice_instead_of_a_denial(monkeypatch):
    facts = given_up()
    monkeypatch.setattr(state, "session", lambda *_: pytest.fail("it has asked the cluster"))
    local = state.Local(facts.machine, facts.applied, facts.cached, ())
    answer = observe._remote(JOIN, local, frozenset({"machine"}))
    with pytest.raises(CopygateError) as refusal:
        plan(JOIN, replace(facts, remote=answer))
    assert "machine reset" in refusal.value.hint


def test_given_up_server_returns_with_all_services_after_a_confirmation():
    facts = given_up()
    steps = old_servers.plan_return(facts, facts.machine)
    assert "node1 and node2" in steps[0].loss
    started = (step.arguments[0] for step in steps if step.name == "launch")
    assert {layout.FOLLOWER, *started} == set(facts.applied.units)
    assert after(facts, steps[-1]) == member(remote(3))


def test_returning_server_forgets_the_survivor_before_it_starts_and_outranks_it():
    facts = replace(given_up(), now_s=10**9)
    steps = old_servers.plan_return(facts, facts.machine)
    order = names(steps)
    assert order[0] == "set_copies_aside"
    assert order.index("configure") < order.index("launch") < order.index("exclude")
    record = steps[order.index("keep_copy")].arguments[0]
    assert ([one.name for one in record.former], record.revision) == (["node1"], 10**9)


def test_follower_locks_the_survivor_out_if_the_return_had_no_quorum():
    facts = replace(given_up(), now_s=10**9)
    steps = old_servers.plan_return(facts, facts.machine)
    record = steps[names(steps).index("keep_copy")].arguments[0]
    assert "except node1" in summary.describe(record, None)[0]
    back = replace(member(remote(3)), cached=record)
    follows = [step for step in plan(Request(), back) if step.name in ("lock_out", "store")]
    assert [(step.name, step.arguments[0]) for step in follows] == [
        ("lock_out", record),
        ("store", record),
    ]
    assert follows[0].arguments[1] == "node1"
    assert "lock_out" not in names(plan(Request(), replace(back, remote=Remote(record))))


@pytest.mark.parametrize("is_rebuild", [False, True])
def test_reset_keeps_the_disks_of_a_given_up_server_and_of_a_rebuild(is_rebuild):
    facts = rebuilding() if is_rebuild else given_up()
    steps = reset.plan_without_disks(
        facts, facts.machine, reset.loss_without_disks(facts.machine, facts.cached)
    )
    assert steps[0].loss
    assert [step.arguments[0].disks for step in steps if step.name == "erase"] == [()]


def test_learner_that_survives_the_forced_start_is_removed(monkeypatch, tmp_path):
    own, calls = remote(3).cluster.servers[0], []
    members = [Fake(id=1, name=own.member, is_learner=False), Fake(id=2, name="", is_learner=True)]
    monkeypatch.setattr(etcd_repair, "_start", lambda *_: None)
    (tmp_path / "snap").mkdir()
    (tmp_path / "snap/1.snap").touch()
    monkeypatch.setitem(etcd_repair.state.STORES, "etcd", tmp_path)
    monkeypatch.setattr(etcd_repair.etcd, "list_members", lambda _: members)
    monkeypatch.setattr(etcd_repair.etcd, "call", lambda *given: calls.append(given[1:3]))
    etcd_repair._force_alone(own)
    assert [(method, one.id) for method, one in calls] == [("Cluster/MemberRemove", 2)]


def rebuilding():
    return finish(REBUILD, used(blank(now_s=1000)))


def joining(facts):
    return replace(facts, remote=replace(facts.remote, cluster=rebuilding().cached, machines=()))


def test_rebuild_restores_before_the_mds_starts_and_starts_no_client():
    backups = {"/mds": "ours", "/fs": ""}
    request, facts = replace(REBUILD, backups=tuple(backups)), used(blank(backups=backups))
    steps = plan(request, facts)
    assert "after their backup" in steps[0].loss
    assert "all file systems are lost" in plan(REBUILD, used(blank()))[0].loss
    assert steps[names(steps).index("restore") + 1].arguments == (layout.MDS,)
    whole = finish(request, facts)
    assert not {layout.FS, *layout.GATEWAYS} & set(whole.applied.units)
    assert plan(request, whole) == []
    for step in steps:
        facts = after(facts, step)
        assert finish(Request(), facts) == whole, step.text


def test_end_of_a_rebuild_starts_the_gateways_everywhere():
    first = rebuilding()
    second = finish(replace(REBUILD, join=True), used(joining(joined(2, remote(1))), 2))
    empty = Fake(cluster="new", not_fit=None, replicas=1)
    assert names(from_disks.plan(first, empty)) == ["recover"]
    first = replace(first, remote=Remote(second.cached))
    [step] = from_disks.plan(first, Fake(cluster="ours", not_fit=None, replicas=3))
    record = after(first, step).cached
    assert record.revision > 1000
    second = finish(Request(), replace(second, remote=Remote(record)))
    assert {layout.FS, *layout.GATEWAYS} <= set(second.applied.units)


def forgotten(cluster="ours", *, is_finished=False, rebuild=True):
    facts = rebuilding()
    place = replace(facts.places["/mnt/d1"], mount_point="/mnt/d2", cluster=cluster)
    record = replace(facts.cached, rebuilding="") if is_finished else facts.cached
    facts = replace(
        facts, cached=record, remote=Remote(record), places={**facts.places, "/mnt/d2": place}
    )
    return plan(Request(disks=("/mnt/d1", "/mnt/d2"), rebuild=rebuild), facts)


@pytest.mark.parametrize("is_finished", [False, True])
def test_forgotten_disk_is_started(is_finished):
    arguments = [step.arguments for step in forgotten(is_finished=is_finished)]
    assert ("copygate-chunkserver@disk2.service",) in arguments


def test_forgotten_machine_joins_after_the_rebuild():
    cluster = remote(3)
    facts = used(joined(4, replace(cluster, disks={**cluster.disks, "": 4})), 4)
    assert "start" in actions(replace(REBUILD, join=True), facts)


def test_new_etcd_needs_a_confirmation_and_is_not_made_twice():
    assert etcd_plan.plan(alone(), Peers())[0].loss
    assert etcd_plan.plan(member(remote(3)), Peers()) == []


def retired():
    cluster = remote(3, down=[1])
    cluster.status.chunkservers[0].retiring = True
    return used(joined(1, cluster))


DOWN = joined(1, remote(3, down=[1]))
REFUSALS = {
    "another cluster, theirs": lambda: plan(REPLACE, used(DOWN, cluster="theirs")),
    "disk of node2": lambda: plan(REPLACE, used(DOWN, 2)),
    "given up": lambda: plan(REPLACE, retired()),
    "continued alone": lambda: plan(REPLACE, used(DOWN, gave_up=("u2", "u3"))),
    "link for 10.0.0.3 is down": lambda: last_server.plan(alone(), replace(FOUND, has_link=False)),
    "given this server up": lambda: plan(FIRST, given_up()),
    "has given this server": lambda: last_server.plan(given_up(), FOUND),
    "d2/copygate belongs": lambda: forgotten("theirs"),
    "d2/copygate has no": lambda: forgotten("", rebuild=False),
    "d2/copygate is not empty": lambda: forgotten(is_finished=True, rebuild=False),
    "not empty": lambda: plan(JOIN, used(blank())),
    "lost its member": lambda: plan(Request(), replace(alone(), lacks_etcd_member=True)),
    "node1 is running": lambda: last_server.plan(alone(), replace(FOUND, running=("node1",))),
    "continue without node1": lambda: last_server.plan(finish(JOIN, joined(2, remote(1))), FOUND),
    "first three": lambda: last_server.plan(finish(JOIN, joined(4, remote(3))), FOUND),
    "no chunkserver's data": lambda: plan(REBUILD, blank()),
    "/mds belongs": lambda: plan(REBUILD, used(blank(backups={"/mds": "theirs"}))),
    "at most one": lambda: plan(REBUILD, used(blank(backups={"/a": "", "/b": ""}))),
    "is being rebuilt": lambda: plan(JOIN, joining(joined(2, remote(1)))),
    "not being rebuilt": lambda: plan(replace(REBUILD, join=True), used(joined(2, remote(1)))),
    "already node3": lambda: plan(REBUILD, member(remote(3))),
    "still has its quorum": lambda: etcd_plan.plan(alone(), Peers(with_quorum=("node1",))),
    "newer metadata": lambda: etcd_plan.plan(alone(), Peers(silent=("node1",))),
}


@pytest.mark.parametrize("word", REFUSALS)
def test_unsafe_recovery_is_refused(word):
    with pytest.raises(CopygateError, match=word):
        REFUSALS[word]()
