# SPDX-License-Identifier: BSD-3-Clause
"""The reasons to refuse a request before anything changes. Pure."""

from collections.abc import Container, Iterable, Iterator, Sequence

from gateway.api.copysets import Copyset
from gateway.errors import (
    BusyError,
    ConfigError,
    ExistsError,
    InvalidArgumentError,
    NoSpaceError,
    NotFoundError,
)
from gateway.health.status import Chunkserver, Pool, Status
from gateway.setup import kept_disks, layout
from gateway.setup.model import (
    DISK_PORT,
    FS_PORT,
    SERVER_PORTS,
    SERVERS,
    WEB_PORT,
    Cluster,
    Facts,
    Machine,
    Place,
    Remote,
    Request,
    Server,
    checked_name,
    checked_path,
)
from gateway.units import format_size

CLOCK_SKEW_S = 60
DISK_OVERHEAD = 2 << 30
"""For a chunkserver's log and reserve."""
HOST_FILE_SYSTEMS = ("ext4", "xfs", "btrfs")
_BY_HAND = "setup does not change a cluster that was set up by hand"
_UNDO = "undo its setup with: copygate machine reset"
_BEGIN_AGAIN = "if that machine has left, begin again with `copygate machine reset` on each machine"
_UP_CARRIED = {"data", "volume", "iscsi", "web", "timeout", "group", "allow_remote", "run_dir"}
_UP_CARRIED |= {"wal_size", "backlog", "chunk_cache", "scrub_rate"}


def if_lost(name: str) -> str:
    return f"if that machine is lost, use `copygate machine replace {name}` on its replacement"


def check_address(address: str, *, is_usable: bool) -> None:
    if not is_usable:
        raise InvalidArgumentError(
            f"{address} is not an address at which others can reach this machine"
            if address
            else "cannot choose among this machine's addresses",
            hint="give --address with one of those in `ip address`, other than a loopback or "
            "floating address",
        )


def check_request(request: Request, facts: Facts) -> None:
    """The options must fit what the machine already is."""
    if (machine := facts.machine) is not None:
        machine.check_nothing_pending()
    if machine is None:
        if request.remove:
            raise InvalidArgumentError("run this on a machine that `copygate setup` has set up")
        if facts.has_joined and not request.join:
            raise InvalidArgumentError(
                "this machine has begun to join", hint=f"repeat that command, or {_UNDO}"
            )
        if not (request.disks or request.adopt or request.witness):
            raise InvalidArgumentError(
                "this machine has not been set up", hint="name its data disk: --disk /mnt/d1"
            )
        _check_fresh(request, facts)
    elif (
        (request.join and machine.is_founder)
        or (request.adopt and not machine.adopts)
        or (request.witness and not machine.is_witness)
        or (request.rebuild and not machine.rebuilds)
        or request.replace not in (None, machine.replaces)
        or request.address not in (None, machine.address)
    ):
        raise ExistsError(
            f"this machine is already {machine.name} at {machine.address} in a cluster",
            hint="to add a disk, use `copygate disk add`; to change the address, use "
            f"`copygate machine set-address`; otherwise {_UNDO}",
        )
    elif request.remove and not machine.is_done:
        raise BusyError("this machine's own setup is unfinished", hint="run: copygate setup")


