# SPDX-License-Identifier: BSD-3-Clause
"""Decides whether a cluster is healthy. Pure.

A cluster is healthy if every pool can be written now and survives the failures that it was built
for, and no volume or file system has a fault. `copygate status`, `copygate cluster check` and the
metrics all use this one list of faults.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace

from gateway.base.results import NOT_IN_JSON, json_key
from gateway.health import filesystems, outages, pairs, planned, second_network
from gateway.health.condition import NO_STANDBY
from gateway.health.outages import Outage
from gateway.health.status import Chunkserver, Pool, Status
from gateway.units import format_period, format_size
from gateway.volumes.attributes import FS_DEFAULT

_VOLUME, _FILE_SYSTEM, _NETWORK = "volume: ", "file system: ", "network: "
_OF_ONE_SERVER = (
    "silent", "self-check", "bad blocks", "differs", "slow", "space", "stalled", "outpaced",
)  # fmt: skip
"""These keys need a report of the chunkserver, or give way to a fault of its whole machine."""
_DEGRADED = "have a missing, offline or lagging member"


@dataclass(frozen=True, slots=True)
class Problem:
    """A fault, or a warning if it is not serious."""

    what: str
    hint: str | None = field(default=None, metadata=json_key("mend"))
    serious: bool = True
    key: str = field(default="", kw_only=True, compare=False, repr=False, metadata=NOT_IN_JSON)
    """Identifies a fault over time. Every fault whose wording can change needs one."""


def find(status: Status) -> list[Problem]:
    """Returns every reason why the cluster is not healthy. Ignores the verdict in `status`."""
    return [*of_cluster(status), *of_volumes(status), *of_file_systems(status), *of_network(status)]


def by_key(status: Status) -> dict[str, Problem]:
    """Returns the unexpected faults by their identity. Those that share a key become one."""
    groups = defaultdict(list)
    for fault in find(status):
        if not is_expected(status, fault):
            groups[fault.key or fault.what].append(fault)
    return {
        key: replace(group[0], what="; ".join(fault.what for fault in group))
        for key, group in groups.items()
    }


def is_expected(status: Status, fault: Problem) -> bool:
    return planned.explains(status, fault.key or fault.what)


def is_unchecked(status: Status, key: str) -> bool:
    """Whether the fault with this key can be missing from by_key() although it lasts."""
    return planned.explains(status, key) or _is_unknown(status, key)


def _is_unknown(status: Status, key: str) -> bool:
    if key.startswith(_VOLUME):
        return bool(status.not_fit) or status.volumes_unchecked
    if key.startswith(_NETWORK):
        return any(one.reason and key == _NETWORK + one.name for one in status.second_network)
    kind, _, number = key.rpartition(" ")
    if kind in _OF_ONE_SERVER:
        return any(str(s.id) == number and s.needed and not s.online for s in status.chunkservers)
    if kind in ("mds", "etcd"):
        return number in outages.services_of(outages.find(status))
    if key == f"copysets {_DEGRADED}":
        return bool(status.copysets.degraded)
    is_unknown = status.file_systems_unchecked or status.file_systems_wait
    return key.startswith(_FILE_SYSTEM) and is_unknown


def of_volumes(status: Status) -> Iterator[Problem]:
    """Yields the faults of single volumes, which do not keep the cluster from being ready."""
    exposed = []
    for one in status.volume_conditions:
        for p in one.condition.problems:
            if p.code == NO_STANDBY:
                exposed.append(p)
            elif p.serious:
                yield Problem(p.what, p.hint, key=f"{_VOLUME}{p.code} {one.volume}")
    if exposed:  # one gateway usually affects all exports
        more = f" (and {len(exposed) - 1} more without a standby)" * (len(exposed) > 1)
        yield Problem(exposed[0].what + more, exposed[0].hint, key=_VOLUME + NO_STANDBY)
    if status.volumes_unchecked:
        yield Problem("the MDS has not checked all volumes since its start", "repeat the command")


def of_file_systems(status: Status) -> Iterator[Problem]:
    """Yields the faults of served file systems, which do not keep the cluster from being ready."""
    leaders = sorted(status.file_services, key=lambda one: one.needed)  # the latest ones last
    spaces = {one.name: one.etcd for one in leaders if one.etcd}
    for name, space in spaces.items():
        whose = filesystems.of_service(name, [one.name for one in status.file_services])
        for found in filesystems.etcd_faults(space, whose):
            yield Problem(*found, key=_FILE_SYSTEM + whose)
    for system in status.file_systems:
        for found in filesystems.faults(system):
            yield Problem(*found, key=_FILE_SYSTEM + system.name)
    if status.file_systems_unchecked:
        yield Problem("the health of the file systems is not known yet", "repeat the command")


def of_network(status: Status) -> Iterator[Problem]:
    """Yields the faults of the second network, which do not keep the cluster from being ready."""
    down = {one.machine for one in outages.find(status) if one.is_dead}
    down |= {one.witness for one in status.etcd if one.witness and one.problem}
    for link in status.second_network:
        is_explained = link.code == second_network.NO_REPORT and not down.isdisjoint(link.machines)
        if link.overdue and not is_explained:
            what = f"the second network between {link.name} is not in use: {link.reason}"
            yield Problem(what, link.hint, key=_NETWORK + link.name)


def of_cluster(status: Status) -> list[Problem]:
    """Returns the faults of the servers, pools and metadata. A machine that is down is one fault,
    which includes its services and the replicas that are missing with it."""
    needed = [server for server in status.chunkservers if server.needed]
    down = outages.find(status)
    found = [*_metadata(status, outages.services_of(down)), *of_pools(status), *silent(status)]
    if planned.is_site_stopped(status):
        found.append(Problem("the cluster is stopped"))
    found += of_connections(status)
    for server in needed:
        found += of_disk(server)
    found += of_repair(status)
    found += _copysets(status, down)
    found += of_file_services(status)
    for text in of_placement(status):
        found.append(Problem(text, "see: copygate cluster operators", key="placement"))
    if not any(pool.zones_missing for pool in status.pools):  # an older MDS reports no pools
        if status.zones_missing:
            what = f"chunkservers in {status.zones_missing} more zones are needed"
            found.append(Problem(what, key="zones"))
        elif not needed and not status.links_only:
            found.append(Problem("the cluster has no chunkserver", "start a chunkserver"))
    return found


def of_pools(status: Status) -> Iterator[Problem]:
    """Yields the faults of the pools' layouts."""
    down = outages.find(status)
    for pool in status.pools:
        yield from _of_pool(pool, down)


