# SPDX-License-Identifier: BSD-3-Clause
"""What `copygate status` says of a cluster that is not well."""

from dataclasses import replace
from typing import Any

from gateway.cli import status
from gateway.health import advice, health
from gateway.health.status import Status
from gateway.proto import cluster_pb2 as cl


def described(
    *servers: dict[str, Any],
    counted: dict[str, int],
    seen: dict[str, str] | None = None,
    **more: Any,
) -> Status:
    """The status of a cluster with three replicas; ``seen`` are its metadata servers."""
    summary = {"copysets": 8, "leaderless": 0, "without_majority": 0, "degraded": 0, "changing": 0}
    response = cl.ClusterStatusResponse(
        volumes=1, allocated_bytes=0, version="", replicas=3, copysets=summary | counted,
        zones_missing=0,
    )  # fmt: skip
    for name, value in more.items():
        setattr(response, name, value)
    for number in (1, 2, 3):
        given = servers[number - 1] if number <= len(servers) else {}
        server = {
            "id": number, "address": f"10.0.0.{number}:6710", "data_directory": "/srv/disk",
            "online": True, "capacity_bytes": 1, "used_bytes": 0, "copysets": 8, "leaders": 1,
            "zone": "", "retiring": False, "lagging": 0,
        }  # fmt: skip
        response.chunkservers.add(**(server | given))
    return health.describe(response, "", seen or {})


def test_one_that_is_well_needs_nothing() -> None:
    data = described(counted={})
    assert (data.state, data.since, data.next) == ("healthy", None, ())
    assert advice.headline(data) == "healthy"


def test_degraded_is_told_from_unavailable_and_since_when(capsys: Any) -> None:
    one = described({"online": False}, counted={"degraded": 8, "degraded_since_s": 3600})
    assert (one.state, one.since) == ("degraded", "1970-01-01T01:00:00+00:00")
    assert one.next[0].startswith("start chunkserver 1: /srv/disk at 10.0.0.1:6710; if it runs")
    assert "retire 1 --to" in one.next[1]
    assert not any("force" in step for step in one.next)
    status._show(one)
    assert (
        "DEGRADED: IO continues, but the cluster needs attention, since 1970-01-01 01:00 UTC"
        in (capsys.readouterr().out)
    )
    gone = {"leaderless": 8, "without_majority": 8, "unavailable_since_s": 7200}
    two = described({"online": False}, {"online": False}, counted=gone)
    assert two.state == "unavailable"
    assert advice.headline(two) == "UNAVAILABLE: IO to 8 of 8 copysets is blocked"
    assert any("copyset force --all" in step for step in two.next)


def test_refused_disk_is_not_emptied_while_it_may_be_the_only_copy() -> None:
    refused, gone = (
        {"online": False, "refused": "it is older"},
        {"leaderless": 8, "without_majority": 8},
    )
    assert "rejoin" not in " ".join(described(refused, {"online": False}, counted=gone).next)
    sole = refused | {"refused": "run: copygate rejoin /srv --keep-data"}
    assert described(sole, counted=gone).next[0].endswith("--keep-data")


def test_each_trouble_has_its_step() -> None:
    refused = {"online": False, "refused": "it is older", "data_directory": "/srv/my disk"}
    broken = {"disk_error": "Input/output error"}
    data = described(refused, broken, counted={"degraded": 8})
    assert "copygate rejoin '/srv/my disk'" in data.next[0]
    assert "replace the disk of chunkserver 2: Input/output error" in data.next
    unfit = described(counted={}, not_fit="the data are older", zones_missing=1)
    assert (unfit.state, len(unfit.next)) == ("unavailable", 1)
    waits = described(counted={"degraded": 1})
    assert "wait for the replicas to catch up" in waits.next[0]


def test_a_metadata_server_may_be_away_while_all_else_is_well() -> None:
    data = described(counted={}, seen={"a:6701": "leads", "b:6701": "connection refused"})
    assert data.state == "degraded"
    assert data.next == ("start the metadata server at b:6701: connection refused",)


def test_many_that_are_away_are_not_all_named() -> None:
    data = described(counted={"degraded": 1})
    away = [replace(data.chunkservers[0], id=number, online=False) for number in range(100)]
    assert len(advice.steps(replace(data, chunkservers=tuple(away)))) < 10


def test_giving_up_is_advised_only_if_as_many_zones_are_away_as_there_are_replicas():
    gone = {"leaderless": 8, "without_majority": 8}
    for zones, advised in (("aab", False), ("abc", True)):
        found = described(*({"online": False, "zone": zone} for zone in zones), counted=gone)
        assert any("--give-up" in step for step in found.next) == advised


def test_bad_block_is_given_up_only_after_the_other_replicas_return() -> None:
    scrub = {field.name: 0 for field in cl.ScrubReport.DESCRIPTOR.fields[:12]}
    block = {"logical_pool_id": 1, "copyset_id": 1, "chunk_id": 7, "file_id": 1, "offset": 4096}
    damaged = {"zone": "a", "scrub": scrub | {"bad_blocks": 1, "bad": [block]}}

    def steps(other: dict[str, Any]) -> str:
        return "\n".join(described(damaged, other | {"zone": "b"}, counted={"degraded": 8}).next)

    waiting = steps({"online": False})
    assert waiting.index("may repair") < waiting.index("overwrite")
    assert "may repair" not in steps({}) + steps({"online": False, "copysets": 0})
    assert "`kept`" in steps(damaged)
    assert "`kept`" not in steps({})
