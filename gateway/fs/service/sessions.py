# SPDX-License-Identifier: BSD-3-Clause
"""The sessions of mounts. Their leases and open files are only in memory: a new leader gives each
session a whole lease, and purges nothing until all have reported their open files."""

import errno
import logging
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from gateway.fs.layout import PROTOCOL
from gateway.fs.service import locks, ownership, reservations, room, staging, systems
from gateway.fs.service.notices import Notices
from gateway.fs.service.tree import Tree, refusal
from gateway.mds.store import Space, Store, Transaction, u32, u64
from gateway.proto import fs_pb2 as pb
from gateway.proto.daemons_pb2 import StoreProblem

log = logging.getLogger("gateway.fs")

SESSIONS_MAX = 1000
SLOTS = 64
CLIENT_MAX = 512
HEALTH_MAX = 16 << 10
RESPONSIVE_S = 5.0


@dataclass
class Mount:
    """A live session."""

    file_system: str
    record: pb.Session
    silent_s: float = 0
    round: int = 0
    """It has listed `open` after it learned of this round."""
    open: frozenset[int] = field(default_factory=frozenset)
    notices: Notices = field(default_factory=Notices)
    is_inherited: bool = False
    """It is from an earlier term, and has not renewed its lease in this one."""
    health: pb.MountHealth | None = field(default_factory=pb.MountHealth)
    """From its last renewal. None if it is of an earlier version."""
    waiting_ns: int | None = 0
    """As in its last renewal."""
    sharers: int = 0
    """So many mounts shared the room at its last renewal. 0: there is none."""

    @property
    def is_responsive(self) -> bool:
        return self.silent_s < RESPONSIVE_S

    @property
    def is_healthy(self) -> bool:
        """Whether it can use the place for data, as far as the service knows."""
        return not self.is_inherited and not (self.health and self.health.HasField("problem"))


class Sessions:
    """Used on the event loop. The store runs transactions in order, so a request that was admitted
    runs before the end of its session."""

    def __init__(self, store: Store, lease_s: float) -> None:
        self._store = store
        self._lease_ms = int(1000 * lease_s)
        self._ending: dict[int, Mount] = {}
        self.mounts: dict[int, Mount] = {}
        self.round = 1 + secrets.randbits(62)
        """Unlike those of earlier leaders."""

    async def load(self) -> None:
        def read(txn: Transaction) -> list[Mount]:
            return [
                Mount(system.name, pb.Session.FromString(value), is_inherited=True)
                for system in systems.everything(txn)
                for _, value in Tree(txn, system).scan(Space.FS_SESSIONS)
            ]

        self.mounts = {mount.record.id: mount for mount in await self._store.run(read)}

    def of(self, name: str) -> list[Mount]:
        return [mount for mount in self.mounts.values() if mount.file_system == name]

    def worker(self, name: str) -> Mount | None:
        """The one mount that does a file system's background work: a writable one that renews its
        lease, and if possible one that can use the place for data."""
        able = (one for one in self.of(name) if one.is_responsive and not one.record.read_only)
        return max(able, key=lambda one: one.is_healthy, default=None)

    def _sharers(self, name: str) -> int:
        """The writable mounts share the room. One that has found the place full knows best."""
        writable = [one for one in self.of(name) if not one.record.read_only]
        if any(one.health and one.health.lacks_space for one in writable):
            return 0
        return len(writable)

    def waiting_ns(self, name: str) -> int:
        """No mount will commit writes that it has dated before this time."""
        times = (one.waiting_ns for one in self.of(name) if not one.record.read_only)
        return min((one for one in times if one is not None), default=time.time_ns())

    def notify(self, number: int, notice: pb.Notice) -> None:
        if (mount := self.mounts.get(number)) is not None:
            mount.notices.send(notice)

    def close(self) -> None:
        """Answers the requests that wait for notices, when the term ends."""
        for mount in self.mounts.values():
            mount.notices.wake()

    async def open(self, name: str, given: pb.Session, caller_format: int = 0) -> pb.Response:
        """Can be repeated with the same ID."""
        record = pb.Session(
            id=given.id,
            client=given.client[:CLIENT_MAX],
            read_only=given.read_only,
            lease_ms=self._lease_ms,
            format=caller_format,
        )
        known = self.mounts.get(record.id)
        if not record.id or (known is not None and known.file_system != name):
            raise refusal(errno.EINVAL)
        if len(self.mounts) >= SESSIONS_MAX:
            raise refusal(errno.EBUSY, f"the service has reached its {SESSIONS_MAX} mounts")

        def begin(txn: Transaction) -> pb.Response:
            tree = Tree(txn, systems.find(txn, name))
            if tree.system.state != pb.FileSystem.READY:
                raise refusal(errno.EBUSY, f"the file system {name} is incomplete or being deleted")
            if not record.read_only:
                ownership.admit(tree.system)
            if tree.get(Space.FS_SESSIONS, u64(record.id)) is None:
                tree.put(Space.FS_SESSIONS, u64(record.id), record.SerializeToString())
            return systems.describe(tree)

        # First, so that the session expires even if this call is cancelled.
        mount = self.mounts.setdefault(record.id, Mount(name, record))
        try:
            response = await self._store.run(begin)
        except OSError:
            await self.end(record.id)
            raise
        mount.silent_s, response.lease_ms = 0, mount.record.lease_ms
        response.protocol = PROTOCOL
        return response

    async def renew(self, mount: Mount, request: pb.Renew) -> pb.Response:
        mount.silent_s, mount.is_inherited = 0, False
        mount.health = _bounded(request.health) if request.HasField("health") else None
        mount.waiting_ns = request.waiting_ns if request.HasField("waiting_ns") else None
        mount.sharers = self._sharers(mount.file_system)
        if mount.round <= request.round <= self.round:
            mount.round, mount.open = request.round, frozenset(request.open)
        # This fails if another server may lead.
        response = await self._store.run(partial(_news, mount.file_system))
        response.round, response.protocol, response.clock_ns = self.round, PROTOCOL, time.time_ns()
        return response

    async def end(self, number: int) -> None:
        """The session's locks are removed, and its uncommitted data becomes garbage."""
        if (mount := self.mounts.pop(number, None)) is not None:
            self._ending[number] = mount
            mount.notices.wake()
        if (mount := self._ending.get(number)) is not None:
            await self._store.run(lambda txn: _remove(txn, mount))
            self._ending.pop(number, None)

    async def age(self, seconds: float) -> None:
        """Ends the sessions that have been silent for their lease."""
        for mount in self.mounts.values():
            mount.silent_s += seconds
        for number, mount in list((self._ending | self.mounts).items()):
            if number in self._ending or 1000 * mount.silent_s > mount.record.lease_ms:
                log.warning("ending the session of %s", mount.record.client)
                await self.end(number)