def of_placement(status: Status) -> Sequence[str]:
    """Omits the replicas that have no destination only because a machine is down."""
    down, found = outages.find(status), status.placement_faults
    for pool in (pool for pool in status.pools if outages.explain_zones(down, pool)):
        words = f"pool {pool.name} has no online chunkserver", "replicas have no destination"
        found = tuple(text for text in found if not any(one in text for one in words))
    return found


def _of_pool(pool: Pool, down: Sequence[Outage]) -> Iterator[Problem]:
    if pool.zones_missing and not outages.explain_zones(down, pool):
        effect = "" if pool.copysets else " and cannot be written"
        yield Problem(
            f"pool {pool.name} is short of zones{effect}: it needs {pool.replicas} and has usable "
            f"chunkservers in {pool.zones}",
            f"start a chunkserver with --pool {pool.name} in {pool.zones_missing} more "
            f"zone{'' if pool.zones_missing == 1 else 's'}, such as other machines",
            key=f"zones of {pool.name}",
        )
    elif pool.unwritable:
        yield Problem(
            f"pool {pool.name} has no copysets and cannot be written",
            f"start the chunkservers of pool {pool.name}",
        )
    given_up = {one.server for one in outages.disks_of(down) if one.given_up}
    for what, hint, key in pairs.faults(pool, given_up):
        yield Problem(what, hint, key=key)
    if pool.missing_replicas:
        yield Problem(
            f"pool {pool.name} lacks {pool.missing_replicas} of its "
            f"{pool.copysets * pool.replicas} replicas",
            "check the progress of the copies: copygate cluster operators",
            key=f"replicas of {pool.name}",
        )