def _check_fresh(request: Request, facts: Facts) -> None:
    checked_name(facts.fresh.name)
    check_address(facts.fresh.address, is_usable=facts.has_address)
    if request.adopt:
        _check_adoption(facts)
    elif facts.stores or "copygate.service" in facts.active_units:
        is_up = "copygate.service" in facts.active_units or "chunkserver" in facts.stores
        raise ExistsError(
            "this machine already has a cluster's data in /var/lib",
            hint="to take over copygate.service, use --adopt" if is_up else _BY_HAND,
        )
    for table, key in (("client", "mds"), ("mds", "listen"), ("fs", "listen")):
        if key in facts.config.get(table, {}):
            raise ConfigError(f"{key} is set in [{table}] of {layout.CONFIG}", hint=_BY_HAND)
    if request.rebuild and "etcd" in facts.config.get("mds", {}):
        raise ConfigError("a rebuild makes a new etcd", hint="remove the etcd keys from [mds]")
    if "admin" in facts.identities or ("machine" in facts.identities and not request.join):
        raise ExistsError(
            "this machine already has an identity",
            hint="move /var/lib/copygate-identity and /root/.config/copygate/identity away",
        )
    if not facts.has_joined:  # then it is not known yet whether it becomes a server
        check_packages(facts, is_server=not request.join, is_witness=request.witness)
    ports = [] if request.adopt else [WEB_PORT] * ("listen" not in facts.config.get("web", {}))
    check_ports([*ports, *SERVER_PORTS], facts)


def check_packages(facts: Facts, *, is_server: bool, is_witness: bool = False) -> None:
    needs_etcd = is_server and "etcd" not in facts.config.get("mds", {})
    missing = facts.missing_packages - (set() if needs_etcd else {"etcd-server"})
    if missing := facts.missing_packages & {"etcd-server"} if is_witness else missing:
        raise ConfigError(f"install these packages first: {' '.join(sorted(missing))}")


def _check_adoption(facts: Facts) -> None:
    if not {"mds", "chunkserver"} <= facts.stores or "etcd" in facts.stores:
        raise NotFoundError(
            "/var/lib/copygate has no cluster of copygate.service with one chunkserver",
            hint=_BY_HAND,
        )
    if others := facts.config.get("up", {}).keys() - _UP_CARRIED:
        raise ConfigError(
            f"setup cannot carry over these keys of [up]: {', '.join(sorted(others))}",
            hint="remove them, and set what you need in the tables of the separate daemons",
        )
    clients = sorted(unit for unit in facts.active_units if "@" in unit)
    if clients or facts.has_mounts:
        raise BusyError(
            "the MDS gets a new address, which running clients would not find",
            hint=f"unmount all file systems, and stop {' '.join(clients) or 'their programs'}",
        )


def check_ports(ports: Sequence[int], facts: Facts) -> None:
    if busy := sorted(facts.busy_ports.intersection(ports)):
        raise BusyError(
            f"TCP port {busy[0]} is in use", hint=f"find the program with: ss -ltnp src :{busy[0]}"
        )


def check_disk(path: str, port: int, request: Request, facts: Facts) -> None:
    """For a disk that is new to this machine."""
    place, skip = facts.places[checked_path(path)], "or give --no-mount-check"
    if not place.is_directory:
        raise NotFoundError(
            f"{path} is not a directory",
            hint="create a file system on the disk, add it to /etc/fstab, and mount it",
        )
    kept_disks.check_disk(path, place, request, facts)
    if place.free_bytes < DISK_OVERHEAD and not place.has_data:
        raise NoSpaceError(f"{path} has less than {format_size(DISK_OVERHEAD)} free")
    if request.check_mounts:
        if place.mount_point != path or path == "/":
            raise ConfigError(f"no disk is mounted at {path}", hint=f"mount it, {skip}")
        if not place.is_persistent:
            raise ConfigError(
                f"{path} would not be mounted after a reboot", hint=f"add it to /etc/fstab, {skip}"
            )
        if place.kind not in HOST_FILE_SYSTEMS:
            raise ConfigError(f"{path} is {place.kind}", hint=f"use ext4, XFS or Btrfs, {skip}")
    if port >= FS_PORT:
        raise InvalidArgumentError(f"a machine can have at most {FS_PORT - DISK_PORT} disks")
    check_ports([port], facts)


