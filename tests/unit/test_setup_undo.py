# SPDX-License-Identifier: BSD-3-Clause
"""The planners of `machine reset`, `machine set-address` and `cluster replace-secrets`."""

from dataclasses import replace

import pytest
from support.setup_facts import FIRST, JOIN, LIVES, after, blank, finish, member, remote

from gateway.errors import BusyError, CopygateError
from gateway.setup import layout
from gateway.setup.model import Pending, Request, Secrets
from gateway.setup.plan import plan
from gateway.setup.replace_secrets import plan as replace_secrets
from gateway.setup.reset import plan as reset
from gateway.setup.reset.actions import Contents
from gateway.setup.set_address import plan as set_address
from gateway.setup.set_address.actions import Move

DATA, NEW = "/mnt/d1/copygate", "10.0.0.99"
KEYS = Secrets("new certificate", "new key")


def status(count, down=(), **changes):
    found = remote(count, down).status
    for disk in found.chunkservers:
        disk.data, disk.address = DATA, f"10.0.0.{disk.id}:6710"
    vars(found).update({"not_fit": None} | changes)
    return found


def names(steps):
    return [step.name for step in steps]


def changed(facts, **machine):
    return replace(facts, machine=replace(facts.machine, **machine))


def with_servers(facts, *servers):
    record = replace(facts.cached, servers=servers)
    return replace(facts, cached=record, remote=replace(facts.remote, cluster=record))


ALONE, SECOND, FOURTH = (finish(*LIVES[life]) for life in ("first", "second", "fourth"))
THIRD = member(remote(3))
PAIR = with_servers(ALONE, *ALONE.cached.servers, SECOND.cached.servers[1])
BUSY = with_servers(
    THIRD, replace(THIRD.cached.servers[0], is_ready=False), *THIRD.cached.servers[1:]
)


def resetting(facts, *contents):
    return reset.plan(facts, facts.machine, Contents(*contents))


def test_forgotten_join_names_the_reset_which_asks_first():
    with pytest.raises(CopygateError) as raised:
        plan(JOIN, ALONE)
    assert "machine reset" in raised.value.hint
    steps = resetting(ALONE, (DATA,), status(1))
    assert steps[0].loss
    assert names(steps) == ["save_machine", "stop", "stop", "erase", "unconfigure"]
    assert {*steps[1].arguments[0], layout.ETCD} == set(ALONE.applied.units)


RESET_REFUSALS = {
    "holds data": (ALONE, (DATA,), status(1), ("volumes (1)",)),
    "cannot tell": (replace(ALONE, remote=None), ()),
    "cannot tell whether": (replace(changed(THIRD, is_done=False), remote=None), (DATA,)),
    "does not confirm": (ALONE, (DATA,), status(1, chunkservers=[])),
    "not empty": (ALONE, (DATA,), status(1, not_fit="the metadata is outdated")),
    "adoption": (changed(ALONE, adopts=True, is_done=False), ()),
    "may hold replicas": (FOURTH, (DATA,)),
    "copygate may hold": (FOURTH, ()),
    "node4 still uses": (THIRD, (DATA,), status(4)),
    "node2 depends": (PAIR, (DATA,), status(2)),
    "node1 does not answer": (THIRD, (DATA,), status(3, down=[1])),
    "uses the cluster": (replace(ALONE, active_units={"copygate-fs@a.service"}), (), status(1)),
}


@pytest.mark.parametrize("word", RESET_REFUSALS)
def test_reset_is_refused_if_it_could_lose_data(word):
    with pytest.raises(CopygateError, match=word):
        resetting(*RESET_REFUSALS[word])


def test_refused_reset_advises_a_replacement_only_beside_other_servers():
    for facts, count in ((ALONE, 1), (THIRD, 3)):
        with pytest.raises(BusyError) as raised:
            resetting(facts, (DATA,), status(count), ("volumes (1)",))
        assert ("machine replace" in raised.value.hint) == (count == 3)


def test_second_machine_leaves_a_cluster_with_volumes_before_it_erases_anything():
    facts = replace(SECOND, files={**SECOND.files, layout.ETCD_PEM: "pem"})
    steps = resetting(facts, (), status(2), ("volumes (1)",))
    assert names(steps)[2:] == ["store", "leave_etcd", "resign", "stop", "erase", "unconfigure"]
    assert [one.name for one in steps[2].arguments[0].servers] == ["node1"]


def test_reset_of_a_setup_that_has_failed_needs_no_cluster():
    facts = blank()
    for step in plan(FIRST, facts):
        if step.name == "found":
            break
        facts = after(facts, step)
        assert names(resetting(facts))[-1] == "unconfigure"


def test_interrupted_reset_blocks_the_follower_and_resumes_without_an_identity():
    facts = replace(THIRD, files={**THIRD.files, layout.ETCD_PEM: "pem"})
    for step in resetting(facts, (DATA,), status(3))[:3]:
        facts = after(facts, step)
        with pytest.raises(BusyError):
            plan(Request(), facts)
    rest = resetting(replace(facts, remote=None), (DATA,))
    assert "leave_etcd" in names(rest)
    assert not any(step.loss for step in rest)


def test_interrupted_reset_is_abandoned_if_the_cluster_has_got_data_since():
    facts, contents = changed(ALONE, pending=Pending.RESET), ((DATA,), status(1), ("volumes (1)",))
    *starts, last = resetting(facts, *contents)
    assert [step.arguments[0] for step in starts] == list(ALONE.applied.units)
    assert last.replans
    assert after(facts, last) == ALONE