def silent(status: Status) -> Iterator[Problem]:
    """Yields the machines that are down, and the other chunkservers that do not report."""
    down = outages.find(status)
    for outage in down:
        yield Problem(outage.what, outages.remedy(status, outage), key=f"machine {outage.machine}")
    machines = {outage.machine for outage in down}
    for server in status.chunkservers:
        if server.needed and not server.online and server.server not in machines:
            yield Problem(
                f"chunkserver {server.id} ({server.address or 'unknown'}, {server.place}) "
                f"is {server.state}",
                "the replicas are re-created on other chunkservers"
                if server.state == "offline"
                else "start the chunkserver; if it runs, its log says what it waits for",
                key=f"silent {server.id}",
            )


def of_connections(status: Status) -> Iterator[Problem]:
    """Yields the servers that run but cannot be reached."""
    if status.mds_unreachable:
        yield Problem(
            f"this client cannot reach the data path of the MDS at {status.mds_unreachable}",
            "check --mds and the firewall: volumes need that port as well as the gRPC port",
            key="data path",
        )
    for server in (server for server in status.chunkservers if server.needed):
        name = f"chunkserver {server.id} at {server.address}"
        if server.self_check:
            what = f"{name} accepts no new connections: {server.self_check}"
            yield Problem(
                what, _connection_hint(server, server.self_check), key=f"self-check {server.id}"
            )
        elif server.unreachable:
            what = f"this client cannot reach {name}: {server.unreachable}"
            yield Problem(
                what, _connection_hint(server, server.unreachable), key=f"route {server.id}"
            )


def _connection_hint(server: Chunkserver, reason: str) -> str:
    name = f"chunkserver {server.id}"
    if server.address.startswith("unix:"):
        return (
            f"check that {name} runs; only its user and --group on its machine can use its Unix "
            "socket, and other clients need --listen HOST:PORT"
        )
    if "certificate" in reason:
        return (
            f"check the clocks and the log of {name}; to replace an expired certificate, run "
            "`copygate join` with a token from `copygate user rotate NAME`"
        )
    if "identity" in reason:
        return f"give both this client and {name} an enabled identity of this cluster"
    secured = " with an identity" if "TLS" in reason else ""
    return f"check that {name} runs{secured}, and check its --advertise, firewall and route"


def cuts_off(servers: Iterable[Chunkserver]) -> bool:
    """Whether this client cannot reach a leader, which blocks its IO."""
    return any(server.unreachable and server.leaders for server in servers)


def _metadata(status: Status, of_dead_machines: set[str]) -> Iterator[Problem]:
    if status.not_fit:
        yield Problem(status.not_fit, key="not fit")
    if status.metadata_full:
        yield Problem(status.metadata_full, key="metadata full")
    for record in status.damaged_records:
        yield Problem(f"the metadata record of {record} is damaged", "run: copygate mds recover")
    for server in status.metadata_servers:
        if server.problem and server.address not in of_dead_machines:
            yield Problem(
                f"the metadata server at {server.address} is unreachable: {server.problem}",
                key=f"mds {server.address}",
            )
    for member in status.etcd:
        if member.problem and member.witness and not member.refuses_writes:
            yield Problem(*pairs.witness_fault(status, member), key=f"etcd {member.address}")
        elif member.problem and member.address not in of_dead_machines:
            yield Problem(
                f"the etcd member at {member.address}: {member.problem}",
                key=f"etcd {member.address}",
            )


def of_disk(server: Chunkserver) -> Iterator[Problem]:
    """Yields the faults of a chunkserver's disk."""
    name = f"chunkserver {server.id}"
    if server.disk_error:
        yield Problem(
            f"the disk of {name} ({server.place}) failed: {server.disk_error}",
            "replace the disk; its replicas are re-created on other chunkservers",
            key=f"disk {server.id}",
        )
    if slow := of_slow_disk(server):
        yield slow
    if server.refused and not server.online:
        yield Problem(
            f"the MDS refused to admit {name}: {server.refused}", key=f"refused {server.id}"
        )
    if server.scrub and server.scrub.bad_blocks:
        yield Problem(
            f"{name} has {server.scrub.bad_blocks} bad blocks",
            "see: copygate status",
            key=f"bad blocks {server.id}",
        )
    if server.scrub and server.scrub.differing_chunks:
        more = " or more" if server.scrub.differing_more else ""
        volumes = sorted({chunk.volume for chunk in server.scrub.differing if chunk.volume})
        where = f", in {', '.join(volumes[:3])}{', ...' * (len(volumes) > 3)}" if volumes else ""
        yield Problem(
            f"{name} differs from other replicas in {server.scrub.differing_chunks}{more} "
            f"chunks{where}",
            "see: copygate status",
            key=f"differs {server.id}",
        )
    space = server.space
    if space and server.is_full:
        left = "" if space.shortage else f": {format_size(space.room)} left"
        if not space.shortage and space.free_inodes is not None:
            left += f", {space.free_inodes} inodes"
        yield Problem(
            f"the disk of {name} is {space.state}{left}",
            "add chunkservers, trim volumes, or delete volumes with --permanent",
            key=f"space {server.id}",
        )