def check_target(target: str, place: Place) -> None:
    if checked_path(target).startswith(("/tmp/", "/var/tmp/", "/home/", "/root/")):  # noqa: S108
        raise InvalidArgumentError(f"the units cannot see {target}", hint="use /mnt or /srv")
    if not place.is_directory:
        raise NotFoundError(f"{target} is not a directory", hint="mount the share first")
    if place.mount_point == "/":
        raise ConfigError(
            f"{target} is on the system disk, so the backups would be lost with this machine",
            hint="mount a share there on every server, and add it to /etc/fstab",
        )
    if not place.is_persistent:
        raise ConfigError(
            f"{place.mount_point} would not be mounted after a reboot", hint="add it to /etc/fstab"
        )


def disks_of(name: str | None, status: Status) -> list[Chunkserver]:
    return [one for one in status.chunkservers if one.server == name]


def check_joining(
    machine: Machine, facts: Facts, remote: Remote, status: Status, free_bytes: int
) -> tuple[int, ...]:
    """For any machine that joins. Returns the chunkservers whose replicas it must rebuild."""
    if remote.cluster.rebuilding and not machine.rebuilds:
        raise BusyError(
            "the cluster is being rebuilt from its data disks",
            hint="if this machine has some of them, use `copygate recover from-disks --join`; "
            "otherwise join afterwards",
        )
    if machine.rebuilds and not remote.cluster.rebuilding:
        kept_disks.check_late(machine, facts, remote)
    if abs(remote.clock_ahead_s) > CLOCK_SKEW_S:
        raise ConfigError(
            f"this machine's clock differs from the cluster's by {abs(remote.clock_ahead_s)} s",
            hint="synchronize the clocks, for example with systemd-timesyncd",
        )
    again = _BEGIN_AGAIN if remote.cluster.rebuilding else ""
    for other in remote.cluster.servers:
        if other.address == machine.address and other.name != machine.replaces:
            raise ExistsError(
                f"{machine.address} is the address of {other.name}",
                hint=again or if_lost(other.name),
            )
    is_taken = machine.name in remote.machines or remote.cluster.named(machine.name)
    if is_taken and machine.name != machine.replaces:
        raise ExistsError(
            f"the cluster already has a machine {machine.name}",
            hint=f"change the host name; {again or if_lost(machine.name)}",
        )
    old = machine.replaces
    if old is not None and (remote.cluster.has_given_up_disks(old) or not disks_of(old, status)):
        check_known(old, remote)
    kept = kept_disks.chunkservers(machine, facts, remote, status)
    if old is None:
        return ()
    server, disks = remote.cluster.named(old), disks_of(old, status)
    if any(one.online for one in disks) or (server and answers(server, status)):
        raise BusyError(
            f"{old} is running, or has stopped only seconds ago",
            hint="turn it off for good, and wait until `copygate status` shows that",
        )
    lost = tuple(one.id for one in disks if one not in kept)
    if kept and (copyset := lacking_majority(remote.copysets, lost)):
        paths = ", ".join(one.data.removesuffix("/copygate") for one in disks if one.id in lost)
        raise BusyError(
            f"{old} also had {paths}, without which copyset {copyset.copyset} has no majority",
            hint="mount and name all its disks; if one is lost, bring other machines back first",
        )
    check_no_loss(old, lost, remote)
    free_bytes += sum(one.used for one in kept)
    if lost and (used := sum(pool.used for pool, _ in short_of_zones(old, status))) > free_bytes:
        raise NoSpaceError(
            f"{old} had {format_size(used)}, but these disks take {format_size(free_bytes)}"
        )
    return lost


def short_of_zones(name: str, status: Status) -> Iterator[tuple[Pool, int]]:
    """The pools whose replicas on a machine the others cannot take, with their other zones."""
    for pool in status.pools:
        disks = [one for one in status.chunkservers if (one.pool or "default") == pool.name]
        zones = {d.zone for d in disks if d.server != name and d.online and not d.retiring}
        if any(d.server == name and d.copysets for d in disks) and len(zones) < pool.replicas:
            yield pool, len(zones)


def is_up(address: str, status: Status) -> bool:
    answering = (one.address for one in status.metadata_servers if one.state != "away")
    return any(one.rpartition(":")[0].strip("[]") == address for one in answering)


