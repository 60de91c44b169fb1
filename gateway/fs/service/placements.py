# SPDX-License-Identifier: BSD-3-Clause
"""Keeps the placements in the MDS equal to what this service's store has (decision 86).

A placement reserves a name, and leads clients to its service. The stores are the authority: an MDS
that was restored or rebuilt gets its placements back from them.
"""

import asyncio
import contextlib
import errno
import logging
import uuid
from functools import partial

from gateway.base.session import Session
from gateway.errors import CopygateError
from gateway.fs import link, registry
from gateway.fs.service import systems
from gateway.fs.service.sessions import Sessions
from gateway.fs.service.tree import postponement
from gateway.fs.witness import RefusedError, Witness
from gateway.mds.store import Store
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")

PERIOD_S = 10.0
RETRY_S = 1.0
CONFIRM_S = 10.0


class Placements:
    """For one term. Call `begin` before the service registers, and then `run`."""

    def __init__(
        self, cluster: Session, store: Store, witness: Witness, sessions: Sessions
    ) -> None:
        self.service = witness.registration.name
        self.hidden: dict[str, str] = {}
        """Our file systems whose names another service has, and that service."""
        self.is_shared = False
        """Whether other services had file systems a few seconds ago."""
        self._cluster = cluster
        self._store = store
        self._witness = witness
        self._sessions = sessions
        self._lock = asyncio.Lock()
        self._is_registered = self._is_accepted = False
        self._announced: set[str] = set()

    async def begin(self, *, accept: bool) -> None:
        """Precedes all work: the store may be an old copy, with a file system that has left.
        Raises RefusedError unless the copy is accepted, or if that might be the last one."""
        self._is_accepted = accept
        await self._update_all()
        self._is_accepted = False

    async def run(self) -> None:
        """Raises RefusedError if the store turns out to be an old copy."""
        self._is_registered, altered, problem = True, self._witness.altered, ""
        while True:
            if altered.is_set():
                altered.clear()
                self._announced.clear()
            try:
                await self._update_all()
                problem = ""
            except RefusedError:
                raise
            except CopygateError as error:
                if problem != (problem := str(error)):
                    log.warning("cannot record the file systems in the MDS: %s", error)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(RETRY_S if problem else PERIOD_S):
                    await altered.wait()

    def admit(self, name: str) -> None:
        """Precedes a new mount or a command, so that all callers mean the same file system."""
        if name in self.hidden:
            raise systems.MovingError(errno.EBUSY, f"two services have a file system {name}")

    async def read(self, name: str) -> pb.Placement:
        return await asyncio.to_thread(registry.placement, self._cluster, name)

    async def elsewhere(self, name: str) -> str:
        """The other service that has this file system, or ""."""
        service = (await self.read(name)).service
        return "" if service == self.service else service

    async def create(self, wanted: pb.FileSystem) -> pb.FileSystem:
        """As `systems.create`, once the name is reserved. Raises AbsentError if it is taken."""
        name, new_uuid = wanted.name, str(uuid.uuid4())
        try:
            async with self._lock:
                found = await self.read(name)
                if found.service not in ("", self.service):
                    raise systems.MovingError(errno.EBUSY, f"the name {name} is in use")
                if await self._store.run(partial(systems.record, name=name)) is None:
                    ours = pb.Placement(service=self.service, uuid=new_uuid)
                    if not await self._place(name, found, ours):
                        raise postponement(f"another command is creating {name}")
                self._announced.discard(name)
                return await self._store.run(lambda txn: systems.create(txn, wanted, new_uuid))
        finally:
            await self.update(name)

    async def update(self, name: str) -> None:
        """Follows a change of a file system's record."""
        async with self._lock:
            while not await self._update(name):
                pass

    async def _read_all(self) -> dict[str, pb.Placement]:
        found = await asyncio.to_thread(registry.placements, self._cluster)
        self.is_shared = any(one.service != self.service for one in found.values())
        return found

    async def _update_all(self) -> None:
        found = await self._read_all()
        records = {system.name: system for system in await self._store.run(systems.everything)}
        placed = {name for name, one in found.items() if one.service == self.service}
        # Those without a record come first: another old copy may wait for their release.
        for name in sorted(placed - records.keys()) + sorted(records.keys() | self.hidden.keys()):
            is_due = self._is_registered and name not in self._announced
            if is_due or name not in records or found.get(name) != self._own(records[name]):
                await self.update(name)

    async def _update(self, name: str) -> bool:
        """Returns False if it has to be repeated. The record is read last: a former leader, whose
        store refuses that, must not remove what its successor has placed."""
        found = await self.read(name)
        system = await self._store.run(partial(systems.record, name=name))
        if system is None or system.move.phase == pb.Move.OBSOLETE:
            self.hidden.pop(name, None)
            self._announced.discard(name)
            return found.service != self.service or await self._release(name, found)
        ours, phase = self._own(system), system.move.phase
        is_same, is_foreign = found.uuid == ours.uuid, found.service not in ("", self.service)
        if is_same and is_foreign and found.moves > ours.moves - (phase == pb.Move.ARRIVING):
            await self._give_up(system, found.service)
            return False
        if is_same and not found.service and systems.is_held(system) and found.moves >= ours.moves:
            await self._store.run(partial(systems.outrank, name=name, moves=found.moves))
            return False
        if phase == pb.Move.ARRIVING or (phase == pb.Move.LEFT and not self._is_registered):
            return True
        is_taken = is_foreign and not (is_same and found.moves < ours.moves)
        if phase == pb.Move.LEFT:
            await self._witness.secure()
            return is_taken or await self._place(name, found, ours)
        return await self._hold(name, found, ours, is_taken=is_taken)

    async def _release(self, name: str, found: pb.Placement) -> bool:
        """A file system that is missing at the start leaves its count of moves behind. A copy that
        takes its place then outranks the lost store, should that return."""
        if self._is_registered:
            return await self._place(name, found, pb.Placement())
        log.warning(
            "this metadata lacks the file system %s; unless it was deleted, its data remains, and "
            "a backup or an old copy of another service can bring it back",
            name,
        )
        return await self._place(name, found, pb.Placement(uuid=found.uuid, moves=found.moves))

    async def _hold(
        self, name: str, found: pb.Placement, ours: pb.Placement, *, is_taken: bool
    ) -> bool:
        if is_taken:
            self.hidden[name] = found.service
            self._announced.discard(name)
            return True
        if found != ours and not await self._place(name, found, ours):
            return False
        self.hidden.pop(name, None)
        if self._is_registered and (found != ours or name not in self._announced):
            registration = self._witness.registration.SerializeToString()
            self._announced.discard(name)
            await asyncio.to_thread(registry.publish, self._cluster, registration, name)
            self._announced.add(name)
        return True

    def _own(self, system: pb.FileSystem) -> pb.Placement:
        """The placement according to a record of this store."""
        placement = pb.Placement(service=self.service, uuid=system.uuid, moves=system.moves)
        if system.move.phase == pb.Move.LEFT:
            placement.service, placement.moves = system.move.peer, system.moves + 1
            placement.move.CopyFrom(system.move)
        return placement

    async def _give_up(self, system: pb.FileSystem, successor: str) -> None:
        """The file system has moved on since this record was current. While the MDS did not know
        that, a held one may have been changed here, so only the operator can give it up."""
        if systems.is_held(system) and not self._is_accepted:
            self._witness.altered.set()  # so that `run` finds it too
            raise RefusedError(
                f"the metadata is an outdated copy: the file system {system.name} has moved to the "
                f"service {successor}",
                hint="start the service on its latest metadata, or once with --accept-old-copy to "
                f"drop this copy of {system.name}; to keep it and lose the other, start "
                f"{successor} with --replace (see `copygate manual filesystem-services`)",
            )
        if systems.is_held(system):
            await self._require_copy(successor, system)
        log.warning("removing an outdated copy of %s, which is on %s", system.name, successor)
        await self._store.run(partial(systems.advance, seen=system, phase=pb.Move.OBSOLETE))
        for mount in self._sessions.of(system.name):
            await self._sessions.end(mount.record.id)

    async def _require_copy(self, service: str, system: pb.FileSystem) -> None:
        """Raises RefusedError unless that service has the file system, and can use its volume."""
        request, theirs = pb.Request(claim_volume=pb.Claim()), pb.FileSystem()
        with contextlib.suppress(CopygateError):
            if at := await asyncio.to_thread(registry.find, self._cluster, "", service):
                answer, _ = await link.ask(
                    self._cluster, system.name, at, request, CONFIRM_S, try_s=CONFIRM_S
                )
                theirs = answer.descriptions[0].file_system
        moved = f"the file system {system.name} has moved to the service {service}"
        if theirs.uuid != system.uuid:
            raise RefusedError(
                f"{moved}, which does not confirm that it still has it",
                hint=f"start {service} and the chunkservers first; if the metadata of {service} is "
                "lost, start it with --replace",
            )
        if theirs.volume_claim.is_foreign:
            raise RefusedError(
                f"{moved}, whose copy does not match the volume",
                hint=f"to keep this copy, start {service} with --replace; to keep that one, first "
                f"run `copygate fs take-over {system.name}` (see `copygate manual "
                "filesystem-services`)",
            )

    async def _place(self, name: str, old: pb.Placement, new: pb.Placement) -> bool:
        return await asyncio.to_thread(registry.place, self._cluster, name, old, new)
