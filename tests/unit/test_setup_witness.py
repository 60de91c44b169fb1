# SPDX-License-Identifier: BSD-3-Clause
"""The plans of `copygate setup` for two data machines and a witness."""

from dataclasses import replace
from types import SimpleNamespace as Fake

import pytest
from support.setup_facts import FIRST, GIB, JOIN, actions, after, disk, finish, joined, remote

from gateway.errors import BusyError, ExistsError, InvalidArgumentError, NoSpaceError
from gateway.setup import checks, layout
from gateway.setup.etcd import plan as recover_etcd
from gateway.setup.last_server import plan as last_server
from gateway.setup.model import Request
from gateway.setup.plan import plan
from gateway.setup.survey import Damage, Peers

WITNESS = Request(join=True, witness=True)


def pair(down=(), grant="open", learner=None):
    """node3 is the witness."""
    found = remote(3, down, replicas=2)
    status, (one, two, three) = found.status, found.cluster.servers
    del status.chunkservers[2], status.metadata_servers[2]
    status.etcd[2].problem = "no answer" if 3 in down else None
    members = [
        Fake(chunkserver=n, online=n not in down, role="learner" if n == learner else "voter")
        for n in (1, 2)
    ]
    servers = (one, two, replace(three, is_witness=True))
    return replace(
        found,
        cluster=replace(found.cluster, servers=servers, is_pair=True),
        copysets=(Fake(copyset="1-1", members=members, grant=grant),),
    )


def witness():
    return finish(WITNESS, joined(3, remote(2)))


def test_witness_runs_only_etcd_and_gives_the_second_machine_its_replicas():
    names = actions(WITNESS, joined(3, remote(2)))
    assert names.index("join_etcd") < names.index("pair_replicas") < names.index("replicate")
    facts = witness()
    assert facts.applied.units == (layout.ETCD, layout.FOLLOWER)
    assert facts.config["client"]["mds"] == ["10.0.0.1:6700", "10.0.0.2:6700"]
    assert (facts.cached.has_three, facts.cached.is_replicated) == (True, True)
    assert not plan(WITNESS, facts)


@pytest.mark.parametrize("is_growth", [False, True])
def test_each_interruption_resumes_to_the_same_end(is_growth):
    request, facts = (FIRST, witness()) if is_growth else (WITNESS, joined(3, remote(2)))
    goal = finish(request, facts)
    for step in plan(request, facts):
        facts = after(facts, step)
        resumed = finish(request if facts.machine is None else Request(), facts)
        assert (resumed.machine, resumed.applied) == (goal.machine, goal.applied)
        assert replace(resumed.cached, revision=0) == replace(goal.cached, revision=0)


@pytest.mark.parametrize(
    ("request_", "cluster", "error", "words"),
    [
        (WITNESS, remote(1), InvalidArgumentError, "must be the third server"),
        (WITNESS, remote(3), InvalidArgumentError, "must be the third server"),
        (WITNESS, remote(2, replicas=3), InvalidArgumentError, "cannot hold the 3 replicas"),
        (WITNESS, remote(2, used=60 * GIB), NoSpaceError, "two replicas need"),
        (WITNESS, pair(), ExistsError, "already has the witness node3"),
        (replace(WITNESS, replace="node3"), pair(), BusyError, "node3 is running"),
        (replace(WITNESS, replace="node2"), pair([2]), InvalidArgumentError, "has data disks"),
        (replace(JOIN, replace="node1"), pair([1], "held", 2), BusyError, "could lose data"),
        (replace(JOIN, replace="node1"), pair([1], "held"), BusyError, "could lose data"),
        (replace(JOIN, replace="node1"), pair([1, 3]), BusyError, "node3 does not answer"),
    ],
)
def test_refusals(request_, cluster, error, words):
    with pytest.raises(error, match=words):
        plan(request_, joined(9, cluster))


def test_replacements_keep_two_replicas():
    names = actions(replace(WITNESS, replace="node3"), joined(9, pair([3])))
    names += actions(replace(JOIN, replace="node2"), joined(9, pair([2], "held", learner=2)))
    assert "retire" in names
    assert not {"pair_replicas", "raise_replicas"} & set(names)


def test_disks_on_the_witness_or_in_its_place_give_three_replicas():
    for request, facts in (
        (FIRST, witness()),
        (replace(JOIN, replace="node3"), joined(9, pair([3]))),
    ):
        names, grown = actions(request, facts), finish(request, facts)
        assert names.index("raise_replicas") < names.index("replicate")
        assert {layout.MDS, layout.ISCSI} < set(grown.applied.units)
        assert (grown.cached.witness, grown.cached.is_pair) == (None, False)
    with pytest.raises(NoSpaceError, match="three replicas need"):
        plan(FIRST, replace(witness(), places=disk(free_bytes=checks.DISK_OVERHEAD + 1)))


def test_witness_cannot_become_the_only_server():
    facts = replace(witness(), remote=None)
    with pytest.raises(InvalidArgumentError, match="run this on node1 or node2"):
        last_server.plan(facts, last_server.Found(Damage()))
    with pytest.raises(InvalidArgumentError, match="run this on node1 or node2"):
        recover_etcd.plan(facts, Peers())
