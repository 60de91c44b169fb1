# SPDX-License-Identifier: BSD-3-Clause
"""Consistent copies of a file system's records, for checks and backups.

A dump reads the store's file in a transaction of its own, while changes continue. No garbage of its
file system is deleted until it ends, so all data that it names stays readable.
"""

import asyncio
import errno
import sqlite3
from dataclasses import dataclass, field
from pathlib import Path

from gateway.errors import StorageError
from gateway.fs.service import systems
from gateway.fs.service.tree import Tree, refusal
from gateway.mds.store import Space, seal
from gateway.mds.store.view import ViewTransaction, open_reader
from gateway.proto import fs_pb2 as pb

DUMPS_MAX = 8
PAGE = 2000
PAGE_BYTES = 2 << 20


@dataclass
class _Dump:
    file_system: str
    silent_s: float = 0
    db: sqlite3.Connection | None = None
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


class Dumps:
    """A dump ends when its caller is silent for `lease_s`, or when this server stops leading."""

    def __init__(self, path: Path, lease_s: float) -> None:
        self._path = path
        self._lease_s = lease_s
        self._dumps: dict[int, _Dump] = {}

    def holds(self, name: str) -> bool:
        return any(dump.file_system == name for dump in self._dumps.values())

    async def serve(self, name: str, request: pb.Dump) -> pb.Response:
        if request.step == pb.Dump.BEGIN and request.id not in self._dumps:
            if len(self._dumps) >= DUMPS_MAX:
                raise refusal(errno.EBUSY, f"{DUMPS_MAX} checks or backups are already running")
            self._dumps[request.id] = _Dump(name)
        dump = self._dumps.get(request.id)
        if dump is None or dump.file_system != name:
            raise refusal(errno.EAGAIN, "the metadata service has restarted; run the command again")
        dump.silent_s = 0
        if request.step == pb.Dump.END:
            del self._dumps[request.id]
        try:
            async with dump.lock:
                if request.step in (pb.Dump.HOLD, pb.Dump.END):
                    _release(dump)
                    return pb.Response()
                response = await asyncio.to_thread(self._read, dump, request)
        except OSError:
            await self.serve(name, pb.Dump(step=pb.Dump.END, id=request.id))
            raise
        response.lease_ms = int(1000 * self._lease_s)
        return response

    async def age(self, seconds: float) -> None:
        for number, dump in list(self._dumps.items()):
            dump.silent_s += seconds
            if dump.silent_s > self._lease_s:
                self._dumps.pop(number, None)
                async with dump.lock:
                    _release(dump)

    async def close(self) -> None:
        await self.age(float("inf"))

    def _read(self, dump: _Dump, request: pb.Dump) -> pb.Response:
        try:
            if dump.db is None and request.step == pb.Dump.BEGIN:
                dump.db = open_reader(self._path)
                dump.db.execute("BEGIN")
            if dump.db is None:
                raise refusal(errno.EINVAL)
            txn = seal.SealedTransaction(ViewTransaction(dump.db), seal.Damage())
            tree = Tree(txn, systems.find(txn, dump.file_system))
            return systems.describe(tree) if request.step == pb.Dump.BEGIN else page(tree, request)
        except sqlite3.Error as error:
            raise StorageError(f"cannot read the metadata store: {error}") from error


def page(tree: Tree, request: pb.Dump) -> pb.Response:
    """Some records of one space."""
    if request.space not in systems.SPACES:
        raise refusal(errno.EINVAL)
    space, response, size = Space(request.space), pb.Response(), 0
    limit = PAGE // 10 if space in (Space.FS_CHUNKS, Space.FS_XATTRS) else PAGE
    for key, value in tree.scan(space, after=request.after, limit=limit):
        if space == Space.FS_SESSIONS:  # whoever knows the ID could act for the session
            session = pb.Session(reserved=pb.Session.FromString(value).reserved)
            response.records.add(space=space, value=session.SerializeToString())
        else:
            response.records.add(space=space, key=key, value=value)
        size += len(value)
        if space != Space.FS_SESSIONS and (size > PAGE_BYTES or len(response.records) == limit):
            response.next = key
            break
    return response


def _release(dump: _Dump) -> None:
    if dump.db is not None:
        dump.db.close()
        dump.db = None