def answers(server: Server, status: Status) -> bool:
    """Its MDS does, or the etcd of a witness."""
    if server.is_witness:
        return any(one.address == server.etcd_url and not one.problem for one in status.etcd)
    return is_up(server.address, status)


def check_new_server(cluster: Cluster, status: Status, facts: Facts) -> None:
    """`cluster` has the new server last. etcd's quorum must survive the change."""
    check_packages(facts, is_server=True, is_witness=cluster.servers[-1].is_witness)
    if cluster.has_own_etcd == ("etcd" in facts.config.get("mds", {})):
        raise ConfigError(
            "this cluster runs its own etcd: remove the etcd keys from [mds]"
            if cluster.has_own_etcd
            else "this cluster uses an external etcd: set the etcd keys in [mds] first"
        )
    _check_etcd_version(cluster, facts)
    problems = {one.address: one.problem for one in status.etcd}
    for other in cluster.servers[:-1]:
        if not answers(other, status) or problems.get(other.etcd_url):
            raise BusyError(
                f"{other.name} does not answer, so a new member could cost etcd its quorum",
                hint=f"start it; {if_lost(other.name)}",
            )
    if len(cluster.servers) == SERVERS and not cluster.is_replicated:
        for other in cluster.metadata_servers[1:]:
            check_space(other, status, "two" if cluster.witness else "three")
    elif len(cluster.metadata_servers) == SERVERS and cluster.is_pair:
        check_space(cluster.servers[-1], status, "three")


def check_space(server: Server, status: Status, replicas: str) -> None:
    """For a server that is to get a replica of all data."""
    used = sum(pool.used for pool in status.pools if pool.name == "default")
    if used > server.free_bytes:
        raise NoSpaceError(
            f"{replicas} replicas need {format_size(used)} on each machine, but the disks of "
            f"{server.name} take {format_size(server.free_bytes)}",
            hint=f"use `copygate disk add` on {server.name}, or delete volumes with --permanent",
        )


def _check_etcd_version(cluster: Cluster, facts: Facts) -> None:
    """etcd works at the version of its oldest member, and rejects a member that is older still."""
    known = facts.remote.etcd_versions if facts.remote else {}
    versions = [known[one.name] for one in cluster.servers[:-1] if one.name in known]
    if versions and facts.etcd_version and facts.etcd_version < min(versions):
        own, needed = (".".join(map(str, one)) for one in (facts.etcd_version, min(versions)))
        raise ConfigError(
            f"this machine has etcd {own}, which cannot join the servers' etcd {needed}",
            hint="install the release of Debian that the other servers have",
        )


def check_known(name: str, remote: Remote) -> None:
    known = {*remote.machines, *remote.cluster.leaving, *(s.name for s in remote.cluster.servers)}
    if name not in known:
        raise NotFoundError(f"there is no machine {name}; there are: {', '.join(sorted(known))}")


def check_no_loss(name: str, ids: Sequence[int], remote: Remote) -> None:
    if copyset := lacking_majority(remote.copysets, ids):
        raise BusyError(
            f"giving up {name} could lose data: copyset {copyset.copyset} has no majority",
            hint="start the machines that are down, or see: copygate recover",
        )


def lacking_majority(
    copysets: Iterable[Copyset], ids: Container[int], without: Container[int] = ()
) -> Copyset | None:
    """A copyset that forbids giving up these chunkservers, if those in `without` stop.

    Only a majority of a copyset is certain to have all acknowledged writes, or either of two voters
    while their grant is open.
    """
    for copyset in copysets:
        voters = [member for member in copyset.members if member.role != "learner"]
        left = sum(one.online and one.chunkserver not in without for one in voters)
        is_weak = not left if copyset.grant == "open" else 2 * left <= len(voters)
        if is_weak and any(one.chunkserver in ids for one in voters):
            return copyset
    return None
