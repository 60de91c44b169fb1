# SPDX-License-Identifier: BSD-3-Clause
"""Decides whether this store may have a file system's volume or stage changed (decision 87).

Both services leave a new claim in the volume during a move. A record with another claim is from
before that move, or the volume is. This needs nothing from the MDS that a restore could take back.
"""

import asyncio
import contextlib
import errno
import secrets
import time
import weakref
from collections.abc import Iterator
from functools import partial

from gateway.base.session import Session
from gateway.errors import CopygateError, NoSpaceError, NotFoundError, UnavailableError
from gateway.fs.data import volume
from gateway.fs.data.threads import Threads
from gateway.fs.report import volume_of
from gateway.fs.service import ownership, systems
from gateway.fs.service.sessions import Sessions
from gateway.fs.service.tree import Tree, refusal
from gateway.mds.store import Store, Transaction
from gateway.proto import fs_pb2 as pb
from gateway.proto.daemons_pb2 import StoreProblem

PERIOD_S = 20.0


def issue(system: pb.FileSystem) -> None:
    """Gives the record a new claim, which the next comparison writes to the volume."""
    if volume.is_used(system) and not system.volume_claim.issued:
        system.volume_claim.issued = secrets.token_bytes(volume.CLAIM_BYTES)


class VolumeClaims:
    """For one term. The methods raise OSError if the volume exists but is unusable."""

    def __init__(self, cluster: Session, store: Store, sessions: Sessions) -> None:
        self._cluster = cluster
        self._store = store
        self._sessions = sessions
        self._threads = Threads()
        self._locks = weakref.WeakValueDictionary[str, asyncio.Lock]()
        self._due_s: dict[int, float] = {}
        self._failures: dict[int, tuple[float, CopygateError]] = {}
        self._missing: set[str] = set()

    async def admit(self, name: str) -> None:
        """Precedes whatever can change the volume."""
        if (system := await self.compare(name)).volume_claim.is_foreign:
            ownership.admit(system)

    async def watch(self, system: pb.FileSystem) -> None:
        """Makes a foreign or missing volume known although nobody tries to use it."""
        is_pending = system.volume_claim.issued and not system.volume_claim.is_foreign
        if volume.is_used(system) and (
            is_pending or time.monotonic() > self._due_s.get(system.id, 0)
        ):
            await self.compare(system.name)

    def problems(self, system: pb.FileSystem) -> Iterator[StoreProblem]:
        if system.state == pb.FileSystem.READY and (path := volume_of(system)) in self._missing:
            remedy = f"copygate fs delete {system.name}"
            if system.data:
                remedy = f"copygate fs set {system.name} --stage none"
            yield StoreProblem(
                cause=f"the volume {path} does not exist",
                hint=f"recover it or rename it back; if it is lost, run `{remedy}`",
            )

    async def compare(
        self, name: str, *, arrival: int | None = None, take_over: str = ""
    ) -> pb.FileSystem:
        """Returns the new record. Its claim stays `issued` if the volume is missing or full.

        `arrival` is the ID of a move to this service that is decided. `take_over` is the UUID of a
        file system whose volume is claimed even if it is foreign.
        """
        asked_s = time.monotonic()
        async with self._locks.setdefault(name, asyncio.Lock()):
            seen = await self._store.run(partial(systems.record, name=name)) or pb.FileSystem()
            is_ours = systems.is_held(seen) or seen.move.id == arrival
            if not (seen.uuid and is_ours and volume.is_used(seen)):
                return seen
            if (failure := self._failures.get(seen.id)) is not None and failure[0] > asked_s:
                raise _refusal(name, failure[1])  # so that no caller waits for two timeouts
            try:
                system = await self._exchange(seen, is_forced=take_over == seen.uuid)
            except NotFoundError:
                self._due_s.pop(seen.id, None)
                if seen.state == pb.FileSystem.READY:
                    self._missing.add(volume_of(seen))
                return await self._store.run(partial(_judge, seen=seen, found=None))
            except CopygateError as error:
                self._failures[seen.id] = time.monotonic(), error
                raise _refusal(name, error) from error
            self._missing.discard(volume_of(seen))
            self._due_s[seen.id] = time.monotonic() + PERIOD_S
        if system.volume_claim.is_foreign:
            for mount in self._sessions.of(name):
                if not mount.record.read_only:
                    await self._sessions.end(mount.record.id)
        return system

    async def _exchange(self, system: pb.FileSystem, *, is_forced: bool) -> pb.FileSystem:
        found = await self._threads.run(volume.read_claim, self._cluster, system)
        system = await self._store.run(partial(_judge, seen=system, found=found, force=is_forced))
        if (claim := system.volume_claim).issued and not claim.is_foreign:
            with contextlib.suppress(NoSpaceError):  # deleting must work in a full pool
                await self._threads.run(volume.write_claim, self._cluster, system, claim.issued)
                return await self._store.run(partial(_judge, seen=system, found=claim.issued))
        return system


def _refusal(name: str, error: CopygateError) -> OSError:
    """An UnavailableError would send the caller looking for another leader."""
    text = f"cannot verify the owner of the volume of {name}: {error.message}"
    if isinstance(error, UnavailableError):
        return refusal(errno.EAGAIN, f"{text}; see `copygate status`")
    return refusal(errno.EBUSY, text)


def _judge(
    txn: Transaction, seen: pb.FileSystem, found: bytes | None, *, force: bool = False
) -> pb.FileSystem:
    """`found` is the claim in the volume of the record `seen`, or None if there is no volume."""
    system = systems.record(txn, seen.name)
    if system is None or (system.id, system.stage_id) != (seen.id, seen.stage_id):
        return pb.FileSystem()
    claim, before = system.volume_claim, system.SerializeToString()
    if found and found == claim.issued:
        claim.confirmed, claim.issued = found, b""
    is_foreign = found not in (None, claim.confirmed)
    if is_foreign and force and found is not None:
        claim.CopyFrom(pb.VolumeClaim(confirmed=found))
        issue(system)
        ownership.skip_addresses(system, 0)
    elif claim.is_foreign != is_foreign:
        claim.is_foreign = is_foreign
    if system.SerializeToString() != before:
        Tree(txn, system).save_system()
    return system