def of_slow_disk(server: Chunkserver) -> Problem | None:
    """A chunkserver whose disk hangs falls silent, so its last report still counts."""
    if not server.slow or server.disk_error:
        return None
    name = f"chunkserver {server.id}"
    return Problem(
        f"the disk of {name} ({server.place}) is slow or hangs: writes take over a second",
        f"check the disk of {name} and the kernel's log on {server.server}, and replace the disk "
        "if it stays slow",
        key=f"slow {server.id}",
    )


def of_repair(status: Status) -> Iterator[Problem]:
    """Yields the chunkservers whose replicas will not catch up by waiting."""
    if status.repair is None:
        return
    servers = {server.id: server for server in status.chunkservers}
    for stall in status.repair.stalls:
        server, name = servers.get(stall.chunkserver), f"chunkserver {stall.chunkserver}"
        if server is None:
            continue
        some = f"{stall.replicas} replicas" if stall.replicas > 1 else "a replica"
        what = (
            f"{name} has {some} behind and not advancing, such as that of copyset "
            f"{stall.copyset} for {format_period(stall.seconds)}"
        )
        hint: str | None = (
            f"check the disk and the log of {name} ({server.data}); if the disk responds, restart "
            f"{name}, and if that does not help, its leader, chunkserver {stall.leader}"
        )
        if server.space and server.space.shortage:
            what, hint = f"{what}: its disk is full", None
        elif stall.unheard:
            what += f": its leader, chunkserver {stall.leader}, gets no answer"
            hint = (
                f"check the firewall and the route between chunkserver {stall.leader} and {name} "
                f"at {server.address}, and the logs of both"
            )
        yield Problem(what, hint, key=f"stalled {server.id}")
    for number in status.repair.outpaced:
        yield Problem(
            f"chunkserver {number} is not catching up: it copies no faster than the clients write, "
            "or its copy keeps starting again",
            f"chunkserver {number} is not catching up: check its log, link, disk and --copy-rate, "
            "or limit the clients' writes",
            key=f"outpaced {number}",
        )


def of_file_services(status: Status) -> Iterator[Problem]:
    """Yields a fault for each service whose file systems are not served."""
    for name in status.unserved_file_services:
        members = (one for one in status.file_services if one.name == name)
        first = min(members, key=lambda one: (not one.problem, not one.needed))
        title = f"{filesystems.service_title(name)} at {first.address}"
        option = f" --service {name}" * (name != FS_DEFAULT)
        if first.problem:
            problem, _, hint = first.problem.partition("; ")
            what, hint = f"has stopped: {problem}", hint or "check its log"
        elif first.state == "standby":
            what, hint = "runs but does not lead", "check its log, and its etcd"
        else:
            what, hint = "is offline", f"start `copygate fs serve{option}`, or check its log"
            hint += "; if its data directory is lost, restore it: copygate manual recovery"
        yield Problem(f"{title} {what}", hint, key=f"file service{option}")


def _copysets(status: Status, down: Sequence[Outage]) -> Iterator[Problem]:
    counted = status.copysets
    is_explained = counted.degraded <= sum(one.copysets for one in outages.disks_of(down))
    for number, what in (
        (counted.leaderless, "serve no IO"),
        (0 if is_explained else counted.degraded, _DEGRADED),
        (counted.full, "refuse new data"),
    ):
        if number:
            yield Problem(
                f"{number} of {counted.count} copysets {what}",
                "see: copygate copyset list --unhealthy",
                key=f"copysets {what}",
            )
