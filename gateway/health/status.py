# SPDX-License-Identifier: BSD-3-Clause
"""The types that describe a cluster's status. Sizes are in bytes and times in ISO 8601."""

from dataclasses import dataclass, field

from gateway.base.results import NOT_IN_JSON, OMIT_IF_NONE
from gateway.health.condition import VolumeCondition
from gateway.health.filesystems import EtcdSpace, FileSystemHealth
from gateway.health.repair import Repair
from gateway.health.scrub import Scrub
from gateway.health.second_network import NetworkLink
from gateway.health.single_paths import SinglePathExport
from gateway.units import format_period

REFUSES_WRITES = "refuses writes"
"""The beginning of EtcdMember.problem if the member answers but accepts no change."""


@dataclass(frozen=True, slots=True)
class Space:
    """The space that a chunkserver's disk has for new data."""

    shortage: str | None
    """Why new data is refused: "space" or "inodes"."""
    nearly_full: bool
    room: int
    free_inodes: int | None
    state: str
    """The shortage in words. Empty if there is none."""
    critical: bool = False
    """So little is left that new data is about to be refused."""


@dataclass(frozen=True, slots=True)
class Transport:
    """The connections of a process that has RDMA on."""

    rdma: int
    """Connections on RDMA. For a chunkserver, these include the incoming ones."""
    tcp: int
    """Connections to chunkservers that use TCP instead."""
    reason: str | None
    """The most common reason for TCP, as a code such as "no_device"."""
    detail: str | None
    """The same in words."""


@dataclass(frozen=True, slots=True)
class Device:
    """A physical disk, as its machine last reported it."""

    name: str
    model: str | None
    serial: str | None
    health: str
    """The SMART verdict: good, worn, failing or unknown."""
    reason: str | None
    """Why it is worn or failing."""
    wear_percent: int | None
    """The used part of an SSD's rated endurance."""

    @property
    def label(self) -> str:
        """What identifies the disk in its bay."""
        return (self.model or self.name) + f", serial number {self.serial}" * bool(self.serial)

    @property
    def verdict(self) -> str:
        return f"{self.health}: {self.reason}" if self.reason else self.health


