# SPDX-License-Identifier: BSD-3-Clause
"""Says which failures a cluster survives. Pure."""

from collections.abc import Iterator

from gateway.health import single_paths
from gateway.health.status import Status
from gateway.setup.model import SERVERS, Cluster

_LOST_PATHS = ("path_lost", "no_standby")


def is_redundant(cluster: Cluster, status: Status | None) -> bool:
    """Whether the cluster would now survive the loss of any one machine."""
    if status is None or not (status.ready and cluster.is_replicated):
        return False
    answering = sum(one.state != "away" for one in status.metadata_servers)
    pools = [pool for pool in status.pools if pool.state != "unused"]
    if cluster.rebuilding or etcd_problems(cluster, status):
        return False
    has_servers = answering + bool(cluster.witness) == SERVERS
    return has_servers and all(pool.tolerated_failures for pool in pools)


def _of_exports(status: Status) -> Iterator[tuple[str, str]]:
    """The data survives a machine, but these exports may not."""
    yield from single_paths.warnings(status.single_path_exports)
    problems = (problem for one in status.volume_conditions for problem in one.condition.problems)
    yield from ((one.what, one.hint) for one in problems if one.code in _LOST_PATHS)


def _of_network(cluster: Cluster, status: Status) -> Iterator[str]:
    names = [one.name for one in cluster.servers if one.second_address]
    if len(names) == 1:
        yield f"Only {names[0]} has a second address, so the second network is not in use yet."
    for link in status.second_network if names else ():
        name = f"second network between {link.name}"
        yield (
            f"Warning: the {name} is not in use: {link.reason}; {link.hint}"
            if link.reason
            else f"The {name} is in use."
        )


def missing_servers(cluster: Cluster, status: Status) -> Iterator[str]:
    yield "  there are fewer than three servers; to add one: copygate machine token"
    for name in cluster.awaited:
        kept = [one for one in status.chunkservers if one.server == name and not one.retiring]
        if disks := " ".join(f"--disk {one.data.removesuffix('/copygate')}" for one in kept):
            yield f"  on the reinstalled {name}: copygate machine replace {name} {disks}"


def describe(cluster: Cluster, status: Status | None) -> list[str]:
    if cluster.rebuilding:
        return [
            "The rebuild is unfinished. When all machines with data disks have joined, run on "
            f"{cluster.servers[0].name}: copygate recover from-disks --finish"
        ]
    if status is None:
        off = f" except {' and '.join(cluster.awaited)}" if cluster.awaited else ""
        return [
            f"No metadata server answers. Start the other machines{off}, and see `copygate status`."
        ]
    if is_redundant(cluster, status):
        lines = [
            "The cluster survives the loss of any one machine or disk, and a power cut of all."
        ]
        if not cluster.has_own_etcd:
            lines.append("That requires your etcd to survive it too.")
        if cluster.witness:
            lines.append(
                "While one data machine is down, the other has the only current copy. See: "
                "copygate manual witness"
            )
    elif cluster.has_three:
        lines = ["The cluster may not survive the loss of a machine now:"]
        weak = (p for p in status.pools if p.state != "unused" and not p.tolerated_failures)
        lines += [f"  pool {pool.name} has only {pool.replicas} of 3 replicas" for pool in weak]
        lines += [f"  {fault}" for fault in status.faults]
        lines += etcd_problems(cluster, status)
        if len(cluster.servers) < SERVERS:
            lines += missing_servers(cluster, status)
    else:
        first = cluster.servers[0].name
        lines = [
            f"There is no redundancy yet. The cluster survives a power cut, but not the loss of "
            f"{first} or of one of its disks.",
            "The disks of other machines are used when the third has joined.",
            *(f"Fault: {fault}" for fault in status.faults),
        ]
    lines += [f"Warning: {what}; {hint}" for what, hint in _of_exports(status)]
    lines += _of_network(cluster, status)
    unfinished = (one.name for one in cluster.servers if not one.is_ready)
    lines += [
        f"The setup of {name} is unfinished: run `copygate setup` there." for name in unfinished
    ]
    if "backup" not in cluster.secrets.settings and cluster.secrets.etcd_key:
        lines.append("To back up every night: copygate setup --backup-target DIRECTORY|s3://BUCKET")
    if "report" not in cluster.secrets.settings and cluster.secrets.etcd_key:
        lines.append("For alerts: copygate setup --mail-to ADDRESS --mail-from ADDRESS --smtp HOST")
        lines.append("For alerts in Teams or on a phone: copygate setup --alert-url URL")
    return lines


def etcd_problems(cluster: Cluster, status: Status) -> list[str]:
    """The status does not list a server that etcd has no member for."""
    working = {one.address for one in status.etcd if not one.problem}
    return [
        f"  etcd does not answer on {one.name}; if it has lost its data, run there: "
        "copygate recover etcd"
        for one in cluster.servers
        if cluster.has_own_etcd and one.etcd_url not in working
    ]
