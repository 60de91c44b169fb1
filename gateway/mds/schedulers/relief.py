# SPDX-License-Identifier: BSD-3-Clause
"""Decides which nearly full disks may use the space that they hold back (decision 94).

A disk may do so while another disk has room for one of its replicas. Without such a disk, the
space would only delay the moment at which the cluster is full, and be gone when it is needed.
"""

from collections.abc import Collection, Iterable, Iterator

from gateway.mds.schedulers.cluster_map import ClusterMap
from gateway.mds.schedulers.recover import roomiest
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

LINGER_MS = 60_000
"""A release lasts this much longer than its reason, until the moved replica is being deleted."""


def relievable(cluster: ClusterMap, tight: Collection[int]) -> Iterator[int]:
    """Those of the `tight` disks from which a replica of at least average size is moving or could
    move. Pure."""
    # The other members of a copyset exclude fewer zones than that.
    targets = sorted(roomiest(cluster), key=cluster.disks.free)[-cluster.replicas - 1 :]
    for source in tight:
        sizes = {key: cluster.size_of(key) for key in cluster.held.get(source, ())}
        least = max(1, sum(sizes.values()) // max(1, len(sizes)))
        if any(
            cluster.changing.get(key, (0, 0))[1] == source
            or any(
                cluster.disks.obstacle(i, cluster.replica(key, source)) is None
                for i in targets
                if i != source
            )
            for key, size in sizes.items()
            if size >= least
        ):
            yield source


class Relief:
    """The decisions of the scheduler's rounds."""

    def __init__(self) -> None:
        self._until_ms: dict[int, int] | None = None
        """By chunkserver. None before the first round."""

    def note(self, released: Iterable[int], now_ms: int) -> None:
        """Takes in the result of a round."""
        lasting = {i: until for i, until in (self._until_ms or {}).items() if until > now_ms}
        self._until_ms = lasting | dict.fromkeys(released, now_ms + LINGER_MS)

    def holds_back(self, server: st.ChunkserverRecord, space: cl.SpaceReport) -> bool | None:
        """None leaves it as it is, so that a restart of this server refuses no writes."""
        if not server.holds_back:
            return False
        if self._until_ms is None:
            return True if space.HasField("tight") and not space.tight else None
        return server.id not in self._until_ms