@dataclass(frozen=True, slots=True)
class Chunkserver:
    """A chunkserver as of its last heartbeat."""

    id: int
    address: str
    data: str
    """The data directory."""
    online: bool
    state: str
    """One of online, unstable, offline and retired."""
    capacity: int
    used: int
    copysets: int
    leaders: int
    pool: str | None
    zone: str
    server: str
    """The machine."""
    retiring: bool
    lagging: int
    """Replicas that are far behind their leader, or behind and not advancing."""
    disk_error: str | None
    refused: str | None
    """Why the MDS recently refused to admit this chunkserver."""
    scrub: Scrub | None
    space: Space | None
    last_heartbeat_ms_ago: int | None
    unreachable: str | None = None
    """Why this client cannot connect to the chunkserver, although it is online."""
    self_check: str | None = None
    """Why the chunkserver cannot connect to its own address. It then yields leadership."""
    transport: Transport | None = field(default=None, metadata=OMIT_IF_NONE)
    """None if RDMA is off."""
    mount_point: str | None = None
    devices: tuple[Device, ...] = ()
    """Several for software RAID or LVM, and none before the machine's first report."""
    given_up: str | None = field(default=None, metadata=OMIT_IF_NONE)
    """With "machine", the cluster has continued without its machine, which must stay off. With
    "disk", it has also given up this disk's data."""
    slow: bool = False
    """Small writes keep taking more than a second. Measured only where the minimum is 1."""

    @property
    def place(self) -> str:
        """The data directory, and its disks if they are known."""
        known = (f" on {self.server}, {one.label}" for one in self.devices if one.serial)
        return self.data + "".join(known)

    @property
    def needed(self) -> bool:
        """False once the chunkserver is retired and empty, so that it can be removed."""
        return bool(self.copysets) or not self.retiring

    @property
    def is_use_known(self) -> bool:
        """False if the chunkserver has not reported since the MDS began to lead."""
        return self.online or self.last_heartbeat_ms_ago is not None

    @property
    def is_full(self) -> bool:
        """Whether it refuses new data, or is about to."""
        return bool(self.space and (self.space.shortage or self.space.critical))

    @property
    def is_failing(self) -> bool:
        """According to SMART."""
        return any(one.health == "failing" for one in self.devices)

    @property
    def is_impaired(self) -> bool:
        """Whether the cluster needs this disk, and cannot rely on it."""
        is_down = not self.online or self.disk_error or self.unreachable or self.self_check
        has_findings = self.scrub and (self.scrub.bad_blocks or self.scrub.differing_chunks)
        is_damaged = self.is_failing or self.slow or has_findings
        return self.needed and bool(is_down or is_damaged or self.is_full or self.lagging)

    @property
    def needs_attention(self) -> bool:
        """Also true if there is only a warning, or the disk is being retired."""
        is_worn = any(one.health == "worn" for one in self.devices)
        has_warning = is_worn or self.refused or (self.scrub and self.scrub.omitted_chunks)
        return self.is_impaired or (self.needed and bool(has_warning or self.condition != "online"))

    @property
    def condition(self) -> str:
        """The state and any problems in a few words, such as "online, nearly full"."""
        if self.disk_error:
            return f"retired: {self.disk_error}"
        parts = ["online" if self.online else "offline"]
        if self.state == "unstable":
            silent_ms = self.last_heartbeat_ms_ago
            silence = "a while" if silent_ms is None else format_period(silent_ms // 1000)
            parts = [f"unstable: unreachable for {silence}"]
        if self.unreachable or self.self_check:
            parts.append("unreachable")
        if self.slow:
            parts.append("slow")
        if self.retiring:
            parts.append("retiring" if self.copysets else "retired")
        if self.lagging:
            parts.append(f"{self.lagging} replicas lagging")
        if self.space and self.space.state:
            parts.append(self.space.state)
        if self.scrub and self.scrub.bad_blocks:
            more = " or more" if self.scrub.bad_blocks_more else ""
            parts.append(f"{self.scrub.bad_blocks}{more} bad blocks")
        if self.scrub and self.scrub.differing_chunks:
            parts.append(f"{self.scrub.differing_chunks} chunks differ")
        return ", ".join(parts)


@dataclass(frozen=True, slots=True)
class ClientSession:
    """A client that has a volume open. CurveBS's clients report no host, program or PID."""

    volume: str
    session: str
    client: str
    host: str | None
    program: str | None
    pid: int | None
    writes: bool
    opened: str | None
    expires_in_ms: int
    transport: Transport | None = field(default=None, metadata=OMIT_IF_NONE)
    """None if RDMA is off."""

    @property
    def process(self) -> str:
        """The client's process in a few words."""
        return f"{self.program} (pid {self.pid}) on {self.host}" if self.program else "unknown"


@dataclass(frozen=True, slots=True)
class CopysetCounts:
    """The number of copysets, in total and with each problem."""

    count: int
    leaderless: int
    """Includes those without a majority, and the blocked ones."""
    without_majority: int
    degraded: int
    changing: int
    full: int
    blocked: int = 0
    """They have a leader, but too few of their other members advance."""


@dataclass(frozen=True, slots=True)
class SoleCopy:
    """The copysets of a pool whose only current replica is on one machine."""

    machine: str
    online: bool
    """False if those replicas are offline. IO to the copysets then waits."""
    copysets: int
    since: str | None
    outdated: tuple[str, ...]
    """The machines with their other replicas."""


@dataclass(frozen=True, slots=True)
class Pool:
    """A pool. Chunkservers that are offline, failed or being retired do not count."""

    name: str
    id: int
    """The first number in the names of its copysets."""
    state: str
    """One of healthy, degraded, full, unavailable and unused (no chunkserver and no volume)."""
    replicas: int
    tolerated_failures: int
    """How many zones can fail without blocking IO, while the pool is healthy."""
    chunkservers: int
    zones: int
    copysets: int
    missing_replicas: int
    missing_bytes: int
    """Still to be copied for the missing replicas."""
    surplus_replicas: int
    raw: int
    """The size of the disks."""
    raw_used: int
    usable: int
    """The volume data that the empty disks would hold."""
    used: int
    """The volume data that is stored, counting one replica."""
    free: int
    """The volume data that still fits."""
    provisioned: int | None = field(default=None, metadata=OMIT_IF_NONE)
    """The total size of the volumes. Only Pools.list() sets this and `volumes`."""
    volumes: int | None = field(default=None, metadata=OMIT_IF_NONE)
    min_replicas: int = 0
    """How many replicas must store a write."""
    sole_copies: tuple[SoleCopy, ...] = ()
    needing_both: int = 0
    """Copysets of which neither replica can continue alone, although `min_replicas` is 1."""

    @property
    def zones_missing(self) -> int:
        """How many more zones need a chunkserver."""
        return 0 if self.state == "unused" else max(0, self.replicas - self.zones)

    @property
    def unwritable(self) -> bool:
        """Whether the pool is in use but has no copysets yet."""
        return self.state != "unused" and not self.copysets

    @property
    def condition(self) -> str:
        """The state and any change in a few words, such as "degraded, 8 replicas to add"."""
        parts = [self.state]
        if self.zones_missing:
            parts.append("short of zones")
        if self.missing_replicas:
            parts.append(f"{self.missing_replicas} replicas to add")
        if self.surplus_replicas:
            parts.append(f"{self.surplus_replicas} replicas to remove")
        return ", ".join(parts)


@dataclass(frozen=True, slots=True)
class Daemon:
    """A running process. Earlier releases report no version."""

    kind: str
    """One of mds, chunkserver, iscsi, fs and client, such as an NBD server with an open volume."""
    name: str
    host: str | None
    version: str | None
    installed: str | None
    """The version that it would run after a restart, if that is known."""
    needs_restart: bool


@dataclass(frozen=True, slots=True)
class MetadataServer:
    """A metadata server at one of the addresses that the caller gave."""

    address: str
    state: str
    """One of leads, follows and away."""
    problem: str | None


@dataclass(frozen=True, slots=True)
class EtcdMember:
    """A member of the etcd cluster that stores the metadata."""

    address: str
    problem: str | None
    witness: str | None = field(default=None, metadata=OMIT_IF_NONE)
    """The name of its machine, if that is the witness of two data machines."""

    @property
    def refuses_writes(self) -> bool:
        """Whether the member answers but accepts no change."""
        return (self.problem or "").startswith(REFUSES_WRITES)


@dataclass(frozen=True, slots=True)
class FileService:
    """A metadata service of file systems."""

    address: str
    host: str | None
    data: str | None
    """The data directory."""
    state: str
    """One of leads, standby, offline and unknown (it has not reported to this MDS)."""
    problem: str | None
    """The error with which it has stopped."""
    open: bool
    """It serves TCP without an identity."""
    needed: bool
    """It has led last, and its service has file systems."""
    file_systems: int | None
    """Only the leader reports this and `mounts`."""
    mounts: int | None
    name: str = "default"
    """A leader and its standbys have the same one."""
    etcd: EtcdSpace | None = None
    """Only from a leader."""


@dataclass(frozen=True, slots=True)
class WaitingRestore:
    """A volume that lacks data because its restore was interrupted."""

    volume: str
    backup: str
    """The ID of the backup."""


@dataclass(frozen=True, slots=True)
class PlannedStop:
    """A machine, or the whole cluster, that is stopped on purpose."""

    machine: str | None
    """None for the whole cluster."""
    kind: str
    """One of shutdown, maintenance and "cluster stop"."""
    until: str
    """When its consequences become faults that raise alerts."""
    returned: bool
    """The stop has ended, but replicas may still be catching up."""
    overdue: bool = False
    """The time is over, and the cluster is still stopped."""
    hosts: tuple[str, ...] = field(default=(), metadata=NOT_IN_JSON)
    """The addresses of the machine's MDS and etcd."""


@dataclass(frozen=True, slots=True)
class Status:
    """The health, capacity and servers of a cluster."""

    healthy: bool
    metadata_full: str | None
    """Why the metadata store accepts no new records."""
    warnings: tuple[str, ...]
    not_fit: str | None
    """Why the MDS serves no requests."""
    cluster: str | None
    """The UUID."""
    mds_grpc: str
    metadata_servers: tuple[MetadataServer, ...]
    etcd: tuple[EtcdMember, ...]
    version: str
    volumes: int
    allocated: int
    replicas: int
    """Of the pool "default"."""
    zones_missing: int
    copysets: CopysetCounts
    damaged_records: tuple[str, ...]
    chunkservers: tuple[Chunkserver, ...]
    sessions: tuple[ClientSession, ...]
    state: str = "healthy"
    """One of healthy, degraded, full and unavailable."""
    since: str | None = None
    """When the cluster became degraded or unavailable."""
    next: tuple[str, ...] = ()
    """What the operator should do, the most urgent step first."""
    waiting_restores: tuple[WaitingRestore, ...] = ()
    pools: tuple[Pool, ...] = ()
    placement_faults: tuple[str, ...] = ()
    """Broken placement rules, stalled moves and failed schedulers."""
    faults: tuple[str, ...] = ()
    """Every reason why the cluster is not healthy."""
    daemons: tuple[Daemon, ...] = ()
    security: str | None = None
    """One of local (Unix sockets only), open, mixed (TLS and plain) and secured."""
    file_services: tuple[FileService, ...] = ()
    mds_unreachable: str | None = None
    """Why this client cannot connect to the data path of the MDS."""
    links_only: bool = False
    """The cluster serves only linked volumes, so it needs no chunkserver and has no pool."""
    ready: bool = False
    """Like `healthy`, but ignores the faults of single volumes, file systems and the second
    network. Probes and upgrades wait for it."""
    volume_conditions: tuple[VolumeCondition, ...] = ()
    """The volumes that have a problem. Of those with only a late or failed job, it has ten."""
    volume_problems: dict[str, int] = field(default_factory=dict, hash=False)
    """The number of volumes with each problem, by its code."""
    volumes_unchecked: bool = False
    """The MDS has just started, and has not yet found all volumes with problems."""
    file_systems: tuple[FileSystemHealth, ...] = ()
    """The file systems that have a problem or a write queue."""
    file_systems_unchecked: bool = False
    """The MDS or the file metadata service has just begun to lead, and does not know them yet."""
    file_systems_etcd: EtcdSpace | None = None
    """The fullest one, if the services have several."""
    repair: Repair | None = None
    """None unless replicas catch up or are rebuilt."""
    single_path_exports: tuple[SinglePathExport, ...] = ()
    """The iSCSI exports that would stop with one machine, in a cluster of several."""
    second_network: tuple[NetworkLink, ...] = ()
    """For each two servers that have second addresses."""
    planned: tuple[PlannedStop, ...] = ()
    expected_faults: tuple[str, ...] = ()
    """Those of `faults` that follow from planned work. They raise no alert."""

    @property
    def is_as_planned(self) -> bool:
        """Whether there is planned work, and it accounts for every fault."""
        return bool(self.planned) and self.faults == self.expected_faults

    @property
    def unserved_file_services(self) -> tuple[str, ...]:
        """The names of the services that have file systems, and no leader."""
        served = {one.name for one in self.file_services if one.state in {"leads", "unknown"}}
        return tuple(sorted({one.name for one in self.file_services if one.needed} - served))

    @property
    def file_systems_wait(self) -> bool:
        """Whether the cluster has file systems that no service serves."""
        return bool(self.unserved_file_services)
