# SPDX-License-Identifier: BSD-3-Clause
"""The values that setup stores, observes and plans with."""

import ipaddress
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import IntEnum, StrEnum
from pathlib import Path
from typing import Any

from gateway.api.copysets import Copyset
from gateway.errors import BusyError, InvalidArgumentError
from gateway.health.status import Status
from gateway.network.files import End
from gateway.network.obstacles import Obstacle
from gateway.rpc.endpoint import written

SERVERS = 3
"""The first machines run etcd, an MDS and a file metadata service. A witness runs only etcd."""
MDS_PORT, ETCD_PORT, PEER_PORT, DISK_PORT, FS_PORT, WEB_PORT = 6700, 6702, 6703, 6710, 6730, 6780
SERVER_PORTS = (MDS_PORT, MDS_PORT + 1, ETCD_PORT, PEER_PORT, FS_PORT)
DATA = Path("/var/lib/copygate")
Tables = Mapping[str, Mapping[str, Any]]


def checked_name(name: str) -> str:
    """A machine's name goes into the names of users, and into files that systemd parses."""
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]{0,47}", name):
        raise InvalidArgumentError(
            f"{name!r} cannot be the name of a machine",
            hint="set a host name of up to 48 letters, digits and ._-",
        )
    return name


def checked_path(path: str) -> str:
    """A path that needs no quoting in a unit."""
    if not re.fullmatch(r"/[\w./+,=@-]*", path, re.ASCII):
        raise InvalidArgumentError(
            f"setup cannot use the path {path!r}",
            hint="use an absolute path of letters, digits and ._-+,=@",
        )
    return path


@dataclass(frozen=True, slots=True)
class Disk:
    """A chunkserver of this machine."""

    number: int
    """From 1."""
    data: str

    @property
    def unit(self) -> str:
        return f"copygate-chunkserver@disk{self.number}.service"

    @property
    def port(self) -> int:
        return DISK_PORT + self.number - 1


class Pending(StrEnum):
    """An operation that has begun. The values are stored."""

    NONE = ""
    RESET = "--reset"
    SET_ADDRESS = "--address"
    LAST_SERVER = "--only-server"
    LAST_SERVER_WITH_DISKS = "--only-server --keep-disks"
    SECRETS = "--replace-secrets"
    SECRETS_JOIN = "--replace-secrets --join"


class Stage(IntEnum):
    """How far a pending operation has come, where no other fact shows it. The values are stored."""

    BEGUN = 0
    SWITCHED = 1
    """The machine has its new address or identities, or is the only member of etcd."""


_COMMANDS = {
    Pending.RESET: "copygate machine reset",
    Pending.SET_ADDRESS: "copygate machine set-address {}",
    Pending.LAST_SERVER: "copygate recover last-server",
    Pending.LAST_SERVER_WITH_DISKS: "copygate recover last-server --keep-disks",
    Pending.SECRETS: "copygate cluster replace-secrets",
    Pending.SECRETS_JOIN: "copygate cluster replace-secrets --join",
}


@dataclass(frozen=True, slots=True)
class Machine:
    """What this machine was asked to become. It is stored before the first change."""

    name: str
    address: str
    uid: str
    """Tells a machine from its replacement, which can have the same name and address."""
    disks: tuple[Disk, ...] = ()
    is_founder: bool = False
    adopts: bool = False
    replaces: str | None = None
    replaced_disks: tuple[int, ...] = ()
    """The IDs of the chunkservers of `replaces`, except those whose disks this machine has."""
    rebuilds: str = ""
    """The UUID of the cluster whose disks it has brought to a rebuild."""
    backups: tuple[str, ...] = ()
    is_done: bool = False
    pending: Pending = Pending.NONE
    """Until it ends, the machine follows no record."""
    stage: Stage = Stage.BEGUN
    moves_to: str = ""
    """The address of Pending.SET_ADDRESS."""
    given_up_by: tuple[str, ...] = ()
    """The servers that have continued without this one, which has therefore stopped."""
    is_witness: bool = False
    second_address: str = ""

    def at(self, pending: Pending, stage: Stage = Stage.BEGUN, moves_to: str = "") -> Machine:
        return replace(self, pending=pending, stage=stage, moves_to=moves_to)

    @property
    def way_back(self) -> str:
        """For a server that was given up."""
        others = " and ".join(self.given_up_by)
        return (
            f"{others} continued without this server, which has stopped and kept its data; to join "
            "that side, begin with `copygate machine reset`; if it was a mistake, turn "
            f"{others} off, and run `copygate recover old-servers` on each server that was given up"
        )

    def check_nothing_pending(self) -> None:
        if self.given_up_by:
            raise BusyError("the cluster has given this server up", hint=self.way_back)
        if self.pending:
            command = _COMMANDS[self.pending].format(self.moves_to)
            raise BusyError("an earlier command is unfinished", hint=f"run: {command}")


