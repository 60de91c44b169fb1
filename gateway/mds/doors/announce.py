# SPDX-License-Identifier: BSD-3-Clause
"""Keeps the description beside the MDS's socket up to date (gateway/daemon/local_cluster.py)."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from uuid import UUID

from gateway import filestat
from gateway.daemon import local_cluster
from gateway.mds.config import MdsConfig
from gateway.rpc.endpoint import Endpoint, parse_endpoint


class Announcer:
    """Does nothing for a server that has no socket in a run directory."""

    def __init__(
        self, config: MdsConfig, data: Sequence[Endpoint], grpc: Sequence[Endpoint]
    ) -> None:
        folders = (Path(one.path).parent for one in data if one.is_unix)
        self._folder = next((one for one in folders if filestat.is_symlink(one / "data")), None)
        self._advertised = [parse_endpoint(config.advertise)] if config.advertise else []
        self._about = local_cluster.About()
        self._written: local_cluster.About | None = None
        self.bound(data, grpc)

    def bound(self, data: Sequence[Endpoint], grpc: Sequence[Endpoint]) -> None:
        """Takes over the addresses, whose ports the kernel may have chosen."""
        over_tcp = (one for one in (*data, *grpc, *self._advertised) if not one.is_unix)
        self._about = replace(self._about, addresses=tuple(over_tcp))
        self.update(0)

    def update(self, cluster: int) -> None:
        """`cluster` is as Context.cluster, or 0 to keep the last one."""
        if cluster:
            name = str(UUID(int=cluster << 64))[: local_cluster.ID_LENGTH]
            self._about = replace(self._about, cluster=name)
        if self._folder is not None and self._about != self._written:
            local_cluster.publish(self._folder, self._about)
            self._written = self._about

    def close(self) -> None:
        if self._folder is not None:
            local_cluster.withdraw(self._folder)
