# SPDX-License-Identifier: BSD-3-Clause
"""Answers requests: checks the caller's right and session, and runs the operation."""

import errno
import stat
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

from gateway.fs import registry
from gateway.fs.service import (
    content,
    expiry,
    health,
    incomplete,
    locks,
    namespace,
    ownership,
    reclaim,
    reservations,
    room,
    staging,
    systems,
    trash,
    turns,
    xattrs,
)
from gateway.fs.service.access import Access, Right
from gateway.fs.service.dumps import Dumps
from gateway.fs.service.leases import Leases, changed_names
from gateway.fs.service.moves import Moves
from gateway.fs.service.placements import Placements
from gateway.fs.service.sessions import Mount, Sessions, once
from gateway.fs.service.tree import Tree, postponement, refusal
from gateway.fs.service.volume_claims import VolumeClaims
from gateway.mds.store import Transaction
from gateway.mds.store.sqlite import SqliteStore
from gateway.proto import fs_pb2 as pb
from gateway.rpc.service import Peer

Operation = Callable[[Tree, Any], pb.Response]

READS: dict[str, Operation] = {
    "lookup": namespace.lookup,
    "resolve": namespace.resolve,
    "get": namespace.get,
    "list": namespace.list_directory,
    "read_chunks": content.read,
    "seek": content.seek,
    "get_xattr": xattrs.get,
    "list_xattrs": xattrs.list_names,
    "test_lock": locks.test,
}
CHANGES: dict[str, Operation] = {
    "create": namespace.create,
    "link": namespace.link,
    "unlink": namespace.unlink,
    "rmdir": namespace.rmdir,
    "rename": namespace.rename,
    "set_attributes": namespace.set_attributes,
    "set_xattr": xattrs.put,
    "remove_xattr": xattrs.remove,
    "commit": turns.commit,
    "compact": content.compact,
    "punch": content.punch,
    "reserve": reservations.reserve,
}
WITHOUT_SESSION: dict[str, Operation] = {
    "describe": systems.describe,
    "configure": systems.configure,
    "load": systems.load,
    "list_trash": trash.list_entries,
    "restore": trash.restore,
    "expire": trash.expire,
    "leave_out": trash.leave_out,
    "reclaimed": reclaim.reclaimed,
    "set_stage": staging.configure,
    "retire_stage": staging.retire,
}
"""Each of these can be repeated without harm."""

_OF_ANY_MOUNT = {*READS, "renew", "watch", "recalled", "set_lock"}
_NEED_SESSION = {*_OF_ANY_MOUNT, *CHANGES, "take_turn"}
_ONLY_READ = {*_OF_ANY_MOUNT, "close_session", "list_trash", "dump"}
_WITH_STAGE = {"commit", "compact", "move_staged"}
_AUDITED = {"create_file_system", "configure", "set_stage", "open_session", "restore", "expire"}
_AUDITED_STEPS = {pb.MoveStep.LEAVE, pb.MoveStep.ARRIVE, pb.MoveStep.HAND_OVER}


def _needed(kind: str, argument: Any) -> Right:
    if kind == "describe":
        return Right.DESCRIBE
    reads = kind in _ONLY_READ or (kind == "open_session" and argument.read_only)
    return Right.READ if reads else Right.WRITE


def _opens_volume(kind: str, request: pb.Request) -> bool:
    """Whether the caller may go on to change the volume or the stage."""
    if kind == "open_session":
        return not request.open_session.read_only
    return kind in ("set_stage", "retire_stage")


