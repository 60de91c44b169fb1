# SPDX-License-Identifier: BSD-3-Clause
"""The rules for a third server that has no disks, and runs only etcd (decision 109). Pure."""

from gateway.errors import ConfigError, ExistsError, InvalidArgumentError
from gateway.health.status import Status
from gateway.setup.model import SERVERS, Cluster, Machine, Request, Server


def grows(machine: Machine | None, request: Request) -> bool:
    """Whether the request gives a witness its first disks, which make it an ordinary server."""
    return machine is not None and machine.is_witness and bool(request.disks)


def check_joining(machine: Machine, cluster: Cluster, status: Status, *, is_admin: bool) -> None:
    if not is_admin:
        raise InvalidArgumentError("a witness needs a token from `copygate machine token`")
    if not cluster.has_own_etcd:
        raise ConfigError(
            "this cluster uses an external etcd, which takes the place of a witness",
            hint="see: copygate manual witness",
        )
    if machine.replaces and any(one.server == machine.replaces for one in status.chunkservers):
        raise InvalidArgumentError(
            f"{machine.replaces} has data disks, so a witness cannot replace it",
            hint="name the new disks with --disk",
        )
    others = cluster.without(machine.replaces)
    if (present := others.witness) is not None:
        raise ExistsError(
            f"the cluster already has the witness {present.name}",
            hint=f"if that is lost, run here: copygate machine replace {present.name} --witness",
        )
    if len(others.servers) != SERVERS - 1:
        raise InvalidArgumentError(
            f"a witness must be the third server, but the cluster has {len(others.servers)}",
            hint="let the second data machine join first" * (len(others.servers) < SERVERS),
        )
    if status.replicas > 2 and not machine.replaces:
        raise InvalidArgumentError(
            f"two data machines cannot hold the {status.replicas} replicas of this cluster",
            hint="join with --disk, or first run: copygate pool set default --replicas 2",
        )


def check_has_metadata_server(own: Server, cluster: Cluster) -> None:
    """For an operation after which this server would be the only one for a while."""
    if own.is_witness:
        names = " or ".join(one.name for one in cluster.metadata_servers)
        raise InvalidArgumentError(
            f"this machine is only the witness: run this on {names}",
            hint="if both are lost, see `copygate manual recovery` under All servers",
        )
