# SPDX-License-Identifier: BSD-3-Clause
"""A service's part in moving a file system (decision 86).

One transaction of the source decides the move: LEAVING becomes LEFT, or READY again. The command
only carries records. Without it, both services finish or undo the move by asking each other.
"""

import asyncio
import errno
import logging
import secrets
import time
from collections.abc import Iterator
from functools import partial

from gateway.base.session import Session
from gateway.errors import CopygateError, UnavailableError
from gateway.fs import link, registry
from gateway.fs.service import dumps, ownership, staging, systems, volume_claims
from gateway.fs.service.etcd_quota import EtcdQuota
from gateway.fs.service.placements import Placements
from gateway.fs.service.tree import Tree, refusal
from gateway.fs.witness import Witness
from gateway.mds.store import Store, Transaction, u32
from gateway.proto import fs_pb2 as pb
from gateway.proto.daemons_pb2 import FileSystemHealth, StoreProblem

log = logging.getLogger("gateway.fs")

SILENCE_S = 15.0
"""A move whose command is silent for so long is cancelled. A new mount waits longer than that."""
ASK_S = 10.0
TICK_S = 0.5

type _Phase = pb.Move.Phase.ValueType


class _OtherStoreError(UnavailableError):
    """The peer cannot tell what became of the move."""


