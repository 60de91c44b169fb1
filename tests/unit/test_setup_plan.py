# SPDX-License-Identifier: BSD-3-Clause
"""The planner of `copygate setup`, and its editor for the configuration file."""

import tomllib
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from support.setup_facts import (
    FIRST,
    GIB,
    JOIN,
    LIVES,
    PACKAGED,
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
from gateway.setup import layout, run, summary
from gateway.setup.etcd import client as etcd
from gateway.setup.model import Remote, Request, Secrets, Server
from gateway.setup.plan import plan
from gateway.setup.settings import with_settings


@pytest.mark.parametrize("life", LIVES)
def test_every_interruption_leads_to_the_same_result_which_is_final(life):
    request, facts = LIVES[life]
    whole = finish(request, facts)
    assert whole.machine.is_done
    assert plan(request, whole) == plan(Request(), whole) == []
    for step in plan(request, facts):
        facts = after(facts, step)
        assert finish(request, facts) == whole, step.text


def test_second_machine_starts_its_disks_only_with_the_third():
    second = finish(*LIVES["second"])
    assert not any("chunkserver" in unit for unit in second.applied.units)
    third = finish(JOIN, joined(3, replace(remote(2), cluster=second.remote.cluster)))
    second = finish(Request(), replace(second, remote=Remote(third.remote.cluster)))
    assert "copygate-chunkserver@disk1.service" in second.applied.units
    assert len(second.config["client"]["mds"]) == 3


def test_no_disk_of_a_new_machine_starts_while_there_is_one_replica():
    request, facts = LIVES["third"]
    for step in plan(request, facts):
        if step.name == "raise_replicas":
            break
        facts = after(facts, step)
    assert not facts.remote.cluster.has_three
    assert not any("chunkserver" in unit for unit in facts.applied.units)
    assert "node3 is unfinished" in " ".join(summary.describe(facts.cached, facts.remote.status))


def test_fourth_machine_keeps_no_secret():
    fourth = finish(*LIVES["fourth"])
    assert (fourth.cached.secrets, fourth.identities) == (Secrets(), {"machine"})
    assert not any("etcd" in name for name in (*fourth.files, *fourth.applied.units))


def test_machine_waits_for_an_unfinished_server():
    two = remote(2)
    servers = (two.cluster.servers[0], replace(two.cluster.servers[1], is_ready=False))
    busy = replace(two, cluster=replace(two.cluster, servers=servers))
    assert actions(JOIN, joined(3, busy)) == ["wait"]


def test_restored_metadata_gets_the_newer_record_again():
    third = finish(*LIVES["third"])
    again = finish(Request(), replace(third, remote=Remote(remote(1).cluster)))
    assert again.remote.cluster.servers == third.cached.servers


def test_external_etcd_is_used_and_not_run():
    text = '[mds]\netcd = "https://etcd:2379"\n'
    facts = blank(config=tomllib.loads(text), files={layout.CONFIG: text})
    done = finish(FIRST, replace(facts, missing_packages=frozenset({"etcd-server"})))
    assert done.config["fs"]["etcd"] == "https://etcd:2379"
    assert layout.ETCD not in done.applied.units
    assert plan(FIRST, done) == []


def test_backup_settings_reach_another_server_with_their_key():
    third, second = finish(*LIVES["third"]), finish(*LIVES["second"])
    text = with_settings(third.files[layout.CONFIG], {"backup": {"key_file": "/k", "keep": "7d"}})
    files = {**third.files, layout.CONFIG: text, "/k": "secret"}
    third = replace(third, files=files, config=tomllib.loads(text))
    request = Request(settings={"backup": {"target": "s3://bucket"}})
    third = finish(request, third)
    assert plan(request, third) == []
    shared = replace(second.cached, revision=99, secrets=third.cached.secrets)
    second = finish(Request(), replace(second, remote=Remote(shared)))
    assert second.config["backup"] == third.config["backup"]
    assert second.config["backup"]["keep"] == "7d"
    assert second.files[second.config["backup"]["key_file"]] == "secret"


REPLACE = replace(JOIN, replace="node1")
REFUSALS = {
    "no disk is mounted": (FIRST, blank(places=disk(mount_point="/"))),
    "after a reboot": (FIRST, blank(places=disk(is_persistent=False))),
    "not empty": (FIRST, blank(places=disk(has_data=True))),
    "is tmpfs": (FIRST, blank(places=disk(kind="tmpfs"))),
    "port 6703": (FIRST, blank(busy_ports=frozenset({6703}))),
    "port 6710": (JOIN, blank(busy_ports=frozenset({6710}))),
    "reach this machine": (FIRST, blank(has_address=False)),
    "etcd-server": (FIRST, blank(missing_packages=frozenset({"etcd-server"}))),
    "already has a cluster": (FIRST, blank(stores={"copy"})),
    "mds is set": (FIRST, blank(config={"client": {"mds": "a:1"}})),
    "nbd_tls": (
        Request(adopt=True),
        blank(stores={"mds", "chunkserver"}, config={"up": {"nbd_tls": True}}),
    ),
    "is already node1": (JOIN, finish(FIRST, blank())),
    "clock": (JOIN, joined(2, replace(remote(1), clock_ahead_s=-300))),
    "address of node1": (JOIN, joined(1, remote(1))),
    "disks of node2": (JOIN, joined(3, remote(2, used=60 * GIB))),
    "node2 does not answer": (JOIN, joined(3, remote(2, down=[2]))),
    "node1 is running": (REPLACE, joined(9, remote(3))),
    "no machine node7": (replace(JOIN, replace="node7"), joined(9, remote(3))),
    "node1 had": (REPLACE, joined(9, remote(3, down=[1], used=200 * GIB))),
    "no majority": (REPLACE, joined(9, remote(3, down=[1, 2]))),
    "machine token": (REPLACE, replace(joined(9, remote(3, down=[1])), identities={"machine"})),
    "system disk": (
        Request(settings={"backup": {"target": "/mnt/d1"}}),
        replace(member(remote(3)), places=disk(mount_point="/")),
    ),
    "quorum": (Request(remove="node1"), member(remote(4))),
    "lose data": (Request(remove="node4"), member(remote(4, down=[4], replicas=1))),
    "2 zones": (Request(remove="node4"), member(remote(4, down=[1]))),
    "exports": (Request(remove="node4"), member(replace(remote(4), gateways={"node4"}))),
}


@pytest.mark.parametrize("word", REFUSALS)
def test_unsafe_request_is_refused(word):
    with pytest.raises(CopygateError, match=word):
        plan(*REFUSALS[word])


def test_wrong_token_is_answered_with_the_command_for_a_new_one():
    with pytest.raises(CopygateError) as raised:
        run.checked_token("garbage")
    assert "machine token" in raised.value.hint


def test_removal_drains_before_it_stops_and_revokes():
    planned = actions(Request(remove="node4"), member(remote(4)))
    assert planned[-7:] == ["retire", "drain", "store", "await_stop", "forget", "revoke", "store"]


def test_only_a_healthy_cluster_of_three_is_called_redundant():
    cases = [remote(3), remote(4), remote(2), remote(3, down=[2]), remote(3, replicas=1)]
    assert [summary.is_redundant(c.cluster, c.status) for c in cases] == [True] * 2 + [False] * 3


def test_etcd_certificates_are_renewed_one_after_the_other():
    now = datetime.now(UTC)
    pem = etcd.issue(Server("node1", "10.0.0.1", "u"), etcd.new_authority(), now)
    later = now + timedelta(days=368)
    assert not etcd.is_due(pem, 0, now)
    assert [etcd.is_due(pem, position, later) for position in range(3)] == [True, False, False]


@pytest.mark.parametrize(
    "text",
    [
        "",
        PACKAGED,
        'fs = {lease = "1m"}\n',
        'fs.lease = "1m"\nfs.data = "a"\n[mds]\n',
        "[fs]",
        "[fs]\r\nlease = '1m'\r\n# last",
        '# mine\n[mds]\nlisten = "a"\n[ fs ] # here\n"listen" = [\n  "b", # c\n]\nlease = "1m"\n',
        '[mds]\nx = """\n[fs]\nlisten = 1\n"""\n[fs]\nlease = "1m"',
    ],
)
def test_editor_changes_only_the_key(text):
    edited, wanted = with_settings(text, {"fs": {"listen": "né"}}), tomllib.loads(text)
    wanted.setdefault("fs", {})["listen"] = "né"
    assert tomllib.loads(edited) == wanted
    assert all(line in edited for line in text.splitlines() if line.startswith(("#", "[")))


@pytest.mark.parametrize("life", ["first", "third", "fourth"])
def test_settings_return_after_the_file_was_replaced(life):
    facts = finish(*LIVES[life])
    replaced = replace(facts, config={}, files={**facts.files, layout.CONFIG: PACKAGED})
    assert finish(Request(), replaced).config == facts.config


def test_editor_keeps_the_comment_of_the_next_table_with_it():
    edited = with_settings(PACKAGED, {"mds": {"listen": "a", "etcd": "b"}})
    assert edited == PACKAGED.replace("[mds]\n", '[mds]\nlisten = "a"\netcd = "b"\n')
    assert with_settings(edited, {"mds": {"listen": None, "etcd": None}}) == PACKAGED
