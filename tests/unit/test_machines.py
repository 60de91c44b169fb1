# SPDX-License-Identifier: BSD-3-Clause
"""The machines of a cluster, and which of them can be switched off."""

from dataclasses import replace

import pytest
from support.surveys import copyset, gateway, survey

from gateway.api.machines import _reported
from gateway.health import machines, switch_off
from gateway.health.status import ClientSession


def needed(found):
    """The obstacles of each machine that has any, by its number."""
    described = machines.describe(found)
    assert all(one.can_switch_off != bool(one.obstacles) for one in described)
    return {int(one.name[-1]): " ".join(one.obstacles) for one in described if one.obstacles}


def test_healthy_cluster_can_do_without_any_machine():
    described = machines.describe(survey(versions={2: "0.5.0"}))
    assert [one.name for one in described] == [f"node{n}" for n in range(1, 6)]
    first, second, *_, last = described
    kinds = ["etcd", "mds", "chunkserver", "chunkserver", "fs", "iscsi"]
    assert [one.kind for one in first.services] == kinds
    assert (first.version, second.version) == ("0.6.0", "0.5.0")
    assert (last.state, last.used, last.capacity, len(last.services)) == ("online", 20, 200, 2)
    assert needed(survey()) == {}


def test_dead_machine_keeps_its_services_and_makes_the_other_servers_needed():
    first, *others = machines.describe(survey(down=[1]))
    assert (first.state, len(first.services), len(others)) == ("offline", 6, 4)
    found = needed(survey(down=[1]))
    assert found.keys() == {2, 3, 4}
    assert all(word in found[2] for word in ("quorum", "2 copysets", "paths of /vol"))
    assert "quorum" not in found[4]


def test_dead_disk_makes_only_the_machines_with_its_other_replicas_needed():
    assert machines.describe(survey(down=[51]))[4].state == "degraded"
    assert needed(survey(down=[51])).keys() == {3, 4}


@pytest.mark.parametrize(
    ("one", "machines_needed"),
    [
        (copyset(11, 21, 31, lagging=[11]), {2, 3}),
        (copyset(11, 21, 31, 41, learner=41), set()),
        (copyset(11, 21, 31, 12, learner=12), {1}),  # it would have two of four votes
        (copyset(11, 21, 31, 41, learner=41, down=[11]), {2, 3, 4}),
        (copyset(11, 21), {1, 2}),
        (copyset(11), {1}),
    ],
)
def test_every_copyset_must_keep_a_current_majority(one, machines_needed):
    assert needed(survey(copysets=[one])).keys() == machines_needed


@pytest.mark.parametrize(
    ("found", "word", "is_permanent"),
    [
        (survey(paths=[1]), "no other machine exports /vol", True),
        (survey(gateways=[gateway(1), gateway(2, state="opening")]), "down", False),
        (survey(gateways=[]), "down", False),  # as after a failover of the MDS
        (survey(gateways=[gateway(1, hosts=2), gateway(2)]), "only here", True),
    ],
)
def test_last_path_of_a_host_is_an_obstacle(found, word, is_permanent):
    [obstacle] = switch_off.obstacles(found, [("iscsi", "node1")])
    assert word in obstacle.what
    assert obstacle.is_permanent == is_permanent


def test_export_that_a_gateway_fails_to_serve_does_not_need_it():
    assert needed(survey(gateways=[gateway(n, state="unavailable") for n in (1, 2)])) == {}


def test_export_of_another_owner_counts():
    found = survey(paths=[1])
    assert needed(replace(found, exports=[*_reported(found.gateways).values()])).keys() == {1}


def test_open_volume_needs_its_machine_unless_it_has_another_way():
    def opened(volume, number, program):
        return ClientSession(volume, "", "", f"node{number}", program, 1, True, None, 1)

    sessions = opened("/vol", 1, "tgtd"), opened("/filesystems/a/data", 2, "copygate")
    status = replace(survey().status, sessions=(*sessions, opened("/guest", 5, "copygate")))
    found = needed(survey(status=status))
    assert found.keys() == {5}
    assert "/guest" in found[5]
