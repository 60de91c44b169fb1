# SPDX-License-Identifier: BSD-3-Clause
"""Assesses a cluster that is not healthy: how serious it is, and what to do next."""

import shlex
from collections import Counter
from collections.abc import Iterator

from gateway import releases
from gateway.health import faults, outages, pairs, planned
from gateway.health.condition import CEPH_FULL, THEN
from gateway.health.scrub import BadBlock, differences
from gateway.health.status import Chunkserver, Status
from gateway.rpc.curvebs import RECYCLE_BIN

SHOWN = 5
"""Chunkservers that are named for each kind of trouble."""


def severity(status: Status) -> str:
    """One of: healthy; degraded (all IO goes on, but something is missing); full (what needs new
    space is refused); unavailable (some IO waits, or volumes cannot be opened)."""
    if status.healthy:
        return "healthy"
    is_ceph_full = status.volume_problems.get(CEPH_FULL)
    if status.ready:
        return "full" if is_ceph_full else "degraded"
    servers = [s for s in status.chunkservers if s.needed]
    lacks_servers = not servers and not status.links_only
    if status.not_fit or status.zones_missing or status.copysets.leaderless or lacks_servers:
        return "unavailable"
    if _etcd_refuses(status) or any(pool.unwritable for pool in status.pools):
        return "unavailable"
    if status.mds_unreachable or faults.cuts_off(servers) or planned.is_site_stopped(status):
        return "unavailable"
    full = status.metadata_full or status.copysets.full or is_ceph_full
    return "full" if full else "degraded"


def _etcd_refuses(status: Status) -> bool:
    members = status.etcd
    return all(one.problem for one in members) and any(one.refuses_writes for one in members)


def headline(status: Status) -> str:
    """The state in one line."""
    match status.state:
        case "healthy":
            return "healthy"
        case "full":
            return "FULL: operations that need new space are refused"
        case "degraded" if status.file_systems_wait:
            waiting = status.unserved_file_services
            some = "some " * any(s.needed and s.name not in waiting for s in status.file_services)
            return f"DEGRADED: IO to volumes continues, but {some}file systems are not served"
        case "degraded" if status.ready:
            what = "volumes" if any(faults.of_volumes(status)) else "file systems"
            what = "network links" if any(faults.of_network(status)) else what
            return f"DEGRADED: the servers work, but some {what} need attention"
        case "degraded":
            rest = (
                " during planned work"
                if status.is_as_planned
                else ", but the cluster needs attention"
            )
            return f"DEGRADED: IO continues{rest}"
    is_stopped = planned.is_site_stopped(status)
    return f"UNAVAILABLE: {'the cluster is stopped' if is_stopped else _outage(status)}"


def _outage(status: Status) -> str:
    counted = status.copysets
    if counted.leaderless:
        return f"IO to {counted.leaderless} of {counted.count} copysets is blocked"
    if _etcd_refuses(status):
        return "etcd refuses writes, so volumes cannot be opened or created"
    if status.mds_unreachable:
        return "this client cannot open volumes"
    if cut_off := sum(s.leaders for s in status.chunkservers if s.unreachable):
        return f"the leaders of {cut_off} of {counted.count} copysets cannot be reached"
    unwritable = [pool.name for pool in status.pools if pool.unwritable]
    if unwritable and counted.count and not status.not_fit:
        return f"volumes in pool {', '.join(unwritable)} cannot be written"
    return "volumes cannot be opened or written"


def copyset_summary(status: Status) -> str:
    """The number of copysets and their problems in one line."""
    if status.zones_missing:
        return f"none: chunkservers in {status.zones_missing} more zones are needed"
    counted = status.copysets
    parts = [str(counted.count)]
    for number, what in (
        (counted.without_majority, "without a majority: no IO"),
        (counted.leaderless - counted.without_majority - counted.blocked, "without a leader"),
        (counted.blocked, "waiting for a lagging member: no IO"),
        (counted.degraded, "with a missing, offline or lagging member"),
        (counted.full, "full: new data is refused"),
        (counted.changing, "moving"),
    ):
        if number:
            parts.append(f"{number} {what}")
    if len(parts) > 1:
        parts.append("see: copygate copyset list --unhealthy")
    return "; ".join(parts)


def steps(status: Status) -> list[str]:
    """What to do, the most urgent first."""
    if planned.is_site_stopped(status):
        return ["to start the cluster, run: copygate cluster start"]
    if status.healthy or status.is_as_planned:
        return []
    of_volumes = [*dict.fromkeys(one.hint for one in faults.of_volumes(status) if one.hint)][:SHOWN]
    hints = dict.fromkeys(fault.hint for fault in faults.of_file_systems(status) if fault.hint)
    single = [step for hint in of_volumes for step in hint.split(THEN)]
    single += [hint for hint in hints if hint not in of_volumes][:SHOWN]
    network = dict.fromkeys(fault.hint for fault in faults.of_network(status) if fault.hint)
    return [*network, *([] if status.ready else _cluster(status)), *single]


