# SPDX-License-Identifier: BSD-3-Clause
"""What the model knows about volumes, targets and gateways."""

from dataclasses import dataclass, field

PREFIX = "iqn.2026-11.io.copygate"
INITIATORS = tuple(f"iqn.2026-11.test:{name}" for name in "xyz")
LOOPBACK, WILDCARD = "127.0.0.1", "0.0.0.0"  # noqa: S104 - in a private network namespace
OCCUPIED = f"{LOOPBACK}:3299"
"""Another program listens here on every machine."""
FLOATING_ADDRESS, FLOATING_PORTAL = "{floating}/24", "{floating}:3260"
UP_VOLUME = "boot"
FIRST_SIZE = 8 << 20


class RefusedError(Exception):
    """The command must fail and change nothing."""


class UndefinedError(Exception):
    """The step is impossible in this state, or the manual does not define its result."""


def host_of(portal):
    return portal.rpartition(":")[0]


def port_of(portal):
    return int(portal.rpartition(":")[2])


def is_remote(portal):
    return host_of(portal) != LOOPBACK


@dataclass
class Volume:
    """A volume or a snapshot. `uid` survives a rename and is never used again."""

    uid: int
    name: str
    pool: str
    size: int = FIRST_SIZE
    block_size: int = 512
    source: int | None = None  # of a snapshot or a clone
    nbd: bool = False  # a live NBD client is the writer
    last_export: Target | None = None
    epoch: int = 0  # advances whenever another gateway may become active
    taken_by: tuple[str, int] | None = None  # the gateway's name and run, in this epoch

    @property
    def is_snapshot(self):
        return "@" in self.name

    def release(self, to=None):
        self.epoch += 1
        self.taken_by = to and (to.name, to.run)


@dataclass
class Lun:
    uid: int
    read_only: bool = False
    timeout: str | None = None
    shared: bool = False

    @property
    def is_exclusive(self):
        return not (self.shared or self.read_only)


@dataclass
class Path:
    """A gateway's part of a target."""

    group: int
    portals: list[str]


@dataclass
class Target:
    """An account is a user name and the word that names the file of its secret."""

    iqn: str
    luns: dict[int, Lun] = field(default_factory=dict)
    paths: dict[str, Path] = field(default_factory=dict)
    acl: frozenset[str] = frozenset()
    accounts: dict[str, str] = field(default_factory=dict)
    mutual: tuple[str, str] | None = None
    discovery_chap: bool = False
    anyone: bool = False
    floating: bool = False

    @property
    def chap(self):
        """The account of the hosts: the newest, which tgtd would be the first to lose."""
        return next(reversed(self.accounts.items()), None)

    def number_of(self, volume):
        return next((number for number, lun in self.luns.items() if lun.uid == volume.uid), None)

    def lun_of(self, volume):
        return self.luns[self.number_of(volume)]

    def admits(self, initiator):
        return not self.acl or initiator in self.acl

    @property
    def initiators(self):
        """Those that may log in. The first one is the host that uses the LUNs."""
        return [*filter(self.admits, INITIATORS)]

    @property
    def portals(self):
        return [portal for path in self.paths.values() for portal in path.portals]


@dataclass
class Gateway:
    name: str
    machine: str
    running: bool = True
    run: int = 0  # advances when its tgtd processes end


@dataclass
class State:
    volumes: dict[int, Volume] = field(default_factory=dict)
    targets: dict[str, Target] = field(default_factory=dict)
    gateways: dict[str, Gateway] = field(default_factory=dict)
    installed: dict[str, str] = field(default_factory=dict)  # each machine's gateway
    lun_owners: dict[str, dict[int, int]] = field(default_factory=dict)  # by target name and LUN
    movers: set[str] = field(default_factory=set)  # the machines that run `iscsi portal`
    down: set[str] = field(default_factory=set)  # pools
    draining: set[tuple[str, str]] = field(default_factory=set)  # target names and pools
    created: int = 0

    def find(self, name):
        return next((volume for volume in self.volumes.values() if volume.name == name), None)

    def volume(self, name):
        if volume := self.find(name):
            return volume
        raise RefusedError("there is no such volume")

    def add_volume(self, name, pool, **fields):
        if self.find(name) or pool in self.down:
            raise UndefinedError
        self.created += 1
        self.volumes[self.created] = Volume(self.created, name, pool, **fields)

    def family(self, volume):
        """The volume and its snapshots."""
        return [one for one in self.volumes.values() if one.name.split("@")[0] == volume.name]

    def target_of(self, volume):
        return next((t for t in self.targets.values() if t.number_of(volume) is not None), None)

    def local_gateway(self, machine):
        """The gateway that runs on a machine, or None."""
        gateway = self.gateways.get(self.installed.get(machine))
        return gateway if gateway and gateway.running else None

    def serving(self, target):
        """The target's running gateways."""
        return [self.gateways[name] for name in target.paths if self.gateways[name].running]

    def floating_target(self):
        return next((target for target in self.targets.values() if target.floating), None)

    def possible_holders(self):
        """The gateways that may have the floating address, by machine."""
        gateways = self.serving(target) if (target := self.floating_target()) else ()
        return {one.machine: one for one in gateways if one.machine in self.movers}

    def is_down(self, uid):
        return self.volumes[uid].pool in self.down

    def is_degraded(self, target):
        return any(self.is_down(lun.uid) for lun in target.luns.values())

    def is_draining(self, target):
        """Whether it has had a LUN of a pool that is still down. Removing it ends no write."""
        return any(iqn == target.iqn for iqn, _ in self.draining)

    def may_reject(self, target):
        """A gateway that has a peer and has lost a volume's pool may reject logins. The peer then
        takes the target's other volumes."""
        return self.is_degraded(target) and len(target.paths) > 1

    def has_host(self, volume):
        """Whether the volume is a writable LUN, to which a host may be logged in."""
        target = self.target_of(volume)
        return bool(target) and not target.lun_of(volume).read_only

    def is_served(self, volume):
        """Whether a host writes to the volume, and has a session with each of its gateways."""
        return self.has_host(volume) and not volume.nbd and self.is_whole(self.target_of(volume))

    def is_whole(self, target):
        """Whether the host has a session with each of the target's gateways."""
        is_running = len(self.serving(target)) == len(target.paths)
        return is_running and not (target.floating or self.is_degraded(target))

    def release(self, target):
        for lun in target.luns.values():
            self.volumes[lun.uid].release()

    def addresses(self, target, gateway):
        """Where a host reaches the target through the gateway, without a floating address."""
        own = (LOOPBACK, f"{{{gateway.machine}}}")
        return [
            f"{host}:{port_of(portal)}"
            for portal in target.paths[gateway.name].portals
            for host in own
            if host_of(portal) in (host, WILDCARD) and portal != OCCUPIED
        ]
