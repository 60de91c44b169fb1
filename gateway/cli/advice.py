# SPDX-License-Identifier: BSD-3-Clause
"""What `copygate status` says of a cluster that is not well: how bad it is, and what to do next.

The cluster is as `gateway.cli.status.describe` tells it.
"""

from __future__ import annotations

import re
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
            return "FULL: what needs new space is refused"
        case "degraded":
            return "DEGRADED: IO goes on, but something is missing"
        case _ if counted["leaderless"]:
            return (
                f"UNAVAILABLE: IO to {counted['leaderless']} of {counted['count']} copysets waits"
            )
    return "UNAVAILABLE: nothing can be written or opened"


def steps(data: dict[str, Any]) -> list[str]:
    """What to do, the most urgent first."""
    if data["healthy"]:
        return []
    found = [*_metadata(data), *_disks(data), *_space(data)]
    return found or ["wait: replicas catch up by themselves; copygate copyset list --unhealthy"]


def keepers_away(data: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Who of those that have the metadata does not answer, and why."""
    for kind, name in (("metadata_servers", "the metadata server"), ("etcd", "etcd's member")):
        for one in data[kind]:
            if one["problem"]:
                yield f"{name} at {one['address']}", one["problem"]


def _metadata(data: dict[str, Any]) -> Iterator[str]:
    if data["not_fit"]:
        yield "start the right metadata server, or bring this one up to date: copygate mds recover"
    if data["damaged_records"]:
        yield "bring back the damaged records: copygate mds recover"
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
            f"let the folder of chunkserver {server['id']} fetch everything anew: "
            f"copygate rejoin {shlex.quote(server['data'])}"
        )
    for server in [s for s in away if s not in refused and s["address"]][:SHOWN]:
        yield f"start chunkserver {server['id']}: {server['data']} at {server['address']}"
    for server in failed[:SHOWN]:
        yield f"replace the disk of chunkserver {server['id']}: {server['disk_error']}"
    lost = [str(server["id"]) for server in [*away, *failed]]
    if lost and data["replicas"] > 1:
        yield (
            f"if {'its disk is' if len(lost) == 1 else 'their disks are'} lost: start one on an "
            f"empty disk, then copygate retire {lost[0]} --to ITS-NUMBER"
        )
    if lost and data["copysets"]["without_majority"] and data["replicas"] > 1:
        yield "only if they never come back: copygate copyset force --all"
    if any(s["scrub"] and s["scrub"]["bad_blocks"] for s in data["chunkservers"]):
        yield "the bad blocks below: write them anew, or restore what they held from a backup"


def _space(data: dict[str, Any]) -> Iterator[str]:
    if data["metadata_full"]:
        in_etcd = data["metadata_full"].startswith("etcd")
        yield (
            "raise --quota-backend-bytes of etcd's members, or remove what others keep there"
            if in_etcd
            else "free space on the metadata server's disk"
        )
    full = [s for s in data["chunkservers"] if s["space"] and s["space"]["shortage"]]
    if full:
        ids = ", ".join(str(server["id"]) for server in full[:SHOWN])
        yield f"free space on chunkserver {ids}: trim or delete volumes, or add a chunkserver"


# The MDS describes a change with the same text whether or not it applies the change, and --json
# passes that text on unchanged. In its text output, a dry run rewords the lines that claim an
# action.
_CONDITIONAL = (
    # gateway/mds/copysets/topology.py
    (r"^(pool .+) is made, with ", r"\1 would be created with "),
    (r"^(server .+?) is declared anew(?=:|$)", r"\1 would be redeclared"),
    (r"^(server .+?) is declared(?=:|$)", r"\1 would be declared"),
    (r"^((?:pool|chunkserver) .+?): (?=.+ instead of )", r"\1 would have "),
    # gateway/mds/rebuild/
    (r"^(the damaged record of .+) is removed$", r"\1 would be removed"),
    (r"^(\d+) copysets are new$", r"\1 copysets would be added"),
    (r"(: it was purged since, and) is again$", r"\1 would be purged again"),
    (r"(: \d+ segments) are found again$", r"\1 would be recovered"),
    (r"(: \d+ segments) were given up(?=,|$)", r"\1 would be released"),
)


def conditional(change: str) -> str:
    """Rewords a change that the MDS reported with "would". Returns a mere finding unchanged."""
    for pattern, replacement in _CONDITIONAL:
        text, count = re.subn(pattern, replacement, change, count=1)
        if count:
            return text
    return change