@dataclass(frozen=True, slots=True)
class Applied:
    """What setup has done once. It does not undo the user's later changes to these."""

    units: tuple[str, ...] = ()
    settings: Tables = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Server:
    """One of the first machines. Root acts on these values, which the units' user could forge."""

    name: str
    address: str
    uid: str
    free_bytes: int = 0
    """On its disks, when it joined."""
    is_ready: bool = False
    keeps_disks: bool = False
    """It was given up, but its disks were not."""
    is_witness: bool = False
    second_address: str = ""

    def __post_init__(self) -> None:
        checked_name(self.name)
        checked_name(self.uid)
        ipaddress.ip_address(self.address.replace("%", " "))
        if self.second_address:
            End(self.address, self.second_address)

    @property
    def mds(self) -> str:
        return written(self.address, MDS_PORT)

    @property
    def member(self) -> str:
        """Its name in etcd."""
        return f"{self.name}-{self.uid}"

    @property
    def etcd_url(self) -> str:
        return f"https://{written(self.address, ETCD_PORT)}"

    @property
    def peer_url(self) -> str:
        return f"https://{written(self.address, PEER_PORT)}"


@dataclass(frozen=True, slots=True)
class Secrets:
    """The part of the cluster's record that only the role mds can read."""

    etcd_certificate: str = ""
    etcd_key: str = field(default="", repr=False)
    """etcd's own authority."""
    settings: Tables = field(default_factory=dict)
    """The tables [backup] and [report], without the keys that name files."""
    files: Mapping[str, str] = field(default_factory=dict, repr=False)
    """By the names in layout.SHARED."""


@dataclass(frozen=True, slots=True)
class Cluster:
    """The record in the MDS. Each machine keeps a copy."""

    revision: int = 0
    servers: tuple[Server, ...] = ()
    former: tuple[Server, ...] = ()
    """Replaced or removed. Their etcd members are removed if they still exist."""
    leaving: tuple[str, ...] = ()
    """The machines that are being removed. They stop their services."""
    giving_up: tuple[str, ...] = ()
    """The `uid` of each server that an unfinished `recover last-server` gives up."""
    has_own_etcd: bool = True
    has_three: bool = False
    """The second machine starts its disks. Earlier, it would only add a way to lose data."""
    is_replicated: bool = False
    secrets: Secrets = field(default_factory=Secrets)
    serves_web: bool = False
    """The servers offer the web page at their addresses. Not in an adopted or earlier cluster."""
    rebuilding: str = ""
    """The UUID of the cluster whose metadata has yet to be recovered from the disks."""
    is_pair: bool = False
    """The default pool has two replicas because of a witness. A third data server raises them."""

    @property
    def metadata_servers(self) -> tuple[Server, ...]:
        return tuple(one for one in self.servers if not one.is_witness)

    @property
    def witness(self) -> Server | None:
        return next((one for one in self.servers if one.is_witness), None)

    def server(self, machine: Machine) -> Server | None:
        return next((one for one in self.servers if one.uid == machine.uid), None)

    def named(self, name: str | None) -> Server | None:
        return next((one for one in self.servers if one.name == name), None)

    def has_given_up_disks(self, name: str) -> bool:
        last = next((one for one in reversed(self.former) if one.name == name), None)
        return last is not None and not last.keeps_disks

    @property
    def awaited(self) -> list[str]:
        """The former servers whose disks the cluster still counts on."""
        names = {one.name for one in self.former if len(self.servers) < SERVERS}
        return sorted(n for n in names if not (self.named(n) or self.has_given_up_disks(n)))

    def has_vote(self, server: Server) -> bool:
        """In etcd. The second server gets it when the third joins, also after a recovery."""
        return server == self.servers[0] or (self.has_three and len(self.servers) == SERVERS)

    def without(self, name: str | None) -> Cluster:
        """Moves the server of this name, if there is one, to `former`."""
        gone = tuple(one for one in self.servers if one.name == name)
        staying = tuple(one for one in self.servers if one not in gone)
        return replace(self, servers=staying, former=(*self.former, *gone)[-SERVERS:])