def moving(facts, found, address=NEW, **changes):
    return set_address.plan(facts, facts.machine, Move(address, status=found, **changes))


def moved(facts, found):
    while facts.machine.address != NEW or facts.machine.pending:
        for step in moving(facts, found):
            facts = after(facts, step)
    return facts


@pytest.mark.parametrize("facts", [ALONE, SECOND, THIRD, FOURTH])
def test_move_leaves_the_old_address_nowhere_after_any_interruption(facts):
    found, old = status(3), facts.machine.address
    whole = moved(facts, found)
    lines = (line for text in whole.files.values() for line in text.splitlines())
    assert not [line for line in lines if old in line and not line.startswith("#")]
    assert old not in [one.address for one in whole.remote.cluster.servers]
    assert plan(Request(), whole) == []
    for step in moving(facts, found):
        facts = after(facts, step)
        assert moved(facts, found) == whole, step.text


def test_single_machine_moves_although_its_mds_does_not_answer():
    facts = replace(ALONE, remote=None, has_address=False)
    for step in moving(facts, None):
        facts = after(facts, step)
    assert moved(replace(facts, remote=ALONE.remote), None).remote.cluster.servers[0].address == NEW
    assert "node2" in moving(PAIR, status(2))[0].loss


def test_machine_that_has_lost_its_address_moves_in_a_degraded_cluster():
    assert moving(replace(THIRD, has_address=False), status(3, down=[3]))


def test_server_that_is_down_does_not_count_against_the_address():
    first = THIRD.remote.cluster.servers[:1]
    assert moving(replace(FOURTH, has_address=False), status(4, down=[1]), silent=first)


MOVE_REFUSALS = {
    "node1 cannot reach": lambda: moving(THIRD, status(3), silent=THIRD.remote.cluster.servers[:1]),
    "not an address": lambda: moving(THIRD, None, is_usable=False),
    "address of node1": lambda: moving(THIRD, status(3), "10.0.0.1"),
    "address of node4": lambda: moving(THIRD, status(4), "10.0.0.4"),
    "port 6710": lambda: moving(THIRD, status(3), busy_ports=frozenset({6710})),
    "not ready": lambda: moving(THIRD, status(3, down=[1])),
    "node1 is unfinished": lambda: moving(BUSY, status(3)),
    "no metadata server": lambda: moving(replace(THIRD, remote=None, has_address=False), None),
    "earlier command": lambda: moving(changed(THIRD, pending=Pending.RESET), status(3)),
    "is already node3": lambda: plan(replace(JOIN, address=NEW), THIRD),
}


@pytest.mark.parametrize("word", MOVE_REFUSALS)
def test_unsafe_move_is_refused(word):
    with pytest.raises(CopygateError, match=word):
        MOVE_REFUSALS[word]()


def test_only_the_option_alone_moves_a_machine():
    requests = Request(address=NEW), replace(JOIN, address=NEW), Request(address="10.0.0.3")
    assert [set_address.is_wanted(one, THIRD.machine) for one in requests] == [True, False, False]


def test_new_key_of_etcd_is_stored_only_after_both_authorities_are_replaced():
    facts, done = THIRD, []
    steps = replace_secrets.plan_first(facts, facts.machine, status(3), KEYS)
    assert steps[0].loss
    for step in steps[:-1]:
        facts, done = after(facts, step), [*done, step.name]
        with pytest.raises(BusyError):  # the follower would store its newer copy
            plan(Request(), facts)
        rest = names(
            replace_secrets.plan_first(replace(facts, remote=None), facts.machine, None, KEYS)
        )
        assert "store" not in rest
        assert rest.index("certify") < rest.index("replace_authority") < rest.index("overwrite")
        assert "isolate" in rest[: rest.index("certify")] or "isolate" in done
        assert "isolate" not in rest or facts.files[layout.ETCD_CA] == "certificate"
    assert steps[-2].arguments[0].secrets.etcd_key == KEYS.etcd_key


@pytest.mark.parametrize(
    ("word", "facts"),
    [
        ("on node1", SECOND),
        ("on node1", FOURTH),
        ("on node1", replace(SECOND, cached=replace(SECOND.cached, revision=99, has_three=True))),
        ("accepts", replace(THIRD, remote=None)),
        ("node1 is unfinished", BUSY),
        ("external", replace(THIRD, cached=replace(THIRD.cached, revision=99, has_own_etcd=False))),
    ],
)
def test_unsafe_replacement_of_secrets_is_refused(word, facts):
    with pytest.raises(CopygateError, match=word):
        replace_secrets.plan_first(facts, facts.machine, status(3), KEYS)


@pytest.mark.parametrize("facts", [THIRD, FOURTH])
def test_only_a_server_takes_the_new_key_and_returns_to_etcd(facts):
    record = replace(facts.remote.cluster, revision=99, secrets=KEYS)
    facts = changed(facts, pending=replace_secrets.FURTHER)
    facts = replace(facts, remote=replace(facts.remote, cluster=record), identities={"token"})
    steps = replace_secrets.plan_further(facts, facts.machine)
    for step in steps:
        facts = after(facts, step)
    is_server = facts.machine.name == "node3"
    assert ("readmit" in names(steps)) == (facts.cached.secrets == KEYS) == is_server
    assert (facts.machine.pending, "token" in facts.identities) == ("", False)


def test_replaced_server_does_not_return_with_the_new_secrets():
    record = THIRD.cached.without("node3")
    facts = replace(THIRD, remote=replace(THIRD.remote, cluster=record))
    with pytest.raises(CopygateError, match="has been replaced"):
        replace_secrets.plan_further(facts, facts.machine)