class Requests:
    """For one term."""

    def __init__(
        self,
        store: SqliteStore,
        sessions: Sessions,
        dumps: Dumps,
        access: Access,
        *,
        placements: Placements,
        moves: Moves,
        volumes: VolumeClaims,
        rooms: room.Rooms,
    ) -> None:
        self._store = store
        self._sessions = sessions
        self._dumps = dumps
        self._access = access
        self._placements = placements
        self.moves = moves
        self._volumes = volumes
        self._rooms = rooms
        self._leases = Leases(sessions)
        self._turns = turns.Turns(sessions)
        self._waiters = locks.Waiters()
        self._claims = staging.Claims()

    async def answer(self, kind: str, request: pb.Request, peer: Peer) -> pb.Response:
        """Raises OSError, and what the store and the MDS raise."""
        name, argument = request.file_system, getattr(request, kind)
        if kind == "list_file_systems":
            return await self._list(request, peer)
        if await self._access.right(peer, name) < (needed := _needed(kind, argument)):
            access = "write access" if needed is Right.WRITE else "access"
            reason = f"this identity has no {access} to {registry.DIRECTORY}/{name[:64]}"
            self._access.refused(peer, reason, f"fs.{kind}", name)
            return pb.Response(condition=pb.Response.DENIED, message=reason)
        mount = self._sessions.mounts.get(request.session)
        if mount is None or mount.file_system != name:
            if kind in _NEED_SESSION:
                return pb.Response(condition=pb.Response.SESSION_ENDED)
            try:
                if kind in ("open_session", "describe"):
                    self._placements.admit(name)
                if _opens_volume(kind, request):
                    await self._volumes.admit(name)
                response = await self._without_session(kind, request, argument)
            except systems.AbsentError as error:
                return await self._redirect(request, error)
            self._complete(response, self._sessions.of(name))
            takes_over = request.claim.take_over or request.claim_volume.take_over
            if kind in _AUDITED or takes_over or request.move.step in _AUDITED_STEPS:
                self._access.record(peer, f"fs.{kind}", name)
            return response
        response = await self._in_session(kind, request, argument, mount)
        if response.HasField("room"):
            free = self._rooms.limit(name, response.room, request.commit.chunks)
            response.room = free // mount.sharers if mount.sharers else 0
        return response

    async def _redirect(self, request: pb.Request, error: systems.AbsentError) -> pb.Response:
        if other := await self._placements.elsewhere(request.file_system):
            where = f"the file system {request.file_system} is on the metadata service {other}"
            return pb.Response(condition=pb.Response.ELSEWHERE, message=where)
        if isinstance(error, systems.MovingError):
            raise postponement(str(error.strerror))
        raise error

    def _complete(self, response: pb.Response, mounts: Iterable[Mount]) -> None:
        for described in response.descriptions:
            described.service = self._placements.service
            described.health.problems.extend(self._volumes.problems(described.file_system))
            if other := self._placements.hidden.get(described.file_system.name):
                described.health.problems.add(
                    cause=f"the service {other} has another file system with this name",
                    hint="back up that file system, delete it, and restore it with a new name",
                )
        health.add(response.descriptions, mounts)

    async def _in_session(
        self, kind: str, request: pb.Request, argument: Any, mount: Mount
    ) -> pb.Response:
        name, session = request.file_system, request.session
        if mount.record.read_only and (kind in CHANGES or kind == "take_turn"):
            raise refusal(errno.EROFS)
        if kind in READS:
            return await self._read(kind, request, argument)
        if kind in CHANGES:
            return await self._change(kind, request, argument)
        if kind == "set_lock":
            return await self._lock(request, argument)
        if kind == "take_turn":
            self._turns.take(name, argument.inode, session)
            return await self._read("get", request, argument)
        return await self._about_session(kind, request, argument, mount)

    async def _read(self, kind: str, request: pb.Request, argument: Any) -> pb.Response:
        leased = []
        if request.wants_lease:
            leased = self._lease(request, [request.resolve.parent or request.list.inode])
        response = await self._store.read(partial(_transaction, request, READS[kind], argument))
        response.leased.extend(leased)
        return response

    async def _change(self, kind: str, request: pb.Request, argument: Any) -> pb.Response:
        name, session = request.file_system, request.session
        if not (changed := changed_names(kind, request)):
            change = CHANGES[kind]
            if kind == "commit":
                self._turns.use(name, argument.inode, session)
            elif kind == "compact":
                change = partial(content.compact, waiting_ns=self._sessions.waiting_ns(name))
            return await self._run(request, partial(_once, request, change, ()), argument)
        async with self._leases.changing(name, changed, session):
            if session not in self._sessions.mounts:
                return pb.Response(condition=pb.Response.SESSION_ENDED)
            made = [argument.inode.id] if stat.S_ISDIR(request.create.inode.mode) else []
            leased = self._lease(request, [*changed, *made]) if request.wants_lease else []
            operation = partial(_once, request, CHANGES[kind], leased)
            return await self._run(request, operation, argument)

    def _lease(self, request: pb.Request, directories: list[int]) -> list[int]:
        name, session = request.file_system, request.session
        return [number for number in directories if self._leases.grant(name, number, session)]

    async def _lock(self, request: pb.Request, locking: pb.Locking) -> pb.Response:
        name, session = request.file_system, request.session
        try:
            response = await self._run(request, partial(_once, request, locks.put, ()), locking)
        except locks.ConflictError as conflict:
            if locking.wait:
                self._waiters.add(name, session, locking, conflict.holder)
            raise
        for waiter in self._waiters.changed(name, session, locking):
            self._sessions.notify(waiter, pb.Notice(kind=pb.Notice.RETRY, inode=locking.inode))
        return response

    async def _about_session(
        self, kind: str, request: pb.Request, argument: Any, mount: Mount
    ) -> pb.Response:
        if kind == "renew":
            self._turns.reclaim(request.file_system, argument.appending, request.session)
            return await self._sessions.renew(mount, argument)
        if kind == "watch":
            return await mount.notices.watch()
        if kind == "recalled":
            if argument.kind == pb.Notice.YIELD:
                self._turns.give_up(request.file_system, argument.inode, request.session)
            else:
                self._leases.recalled(request.session, argument)
            return pb.Response()
        if kind == "close_session":
            await self._sessions.end(request.session)
            return pb.Response()
        return await self._without_session(kind, request, argument)

    async def _without_session(self, kind: str, request: pb.Request, argument: Any) -> pb.Response:
        name, response = request.file_system, pb.Response()
        if kind == "restore":
            await self._store.run(lambda txn: ownership.require_claims(systems.find(txn, name)))
            async with self._leases.changing_any(name):
                response = await self._run(request, WITHOUT_SESSION[kind], argument)
        elif kind in WITHOUT_SESSION:
            response = await self._run(request, WITHOUT_SESSION[kind], argument)
            if kind == "configure" and argument.end_sessions:
                for mount in self._sessions.of(name):
                    await self._sessions.end(mount.record.id)
        elif kind == "make_room":
            make_room = partial(expiry.make_room, is_shared=self._placements.is_shared)
            response = await self._run(request, make_room, argument)
        elif kind == "open_session":
            response = await self._sessions.open(name, argument, request.format)
            await self._rooms.prepare_mount(response.descriptions[0].file_system)
        elif kind == "move_staged":
            response = await self._run(request, self._claims.move, argument)
        elif kind == "claim":
            judge = partial(ownership.claim, revision=self._store.history.last.revision)
            response = await self._run(request, judge, argument)
        elif kind == "get_work":
            response = await self._work(request)
        elif kind == "dump":
            response = await self._dumps.serve(name, argument)
        else:
            response = await self._about_placement(kind, request, argument)
        return response

    async def _about_placement(self, kind: str, request: pb.Request, argument: Any) -> pb.Response:
        name, response = request.file_system, pb.Response()
        if kind == "create_file_system":
            argument.name = registry.checked_name(name, "file system")
            response.descriptions.add(file_system=await self._placements.create(argument))
        elif kind == "destroy":
            if not (response := await self._run(request, systems.destroy, argument)).next:
                await self._placements.update(name)
        elif kind == "has_room":
            await self._store.run(systems.require_room)
        elif kind == "move":
            response = await self.moves.answer(name, argument)
        elif kind == "claim_volume":
            await self._volumes.compare(name, take_over=argument.uuid * argument.take_over)
            response = await self._run(request, systems.describe, argument)
        return response

    async def _run(self, request: pb.Request, operation: Operation, argument: Any) -> pb.Response:
        return await self._store.run(partial(_transaction, request, operation, argument))

    async def _work(self, request: pb.Request) -> pb.Response:
        name = request.file_system
        chosen = self._sessions.worker(name)
        if request.session and (chosen is None or chosen.record.id != request.session):
            return pb.Response()

        def read(tree: Tree, page: pb.Page) -> pb.Response:
            if ownership.refusal_of(tree.system):
                return pb.Response()
            response = reclaim.fragmented(tree, page.after)
            # The service frees the space of volumes itself.
            if tree.system.data or not request.session:
                response.garbage.extend(reclaim.due_garbage(tree))
            return response

        response = await self._run(request, read, request.get_work)
        if self._dumps.holds(name):
            del response.garbage[:]
        return response

    async def _list(self, request: pb.Request, peer: Peer) -> pb.Response:
        def read(txn: Transaction) -> list[pb.Description]:
            found = filter(systems.is_held, systems.everything(txn))
            return [systems.describe(Tree(txn, system)).descriptions[0] for system in found]

        if not self._access.admits(peer):
            return pb.Response(condition=pb.Response.DENIED, message="the caller has no identity")
        response = pb.Response()
        for described in await self._store.run(read):
            if await self._access.right(peer, described.file_system.name):
                response.descriptions.append(described)
        self._complete(response, self._sessions.mounts.values())
        return response


def _transaction(
    request: pb.Request, operation: Operation, argument: Any, txn: Transaction
) -> pb.Response:
    describes = request.HasField("describe")
    system = systems.find(txn, request.file_system, to_describe=describes)
    tree = Tree(txn, system, request.now_ns, request.session)
    kind = request.WhichOneof("operation")
    if kind == "configure" and "damage" in (fields := request.configure.fields):
        incomplete.record_check(tree, request.losses, is_deep="all_damage" in fields)
    response = operation(tree, argument)
    tree.finish()
    if kind in _WITH_STAGE and (stage := staging.state(tree)):
        response.stage.CopyFrom(stage)
    if kind == "commit":
        response.room = room.left(tree)
    return response


def _once(
    request: pb.Request, operation: Operation, leased: Sequence[int], tree: Tree, argument: Any
) -> pb.Response:
    """The leases are a part of the stored reply: a repetition must not renew them for old names."""

    def change() -> pb.Response:
        if request.losses:
            incomplete.mark(tree, request.losses)
        response = operation(tree, argument)
        response.leased.extend(leased)
        return response

    return once(tree, request, change)
