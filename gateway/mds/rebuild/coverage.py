# SPDX-License-Identifier: BSD-3-Clause
"""Which chunkservers have current descriptions: for the status, and for a recovery's proof."""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from gateway.mds.store import Space, Transaction, parse
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

ZONES = 2
"""The MDS replies to a change when it is durable in this many zones, if they respond."""
LAG_MS = 20_000
"""A chunkserver has at least this long to store a change, and at most twice as long."""


def could_hide_change(
    absent: Collection[int], zones: Mapping[int, str | None], *, has_grants: bool = False
) -> bool:
    """Whether the absent chunkservers could be the only ones with an acknowledged change.

    `zones` has every chunkserver with replicas. None: its zone is not known, so it may be any.
    With grants, one zone may have served alone.
    """
    if has_grants:
        return bool(absent)
    missing = {zones[number] or number for number in absent}
    has_other_zone = any(zone and zone not in missing for zone in zones.values())
    return len(missing) >= ZONES or (bool(missing) and not has_other_zone)


def has_grants(txn: Transaction, described: Mapping[bytes, bytes] | None = None) -> bool:
    """Whether a pool has grants, in the store or in these records of a chunkserver's copy."""
    pools = [value for _, value in txn.scan(Space.POOLS, skip_damaged=True)]
    pools += [value for name, value in (described or {}).items() if name[0] == Space.POOLS]
    return any(parse(st.PoolRecord, value).has_grants for value in pools)


@dataclass(slots=True)
class _Copy:
    since_ms: int
    """When the chunkserver began to report without a break."""
    heard_ms: int
    revision: int = 0


class Coverage:
    """In memory, from the heartbeats."""

    def __init__(self) -> None:
        self._copies: dict[int, _Copy] = {}
        self._due = 0
        """A revision of the log that is at least LAG_MS old."""
        self._next = (0, 0)
        """The revision that is due next, and when."""

    def hear(self, request: cl.HeartbeatRequest, described: int, now_ms: int) -> None:
        """`described` is the end of the log."""
        if now_ms >= self._next[1]:
            self._due, self._next = self._next[0], (described, now_ms + LAG_MS)
        copy = self._copies.setdefault(request.chunkserver_id, _Copy(now_ms, now_ms))
        if now_ms - copy.heard_ms > 2 * LAG_MS:
            copy.since_ms = now_ms
        copy.heard_ms, copy.revision = now_ms, request.descriptions.described

    def forget(self, chunkserver_id: int) -> None:
        """The chunkserver starts."""
        self._copies.pop(chunkserver_id, None)

    def report(
        self, servers: Iterable[cl.ChunkserverStatus], now_ms: int
    ) -> cl.DescriptionCoverage:
        """A chunkserver that has just started, or has not reported, is assumed to be current."""
        report, zones, current = cl.DescriptionCoverage(), set(), set()
        for server in servers:
            if server.disk_error or not server.copysets:
                continue
            copy = self._copies.get(server.id)
            if copy is None or now_ms - copy.since_ms < LAG_MS or copy.revision >= self._due:
                current.add(server.zone)
            elif server.online:
                report.behind.append(server.id)
            zones.add(server.zone)
        report.zones, report.zones_needed = len(current), min(ZONES, len(zones))
        return report