@dataclass(frozen=True, slots=True)
class Request:
    """The options of the command. The empty request resumes, or follows the cluster."""

    disks: tuple[str, ...] = ()
    address: str | None = None
    join: bool = False
    token: str | None = field(default=None, repr=False)
    replace: str | None = None
    remove: str | None = None
    adopt: bool = False
    check_mounts: bool = True
    settings: Tables = field(default_factory=dict)
    """New keys of [backup] and [report]."""
    alert_urls: tuple[str, ...] | None = field(default=None, repr=False)
    """They replace those of the file that [report] names."""
    rebuild: bool = False
    backups: tuple[str, ...] = ()
    repairs: bool = field(default=True, compare=False)
    """A lost member of etcd is replaced. That is for the user to start."""
    witness: bool = False
    second_address: str | None = None
    """Empty to remove it."""


@dataclass(frozen=True, slots=True)
class Place:
    """A directory of --disk or --backup-target."""

    is_directory: bool = True
    mount_point: str = "/"
    kind: str = "ext4"
    is_persistent: bool = True
    has_data: bool = False
    """Its subdirectory for a chunkserver is not empty."""
    free_bytes: int = 0
    cluster: str = ""
    disk: str = ""
    """The UUIDs in that subdirectory, if a chunkserver has used it."""
    gave_up: tuple[str, ...] = ()
    """The `uid` of each server without which its chunkserver has continued."""


@dataclass(frozen=True, slots=True)
class Remote:
    """What the cluster has answered."""

    cluster: Cluster
    status: Status | None = None
    """This and the rest are queried only for a change of the machines."""
    clock_ahead_s: int = 0
    copysets: tuple[Copyset, ...] = ()
    machines: frozenset[str] = frozenset()
    """The users with the role chunkserver."""
    gateways: frozenset[str] = frozenset()
    """The iSCSI gateways that exports name."""
    disks: Mapping[str, int] = field(default_factory=dict)
    """The IDs of the chunkservers, by the UUID of their disk."""
    etcd_versions: Mapping[str, tuple[int, int]] = field(default_factory=dict)
    """Of the servers that have answered a joining machine, by name."""


@dataclass(frozen=True, slots=True)
class Facts:
    """All that the planner knows."""

    fresh: Machine
    """The values for a machine that has not been set up."""
    command: str = "/opt/copygate/bin/copygate"
    machine: Machine | None = None
    applied: Applied = field(default_factory=Applied)
    cached: Cluster | None = None
    """The local copy; for a first machine, a new record with revision 0."""
    remote: Remote | None = None
    has_joined: bool = False
    identities: frozenset[str] = frozenset()
    """Which of the keys of state.IDENTITIES exist."""
    config: Tables = field(default_factory=dict)
    files: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The content of the files that setup reads or writes, by path."""
    places: Mapping[str, Place] = field(default_factory=dict)
    stores: frozenset[str] = frozenset()
    """Which of the keys of state.STORES exist."""
    active_units: frozenset[str] = frozenset()
    has_mounts: bool = False
    """Copygate's file systems are mounted."""
    busy_ports: frozenset[int] = frozenset()
    has_address: bool = True
    has_second_address: bool = True
    second_obstacle: Obstacle | None = None
    """These two are about the second address of the request."""
    missing_packages: frozenset[str] = frozenset()
    etcd_version: tuple[int, int] | None = None
    lacks_etcd_member: bool = False
    backups: Mapping[str, str] = field(default_factory=dict)
    """The cluster's UUID in each of Request.backups; empty for a file metadata service's."""
    now_s: int = 0
    etcd_certificate_is_due: bool = True
    stale_units: tuple[str, ...] = ()
    """They have started before the present certificate for etcd was written."""
