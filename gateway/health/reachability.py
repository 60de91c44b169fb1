# SPDX-License-Identifier: BSD-3-Clause
"""Finds the servers that this client needs for IO and cannot reach."""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from gateway.base import loop
from gateway.client.probe import Prober, cluster_number
from gateway.proto import cluster_pb2 as cl
from gateway.rpc.endpoint import Endpoint, parse_endpoint
from gateway.security.identity import Identity

IO_ROLES = frozenset({"admin", "gateway", "client"})


@dataclass(frozen=True, slots=True)
class Unreachable:
    """The reasons why servers cannot be reached."""

    chunkservers: Mapping[int, str] = field(default_factory=dict)
    mds: str | None = None
    """Concerns the data path of the leading MDS."""


def probe(
    report: cl.ClusterStatusResponse,
    mds: str | None,
    servers: Mapping[str, str],
    identity: Identity | None,
) -> Unreachable:
    """Connects to each online chunkserver, and to the MDS at `mds` unless that is None.

    `servers` is from MdsClient.servers(). An identity that may not do IO, such as a monitor's, is
    not expected to reach Unix sockets.
    """
    does_io = identity is None or not identity.roles.isdisjoint(IO_ROLES)
    addresses = {
        server.id: server.address
        for server in report.chunkservers
        if server.online and server.address and not server.disk_error
        if server.copysets or not server.retiring
        if does_io or not server.address.startswith("unix:")
    }
    listed = [parse_endpoint(text.strip()) for text in mds.split(",")] if mds and does_io else []
    leading = [one for one in listed if servers.get(str(one.grpc_beside)) == "leads"]
    prober = Prober(identity)

    async def both() -> Unreachable:
        chunkservers = prober.chunkservers(addresses, cluster_number(report.cluster_uuid))
        return Unreachable(*await asyncio.gather(chunkservers, _any_mds(prober, leading or listed)))

    return loop.wait(both())


async def _any_mds(prober: Prober, endpoints: Sequence[Endpoint]) -> str | None:
    reasons = await asyncio.gather(*map(prober.metadata_server, endpoints))
    return f"{endpoints[0]}: {reasons[0]}" if reasons and all(reasons) else None