class Moves:
    """For one term."""

    def __init__(
        self,
        cluster: Session,
        store: Store,
        witness: Witness,
        placements: Placements,
        *,
        readers: dumps.Dumps,
        claims: volume_claims.VolumeClaims,
    ) -> None:
        self._cluster = cluster
        self._store = store
        self._witness = witness
        self._placements = placements
        self._readers = readers
        self._claims = claims
        self._heard_s: dict[str, float] = {}
        self._stranded: dict[str, str] = {}
        """File systems that have left for a store that their target no longer runs."""

    def problems(self) -> Iterator[FileSystemHealth]:
        """Of file systems that no service lists."""
        for name, target in self._stranded.items():
            problem = StoreProblem(
                cause=f"it has moved to the service {target}, which now has other metadata",
                hint=f"start {target} on its former metadata, or with --replace if that is lost",
            )
            yield FileSystemHealth(name=name, problems=[problem])

    async def answer(self, name: str, request: pb.MoveStep) -> pb.Response:
        """Each step can be repeated."""
        steps = {
            pb.MoveStep.INQUIRE: self._tell,
            pb.MoveStep.LEAVE: self._leave,
            pb.MoveStep.READ: self._read,
            pb.MoveStep.HOLD: self._read,
            pb.MoveStep.HAND_OVER: self._hand_over,
            pb.MoveStep.CANCEL: self._cancel,
            pb.MoveStep.ARRIVE: self._arrive,
            pb.MoveStep.LOAD: self._load,
            pb.MoveStep.SETTLE: self._continue,
        }
        if request.step not in steps:
            raise refusal(errno.ENOSYS, "the service is too old for this")
        return await steps[request.step](registry.checked_name(name, "file system"), request)

    async def run(self, quota: EtcdQuota | None) -> None:
        """Settles the moves that no command attends to. A dead peer delays only its own."""
        tasks: dict[str, asyncio.Task[None]] = {}
        try:
            while True:
                for name in [name for name, task in tasks.items() if task.done()]:
                    tasks.pop(name).result()
                for system in await self._store.read(systems.everything):
                    if system.move.phase and system.name not in tasks:
                        tasks[system.name] = asyncio.create_task(self._tend(system.name, quota))
                await asyncio.sleep(TICK_S)
        finally:
            for task in tasks.values():
                task.cancel()
            await asyncio.gather(*tasks.values(), return_exceptions=True)

    async def _tend(self, name: str, quota: EtcdQuota | None) -> None:
        problem = ""
        while True:
            try:
                if quota is not None:
                    await quota.pace()
                if not await self._settle(name):
                    return
            except (CopygateError, OSError) as error:
                if problem != (problem := str(error)):
                    log.warning("the move of %s waits: %s", name, error)
                await asyncio.sleep(TICK_S)

    # The source

    async def _leave(self, name: str, request: pb.MoveStep) -> pb.Response:
        """Replaces an earlier move, whose command may have been killed."""
        await self._store.run(partial(_movable, name=name))
        if request.peer == self._placements.service:
            raise refusal(errno.EINVAL, f"{name} is already on the service {request.peer}")
        _, target = await self._ask(name, request.peer, for_command=True)
        move = pb.Move(phase=pb.Move.LEAVING, peer=request.peer, peer_store=target.service)
        move.id = 1 + secrets.randbits(63)

        def freeze(txn: Transaction) -> pb.Response:
            tree = _movable(txn, name)
            tree.system.state = pb.FileSystem.MOVING
            tree.system.move.CopyFrom(move)
            volume_claims.issue(tree.system)
            tree.save_system()
            response = systems.describe(tree)
            response.offset, response.lease_ms = _count(tree), int(1000 * SILENCE_S)
            return response

        self._heard_s[name] = time.monotonic()
        response = await self._store.run(freeze)
        try:
            # Only now can no other dump begin. The target would delete data that one still needs.
            if self._readers.holds(name):
                raise refusal(errno.EBUSY, f"a check or a backup of {name} is running")
            ownership.admit(system := await self._claims.compare(name))
            if system.volume_claim.issued:
                raise refusal(errno.ENOSPC, f"the volume of {name} is missing, or its pool is full")
        except OSError, CopygateError:
            await self._advance(response.descriptions[0].file_system, pb.Move.NONE)
            raise
        self._heard_s[name] = time.monotonic()
        return response

    async def _read(self, name: str, request: pb.MoveStep) -> pb.Response:
        def read(txn: Transaction) -> pb.Response:
            tree = _moving(txn, name, request.id, pb.Move.LEAVING)
            is_read = request.step == pb.MoveStep.READ
            return dumps.page(tree, request.page) if is_read else pb.Response()

        response = await self._store.run(read)
        self._heard_s[name] = time.monotonic()
        return response

    async def _hand_over(self, name: str, request: pb.MoveStep) -> pb.Response:
        """A refusal does not tell whether an earlier attempt has succeeded."""

        def leaving(txn: Transaction) -> Tree:
            return _moving(txn, name, request.id, pb.Move.LEAVING)

        move = (await self._store.run(leaving)).system.move
        answer, _ = await self._ask(name, move.peer, move.peer_store, count=True, for_command=True)

        def decide(txn: Transaction) -> None:
            tree = leaving(txn)
            ownership.admit(tree.system)
            if _phase(answer, move) != pb.Move.ARRIVING or answer.offset != _count(tree):
                raise refusal(errno.EAGAIN, f"the service {move.peer} lacks records of {name}")
            tree.system.move.phase, tree.system.move.records = pb.Move.LEFT, answer.offset
            tree.save_system()

        await self._store.run(decide)
        await self._placements.update(name)
        return pb.Response()

    async def _cancel(self, name: str, request: pb.MoveStep) -> pb.Response:
        system = await self._record(name)
        if (system.move.id, system.move.phase) == (request.id, pb.Move.LEAVING):
            await self._advance(system, pb.Move.NONE)
        return pb.Response()

    # The target

    async def _arrive(self, name: str, request: pb.MoveStep) -> pb.Response:
        """Takes the record from the source itself."""
        answer, source = await self._ask(name, request.peer, for_command=True)
        move = pb.Move(
            phase=pb.Move.ARRIVING, id=request.id, peer=request.peer, peer_store=source.service
        )
        if _phase(answer, move) != pb.Move.LEAVING:
            raise _ended(name)
        given = answer.descriptions[0].file_system
        if given.move.peer_store != self._witness.registration.service:
            raise _ended(name)

        def admit(txn: Transaction) -> None:
            if (present := systems.record(txn, name)) is not None:
                if present.move != move:
                    here = self._placements.service
                    raise refusal(errno.EBUSY, f"the service {here} has other records of {name}")
                return
            systems.require_room(txn)
            system = pb.FileSystem()
            system.CopyFrom(given)
            system.moves += 1
            system.move.CopyFrom(move)
            if system.data:
                ownership.adopt(txn, system)
            volume_claims.issue(system)
            systems.add(txn, system)
            staging.put_fence(Tree(txn, system))

        await self._store.run(admit)
        return pb.Response()

    async def _load(self, name: str, request: pb.MoveStep) -> pb.Response:
        def load(txn: Transaction) -> None:
            tree = _moving(txn, name, request.id, pb.Move.ARRIVING)
            systems.put_records(tree, request.records, systems.LASTING)

        await self._store.run(load)
        return pb.Response()

    async def _conclude(self, system: pb.FileSystem) -> bool:
        """Follows the source's decision. Returns False while there is none."""
        name, move = system.name, system.move
        decided = (await self._placements.read(name)).move  # enough if the source has died since
        if decided.id != move.id:
            answer, _ = await self._ask(name, move.peer, move.peer_store)
            if _phase(answer, move) == pb.Move.LEAVING:
                return False
            decided = answer.descriptions[0].file_system.move if answer.descriptions else pb.Move()
        if is_ours := (decided.id, decided.phase) == (move.id, pb.Move.LEFT):
            await self._claims.compare(name, arrival=move.id)

        def conclude(txn: Transaction) -> None:
            is_whole = is_ours and decided.records == _count(Tree(txn, system))
            systems.advance(txn, system, pb.Move.NONE if is_whole else pb.Move.OBSOLETE)

        await self._store.run(conclude)
        await self._placements.update(name)
        return True

    # Both

    async def _continue(self, name: str, _: pb.MoveStep) -> pb.Response:
        return pb.Response(next=b"more" if await self._settle(name) else b"")

    async def _settle(self, name: str) -> bool:
        """Takes one step towards the end of a move. Returns whether the next one can follow."""
        system = await self._record(name)
        move = system.move
        if move.phase == pb.Move.LEAVING:
            if time.monotonic() > self._heard_s.setdefault(name, time.monotonic()) + SILENCE_S:
                log.warning("cancelling the move of %s, because its command is silent", name)
                await self._advance(system, pb.Move.NONE)
        elif move.phase == pb.Move.ARRIVING:
            return await self._conclude(system)
        elif move.phase == pb.Move.LEFT:
            await self._placements.update(name)
            try:
                answer, at = await self._ask(name, move.peer, move.peer_store)
            except _OtherStoreError:
                self._stranded[name] = move.peer
                raise
            self._stranded.pop(name, None)
            if at.service != move.peer_store:
                log.warning("keeping %s, because the metadata of %s was lost", name, move.peer)
                await self._store.run(partial(_take_back, seen=system))
                await self._placements.update(name)
            elif _phase(answer, move) != pb.Move.ARRIVING:
                await self._advance(system, pb.Move.OBSOLETE)
                return True
        elif move.phase == pb.Move.OBSOLETE:
            self._stranded.pop(name, None)
            return await self._store.run(partial(_erase, name=name))
        return False

    async def _tell(self, name: str, request: pb.MoveStep) -> pb.Response:
        """The peer acts on the answer for good, so the MDS must first know what it rests on."""

        def read(txn: Transaction) -> pb.Response:
            response = pb.Response()
            if (system := systems.record(txn, name)) is not None:
                response.descriptions.add(file_system=system)
                response.offset = _count(Tree(txn, system)) if request.count else 0
            return response

        response = await self._store.run(read)
        await self._witness.secure()
        await self._placements.update(name)
        return response

    async def _ask(
        self,
        name: str,
        peer: str,
        store: str = "",
        *,
        count: bool = False,
        for_command: bool = False,
    ) -> tuple[pb.Response, pb.Registration]:
        """Only the `store` with which the move began can answer, unless it was declared lost."""
        request = pb.Request(move=pb.MoveStep(step=pb.MoveStep.INQUIRE, count=count))
        try:
            if (at := await asyncio.to_thread(registry.find, self._cluster, "", peer)) is None:
                raise UnavailableError("it has not registered")
            answer, at = await link.ask(self._cluster, name, at, request, ASK_S, try_s=ASK_S)
            if store not in ("", at.service) and not at.replaced:
                raise _OtherStoreError("it runs with other metadata than when the move began")
        except CopygateError as error:
            text = f"the service {self._placements.service} cannot use the service {peer}"
            if for_command:  # which would repeat its request after an UnavailableError
                raise refusal(errno.EAGAIN, f"{text}: {error.message}") from error
            error.message = f"{text}: {error.message}"
            raise
        return answer, at

    async def _record(self, name: str) -> pb.FileSystem:
        return await self._store.run(partial(systems.record, name=name)) or pb.FileSystem()

    async def _advance(self, seen: pb.FileSystem, phase: _Phase) -> None:
        await self._store.run(partial(systems.advance, seen=seen, phase=phase))


