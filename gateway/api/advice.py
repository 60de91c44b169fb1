# SPDX-License-Identifier: BSD-3-Clause
"""What `copygate status` says of a cluster that is not well: how bad it is, and what to do next.

The cluster is as `gateway.cli.status.describe` tells it.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import Any

SHOWN = 5
"""Chunkservers that are named for each kind of trouble."""


def severity(data: dict[str, Any]) -> str:
    """One of: healthy; degraded (all IO goes on, but something is missing); full (what needs new
    space is refused); unavailable (some IO waits, or volumes cannot be opened)."""
    if data["healthy"]:
        return "healthy"
    servers = [s for s in data["chunkservers"] if s["copysets"] or not s["retiring"]]
    if data["not_fit"] or data["zones_missing"] or data["copysets"]["leaderless"] or not servers:
        return "unavailable"
    full = data["metadata_full"] or data["copysets"]["full"]
    return "full" if full else "degraded"


def headline(data: dict[str, Any]) -> str:
    """The state in one line."""
    counted = data["copysets"]
    match data["state"]:
        case "healthy":
            return "healthy"
        case "full":
            return "FULL: operations that need new space are refused"
        case "degraded":
            return "DEGRADED: IO continues, but the cluster needs attention"
        case _ if counted["leaderless"]:
            return (
                f"UNAVAILABLE: IO to {counted['leaderless']} of {counted['count']} copysets "
                "is blocked"
            )
    return "UNAVAILABLE: volumes cannot be opened or written"


def steps(data: dict[str, Any]) -> list[str]:
    """What to do, the most urgent first."""
    if data["healthy"]:
        return []
    found = [*_metadata(data), *_disks(data), *_space(data)]
    return found or ["wait for the replicas to catch up: copygate copyset list --unhealthy"]


def keepers_away(data: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Who of those that have the metadata does not answer, and why."""
    for kind, name in (("metadata_servers", "the metadata server"), ("etcd", "the etcd member")):
        for one in data[kind]:
            if one["problem"]:
                yield f"{name} at {one['address']}", one["problem"]


def _metadata(data: dict[str, Any]) -> Iterator[str]:
    if data["not_fit"]:
        yield "start the correct metadata server, or run: copygate mds recover"
    if data["damaged_records"]:
        yield "recover the damaged records: copygate mds recover"
    for server, problem in keepers_away(data):
        yield f"start {server}: {problem}"
    if data["zones_missing"] and not data["not_fit"]:  # else it does not know them yet
        yield f"start chunkservers in {data['zones_missing']} more zones, such as other machines"


def _disks(data: dict[str, Any]) -> Iterator[str]:
    away = [s for s in data["chunkservers"] if s["copysets"] and not s["online"]]
    failed = [s for s in data["chunkservers"] if s["copysets"] and s["disk_error"] and s["online"]]
    refused = [s for s in away if s["refused"]]
    for server in refused[:SHOWN]:
        yield (
            f"empty and resync chunkserver {server['id']}: "
            f"copygate rejoin {shlex.quote(server['data'])}"
        )
    for server in [s for s in away if s not in refused and s["address"]][:SHOWN]:
        yield f"start chunkserver {server['id']}: {server['data']} at {server['address']}"
    for server in failed[:SHOWN]:
        yield f"replace the disk of chunkserver {server['id']}: {server['disk_error']}"
    lost = [str(server["id"]) for server in [*away, *failed]]
    if lost and data["replicas"] > 1:
        yield (
            f"if {'its disk is' if len(lost) == 1 else 'their disks are'} lost: start a "
            f"chunkserver on an empty disk, then run: copygate retire {lost[0]} --to NEW-ID"
        )
    if lost and data["copysets"]["without_majority"] and data["replicas"] > 1:
        yield "only if they are permanently lost: copygate copyset force --all"
    if any(s["scrub"] and s["scrub"]["bad_blocks"] for s in data["chunkservers"]):
        yield "overwrite the bad blocks below, or restore their data from a backup"


def _space(data: dict[str, Any]) -> Iterator[str]:
    if data["metadata_full"]:
        in_etcd = data["metadata_full"].startswith("etcd")
        yield (
            "raise --quota-backend-bytes of the etcd members, or remove other data from etcd"
            if in_etcd
            else "free space on the metadata server's disk"
        )
    full = [s for s in data["chunkservers"] if s["space"] and s["space"]["shortage"]]
    if full:
        ids = ", ".join(str(server["id"]) for server in full[:SHOWN])
        yield f"free space on chunkserver {ids}: trim or delete volumes, or add a chunkserver"