def _cluster(status: Status) -> list[str]:
    connections = [fault.hint for fault in faults.of_connections(status) if fault.hint][:SHOWN]
    machines = [outages.remedy(status, one) for one in outages.find(status)[:SHOWN]]
    found = [*_metadata(status), *machines, *connections, *_disks(status), *_space(status)]
    found += _pools(status)
    found += [fault.hint for fault in faults.of_repair(status) if fault.hint][:SHOWN]
    found += (fault.hint for fault in faults.of_file_services(status) if fault.hint)
    return found or ["wait for the replicas to catch up: copygate copyset list --unhealthy"]


def _metadata(status: Status) -> Iterator[str]:
    if status.not_fit:
        yield "start the correct metadata server, or run: copygate mds recover"
    if status.damaged_records:
        yield "recover the damaged records: copygate mds recover"
    of_dead_machines = outages.services_of(outages.find(status))
    for server in status.metadata_servers:
        if server.problem and server.address not in of_dead_machines:
            yield f"start the metadata server at {server.address}: {server.problem}"
    for member in status.etcd:
        if member.problem and member.address not in of_dead_machines:
            if member.witness and not member.refuses_writes:
                yield pairs.witness_fault(status, member)[1]
            yield f"check the etcd member at {member.address}: {member.problem}"
            if outages.setup_path(status, status.chunkservers) and not member.refuses_writes:
                yield (
                    "if its directory /var/lib/copygate-etcd is lost or damaged: stop "
                    "copygate-etcd, empty the directory, then run there: copygate recover etcd"
                )
    if status.zones_missing and not status.not_fit:  # else it does not know them yet
        yield f"start chunkservers in {status.zones_missing} more zones, such as other machines"


def _pools(status: Status) -> Iterator[str]:
    if not status.zones_missing and not status.not_fit:
        yield from (fault.hint for fault in faults.of_pools(status) if fault.hint)
    if faults.of_placement(status):
        yield "check the replica moves: copygate cluster operators"


def _disks(status: Status) -> Iterator[str]:
    away = [s for s in status.chunkservers if s.needed and not s.online]
    failed = [s for s in status.chunkservers if s.copysets and s.disk_error and s.online]
    refused = [s for s in away if s.refused]
    down = {one.machine: one for one in outages.find(status)}
    dead = {name for name, one in down.items() if one.is_dead and not one.has_one_service}
    slow = (faults.of_slow_disk(s) for s in status.chunkservers if s.needed)
    yield from [fault.hint for fault in slow if fault and fault.hint][:SHOWN]
    for server in refused[:SHOWN]:
        rejoin = f"chunkserver {server.id}: copygate rejoin {shlex.quote(server.data)}"
        if releases.REMEDY in (server.refused or ""):
            yield f"upgrade chunkserver {server.id}: see `copygate manual upgrading`"
        elif "--keep-data" in (server.refused or ""):
            yield f"continue with the only copy, which is outdated, on {rejoin} --keep-data"
        elif status.copysets.without_majority:
            yield f"keep the data of chunkserver {server.id}: it may be the only copy"
        else:
            yield f"empty and resync {rejoin}"
    for server in [s for s in away if not s.refused and s.address and s.server not in down][:SHOWN]:
        place = f"{server.data} at {server.address}"
        yield f"start chunkserver {server.id}: {place}; if it runs, check its log and its disk"
    for server in failed[:SHOWN]:
        yield f"replace the disk of chunkserver {server.id}: {server.disk_error}"
    replicas = {pool.name: pool.replicas for pool in status.pools}
    lost = [
        server
        for server in [*away, *failed]
        if server.copysets and replicas.get(server.pool or "", status.replicas) > 1
    ]
    single = [server for server in lost if server.server not in dead]
    if path := outages.setup_path(status, single):
        yield (
            f"if the disk at {path} on {single[0].server} is lost: mount an empty one there, then "
            f"run on that machine: copygate disk replace {path}"
        )
    elif single:
        yield (
            f"if {'its disk is' if len(single) == 1 else 'their disks are'} lost: start a "
            "chunkserver on an empty disk in the same zone or a new one, then run: "
            f"copygate retire {single[0].id} --to NEW-ID"
        )
    for server in [s for s in away if not s.copysets and s.server not in dead][:SHOWN]:
        yield f"if the empty chunkserver {server.id} is gone: copygate retire {server.id} --forget"
    if lost and status.copysets.without_majority:
        yield "only if they are permanently lost: copygate copyset force --all"
    # A copyset's replicas are in different zones.
    zones = {(s.pool, s.zone or s.id) for s in [*away, *failed] if s.copysets}
    gone = Counter(pool for pool, _ in zones)
    if status.copysets.without_majority and any(
        count >= replicas.get(pool or "", status.replicas) for pool, count in gone.items()
    ):
        yield (
            "only if every replica is permanently lost, give the data up: "
            "copygate copyset force --all --give-up"
        )
    yield from _bad_blocks(status)
    yield from _differences(status)