def _news(name: str, txn: Transaction) -> pb.Response:
    system = pb.FileSystem.FromString(txn.get(Space.FS_SYSTEMS, name.encode()) or b"")
    address = pb.FileSystem(endpoint=system.endpoint, region=system.region)
    tree = Tree(txn, system)
    return pb.Response(
        stage=staging.state(tree), address=address if system.region else None, room=room.left(tree)
    )


def _bounded(health: pb.MountHealth) -> pb.MountHealth:
    """A copy, which does not keep its request in memory."""
    if health.ByteSize() > HEALTH_MAX:
        return pb.MountHealth(problem=StoreProblem(cause="its report is too long"))
    return pb.MountHealth.FromString(health.SerializeToString())


def _remove(txn: Transaction, mount: Mount) -> None:
    if (system := systems.record(txn, mount.file_system)) is None:
        return
    tree, key = Tree(txn, system), u64(mount.record.id)
    if (value := tree.get(Space.FS_SESSIONS, key)) is not None:
        tree.abandon(reservations.spans(pb.Session.FromString(value).reserved))
        tree.delete(Space.FS_SESSIONS, key)
    locks.remove_all(tree, mount.record.id)
    for slot, _ in tree.scan(Space.FS_REPLIES, key):
        tree.delete(Space.FS_REPLIES, key + slot)


def once(tree: Tree, request: pb.Request, change: Callable[[], pb.Response]) -> pb.Response:
    """Makes a change, or returns its stored reply if the request is repeated."""
    key = u64(request.session) + u32(request.slot)
    last = pb.LastReply.FromString(tree.get(Space.FS_REPLIES, key) or b"")
    if request.slot >= SLOTS or request.sequence < max(1, last.sequence):
        raise refusal(errno.EINVAL, "the request is out of sequence")
    if request.sequence == last.sequence:
        return last.response
    response = change()
    reply = pb.LastReply(sequence=request.sequence, response=response)
    del reply.response.chunks[:]  # they can be large, and the caller can read them again
    tree.put(Space.FS_REPLIES, key, reply.SerializeToString())
    return response
