# SPDX-License-Identifier: BSD-3-Clause
"""Keeps a part of the disk from new data until the cluster has been enlarged (decision 94).

Moving a replica off a full disk can take hours. Writes to the disk's chunks use this part
meanwhile. The MDS decides when (gateway/mds/schedulers/relief.py).
"""

lazy from gateway.chunkserver.engine_api import Engine
lazy from gateway.proto import cluster_pb2 as cl

PART = 32
"""One in so many bytes is held back, of those that the replicas take or could take. What other
programs store on the file system does not count."""
TOLERANCE = 16
"""The engine is not told of a change by less than this part."""


class HoldBack:
    """Sizes the held-back space, and sets it in the engine."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._due_bytes = 0
        self._held_bytes = 0

    def measure(self, request: cl.HeartbeatRequest) -> None:
        """Takes the sizes from a heartbeat, and adds to it whether the disk is tight."""
        room = request.space.room_bytes + self._held_bytes
        self._due_bytes = (room + sum(r.stored_bytes for r in request.copysets)) // PART
        if all(report.HasField("stored_bytes") for report in request.copysets):
            request.space.tight = room <= 2 * self._due_bytes

    def obey(self, response: cl.HeartbeatResponse) -> None:
        """Holds the space back or releases it, if the MDS says which. Blocking."""
        if not response.HasField("hold_back"):
            return
        wanted = self._due_bytes if response.hold_back else 0
        if abs(wanted - self._held_bytes) > self._held_bytes // TOLERANCE:
            self._engine.hold_back(wanted)
            self._held_bytes = wanted
