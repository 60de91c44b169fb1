# SPDX-License-Identifier: BSD-3-Clause
"""The state of pools in which one of two replicas can continue, and of their witness. Pure."""

import re
from collections.abc import Collection, Iterator, Sequence

from gateway.health.scrub import iso_time
from gateway.health.status import Chunkserver, EtcdMember, Pool, SoleCopy, Status
from gateway.proto import cluster_pb2 as cl
from gateway.proto import pools_pb2
from gateway.rpc.endpoint import host_of

_MEMBERS = 3
_UID = re.compile(r"-[0-9a-f]{8}$")
"""Setup appends it to the machine's name, for the name of its etcd member."""


def sole_copies(report: pools_pb2.PoolReport) -> tuple[SoleCopy, ...]:
    return tuple(
        SoleCopy(one.machine, one.online, one.copysets, iso_time(one.since_s), tuple(one.outdated))
        for one in report.sole_copies
    )


def etcd_members(
    report: cl.ClusterStatusResponse, disks: Sequence[Chunkserver]
) -> tuple[EtcdMember, ...]:
    """The witness is the only one of three members whose machine has no chunkserver."""
    hosts = {host_of(one.address) for one in disks if one.address}
    bare = {one.address: one for one in report.etcd if _host(one.address) not in hosts}
    has_pairs = any(pool.replicas == 2 and pool.min_replicas == 1 for pool in report.pools)
    names = {}
    if has_pairs and len(report.etcd) == _MEMBERS and len(bare) == 1:
        names = {url: _UID.sub("", one.name) or _host(url) for url, one in bare.items()}
    return tuple(
        EtcdMember(one.address, one.problem or None, names.get(one.address)) for one in report.etcd
    )


def _host(url: str) -> str:
    return host_of(url.rpartition("//")[2])


def shown(moment: str) -> str:
    return f"{moment[:16].replace('T', ' ')} UTC"


def sole_copy_key(pool: Pool, copy: SoleCopy) -> str:
    return f"sole copy of {pool.name} on {copy.machine}"


def faults(pool: Pool, given_up: Collection[str]) -> Iterator[tuple[str, str | None, str]]:
    """Yields each fault with its remedy and its key."""
    for one in pool.sole_copies:
        some = f"{one.copysets} of {pool.copysets} copysets"
        some += f" of pool {pool.name}" * (pool.name != "default")
        since = f" since {shown(one.since)}" if one.since else ""
        if one.online:
            verb = "has had" if since else "has"
            what = f"{one.machine} {verb} the only current copy of {some}{since}; do not stop it"
        elif one.outdated:
            writes = f"the writes{since}" if since else "the latest writes"
            lacking = " and ".join(one.outdated)
            what = f"{lacking} lacks {writes} to {some}; only {one.machine} has them"
        else:
            what = f"the only copy of {some} is offline, on {one.machine}"
        hint = (
            None
            if one.online or one.machine in given_up
            else f"start the chunkservers of {one.machine}"
        )
        yield what, hint, sole_copy_key(pool, one)
    if pool.needing_both:
        yield (
            f"{pool.needing_both} copysets of pool {pool.name} need both of their replicas, until "
            "both have been online together",
            None,
            f"grants of {pool.name}",
        )


def witness_fault(status: Status, member: EtcdMember) -> tuple[str, str]:
    """What it means that the witness does not answer, and the remedy."""
    machines = " or ".join(sorted({one.server for one in status.chunkservers if one.copysets}))
    name = member.witness
    return (
        f"witness {name} is down; losing {machines} would stop IO",
        f"start witness {name}, or its etcd; if it is lost for good, run `copygate machine token` "
        f"on a server, and on its replacement: copygate machine replace {name} --witness",
    )


def summary(status: Status, pool: Pool) -> str:
    """What follows the pool's number of replicas in the status."""
    if pool.replicas == 1 or pool.min_replicas != 1:
        return ""
    witness = next((one.witness for one in status.etcd if one.witness), None)
    text = ", at least 1"
    if status.ready:
        text = f"; either {'machine' if witness else 'replica'} can continue alone"
    return text + f"; witness {witness}" * bool(witness)