def _movable(txn: Transaction, name: str) -> Tree:
    tree = Tree(txn, systems.find(txn, name, to_describe=True))
    if tree.system.state not in (pb.FileSystem.READY, pb.FileSystem.MOVING):
        raise refusal(errno.EBUSY, f"the file system {name} is incomplete or being deleted")
    systems.require_unmounted(tree)
    ownership.admit(tree.system)  # the target would become the home of a copy
    return tree


def _moving(txn: Transaction, name: str, number: int, phase: _Phase) -> Tree:
    system = systems.record(txn, name)
    if system is None or (system.move.id, system.move.phase) != (number, phase):
        raise _ended(name)
    return Tree(txn, system)


def _ended(name: str) -> OSError:
    return refusal(errno.EAGAIN, f"the move of {name} was cancelled, or replaced by another one")


def _phase(answer: pb.Response, move: pb.Move) -> _Phase:
    """The peer's phase in this move."""
    moves = (one.file_system.move for one in answer.descriptions)
    return next((theirs.phase for theirs in moves if theirs.id == move.id), pb.Move.NONE)


def _count(tree: Tree) -> int:
    return sum(tree.txn.count(space, u32(tree.system.id)) for space in systems.LASTING)


def _take_back(txn: Transaction, seen: pb.FileSystem) -> None:
    """This is the last copy. The claims keep it read-only if the target has used the data."""
    if (system := systems.record(txn, seen.name)) is not None and system.move == seen.move:
        systems.outrank(txn, seen.name, seen.moves + 1)
        systems.advance(txn, seen, pb.Move.NONE)


def _erase(txn: Transaction, name: str) -> bool:
    system = systems.record(txn, name)
    return bool(
        system and system.move.phase == pb.Move.OBSOLETE and systems.erase(Tree(txn, system))
    )