def _absent_peers(status: Status, server: Chunkserver) -> Iterator[str]:
    """The machines that are away and may have another replica of the server's blocks."""
    replicas = {pool.name: pool.replicas for pool in status.pools}
    if replicas.get(server.pool or "", status.replicas) == 1:
        return
    for other in status.chunkservers:
        is_apart = not other.zone or other.zone != server.zone
        is_peer = other.pool == server.pool and is_apart and other.copysets
        if is_peer and not other.online and not other.given_up and not other.disk_error:
            yield other.server or f"chunkserver {other.id}"


def _bad_blocks(status: Status) -> Iterator[str]:
    damaged = [(s, s.scrub) for s in status.chunkservers if s.scrub and s.scrub.bad_blocks]
    scrubs = [scrub for _, scrub in damaged]
    bad = [block for scrub in scrubs for block in scrub.bad]
    replicas = Counter(at for scrub in scrubs for at in {(b.chunk, b.offset) for b in scrub.bad})
    if away := sorted({name for server, _ in damaged for name in _absent_peers(status, server)}):
        yield (
            f"the return of {' or '.join(away[:SHOWN])} may repair the bad blocks below; "
            "only if it does not, take the next steps"
        )
    elif any(count > 1 for count in replicas.values()):
        yield (
            "a replica that has copied a bad block keeps its former data, which may be outdated: "
            "look for the directory `kept` in the data directories"
        )
    if scrubs and not (bad and all(block.only_in_snapshots or block.inherited for block in bad)):
        yield "restore the volumes with the bad blocks below, or overwrite or trim those blocks"
    # Clones are listed after their parents, and must be dealt with before them.
    yield from [*dict.fromkeys(step for block in reversed(bad) for step in _removal(block))][:SHOWN]


def _differences(status: Status) -> Iterator[str]:
    chunks = differences(server.scrub for server in status.chunkservers)
    if any(chunk.majority for chunk in chunks):
        yield "wait for the repair of the replicas that differ from their majority"
    tied = [chunk for chunk in chunks if not chunk.majority]
    if any(not chunk.only_in_snapshots for chunk in tied):
        yield (
            "nothing shows which replica of the chunks below is right, and reads may return "
            "either: check the data and overwrite the blocks, or restore the volumes from a "
            "backup, and delete the old ones with --permanent"
        )
    if tied:
        yield (
            "do not rely on the snapshots and clones of the volumes below; when you have deleted "
            "the snapshots that hold those blocks, compare again: copygate scrub --wait"
        )


def _removal(block: BadBlock) -> Iterator[str]:
    name = shlex.quote(block.volume or "")
    if block.inherited and (block.volume or "").startswith(f"/{RECYCLE_BIN}/"):
        yield f"purge the deleted clone: copygate volume delete {name} --permanent"
        return
    if block.inherited and not block.snapshots:
        yield (
            f"detach the clone from its damaged parent: copygate flatten {name}; if that fails, "
            "overwrite or trim the clone's unreadable blocks below, and repeat it"
        )
    for path in block.snapshots:
        yield f"delete the damaged snapshot: copygate snapshot delete {shlex.quote(path)}"


def _space(status: Status) -> Iterator[str]:
    if status.metadata_full:
        in_etcd = status.metadata_full.startswith("etcd")
        yield (
            "raise --quota-backend-bytes of the etcd members, or remove other data from etcd"
            if in_etcd
            else "free space on the metadata server's disk"
        )
    full = [s for s in status.chunkservers if s.needed and s.is_full]
    if full:
        ids = ", ".join(str(server.id) for server in full[:SHOWN])
        yield (
            f"free space on chunkserver {ids}: add a chunkserver, trim volumes, or delete one for "
            "good: copygate volume delete VOLUME --permanent"
        )
        yield (
            "the recycle bin keeps the space of deleted volumes; find their IDs with `copygate "
            "volume list --deleted`, and run: copygate volume delete VOLUME --permanent --id ID"
        )
