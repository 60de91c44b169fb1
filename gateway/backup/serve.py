# SPDX-License-Identifier: BSD-3-Clause
"""A backup answers reads as a chunkserver does that has a snapshot, so that a volume can be used
while it is being restored."""

import asyncio
import bisect
import contextlib
import logging
import threading
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from concurrent import futures
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Protocol

from google.protobuf.message import Message

from gateway.backup.guard import Guard
from gateway.backup.layout import Part, Piece, Range, Source
from gateway.errors import CopygateError, NotFoundError, StorageError
from gateway.proto import chunk_pb2, cli2_pb2
from gateway.records import Volume
from gateway.rpc.acceptor import Acceptor
from gateway.rpc.endpoint import Endpoint
from gateway.rpc.server import BaiduServer
from gateway.rpc.service import Handler, Method, Peer, Reply, RpcError, methods_of

log = logging.getLogger(__name__)

BLOCK = 4096
CACHED = 32
"""Pieces that are kept in memory."""
STREAMS = 8
START_S = 20


class Content:
    """What a backup has where. May be used from several threads."""

    def __init__(self, repository: Source, pieces: Sequence[Piece]) -> None:
        self._repository = repository
        found = [(part, piece) for piece in pieces for part in piece.parts]
        self._parts = sorted(found, key=lambda pair: pair[0].offset)
        self._offsets = [part.offset for part, _ in self._parts]
        self._lock = threading.Lock()
        self._cache: OrderedDict[str, Future[bytes]] = OrderedDict()

    def _between(self, offset: int, end: int) -> Iterator[tuple[Part, Piece]]:
        first = max(0, bisect.bisect_right(self._offsets, offset) - 1)
        for part, piece in self._parts[first : bisect.bisect_left(self._offsets, end)]:
            if part.offset + part.length > offset:
                yield part, piece

    def ranges(self, offset: int, length: int) -> Iterator[Range]:
        """The parts of a range that have data, in order."""
        for part, _ in self._between(offset, offset + length):
            start = max(offset, part.offset)
            yield start, min(offset + length, part.offset + part.length) - start

    def runs(self, offset: int, length: int) -> list[int]:
        """The blocks from ``offset`` on that have data and those that have none, as a chunkserver
        tells them: blocks times two, and one if they have."""
        found: list[int] = []
        at = 0
        for part, _ in self._between(offset, offset + length):
            start = max(0, part.offset - offset) // BLOCK
            end = -(-min(length, part.offset + part.length - offset) // BLOCK)
            if start > at:
                found.append((start - at) << 1)
            if end > max(start, at):
                found.append((end - max(start, at)) << 1 | 1)
            at = max(at, end)
        total = -(-length // BLOCK)
        return [*found, (total - at) << 1] if at < total else found

    def read(self, offset: int, length: int) -> bytes:
        """Raises StorageError, NotFoundError."""
        data = bytearray(length)
        for part, piece in self._between(offset, offset + length):
            start = max(offset, part.offset)
            end = min(offset + length, part.offset + part.length)
            skip = part.start + start - part.offset
            data[start - offset : end - offset] = self.piece(piece)[skip : skip + end - start]
        return bytes(data)

    def piece(self, piece: Piece) -> bytes:
        """What is in a piece, which is fetched once for all who want it now."""
        with self._lock:
            found = self._cache.get(piece.name)
            if fetch := found is None:
                found = self._cache[piece.name] = Future()
            self._cache.move_to_end(piece.name)
            while len(self._cache) > CACHED:
                self._cache.popitem(last=False)
        if fetch:
            try:
                found.set_result(self._repository.content(piece))
            except CopygateError as error:
                with self._lock:
                    self._cache.pop(piece.name, None)
                found.set_exception(error)
        return found.result()


class _Mds(Protocol):
    """The part of MdsClient that the server uses."""

    async def info(self, path: str, /) -> Volume: ...

    async def close(self) -> None: ...


class Server:
    """Serves reads of a backup that is restored to a volume. ``connect`` makes a client of the MDS,
    which knows the volume's epoch: who has lost it reads nothing here, as on a chunkserver.
    With a ``guard``, it speaks TLS on TCP and checks its callers."""

    def __init__(
        self, content: Content, path: str, connect: Callable[[], _Mds], guard: Guard | None = None
    ) -> None:
        self._guard = guard
        self._content = content
        self._path = path
        self._connect = connect
        self._mds: _Mds | None = None
        self._address = ""
        self._pool = ThreadPoolExecutor(STREAMS)
        self.source_id: int | None = None
        """Of the volume's parent. Clients of an interrupted restore may know the same address, and
        have to wait for their own source."""

    def _methods(self) -> list[Method]:
        handlers = {
            "ReadChunkSnapshot": self._read,
            "GetBlockStatus": self._status,
            "GetLeader": self._leader,
        }
        services = (
            chunk_pb2.DESCRIPTOR.services_by_name["ChunkService"],
            cli2_pb2.DESCRIPTOR.services_by_name["CliService2"],
        )
        return [
            method
            for service in services
            for method in methods_of(service, lambda n: self._guarded(n, handlers.get(n, _refuse)))
        ]

    def _guarded(self, name: str, handler: Handler) -> Handler:
        guard = self._guard
        if guard is None:
            return handler

        async def check_first(request: Message, data: bytes, peer: Peer) -> Reply:
            await guard.check(peer, name)
            return await handler(request, data, peer)

        return check_first

    async def _leader(self, _request: Message, _data: bytes, _peer: Peer) -> Reply:
        response = cli2_pb2.GetLeaderResponse2()
        response.leader.address = f"{self._address}:0"
        return Reply(response)

    async def _is_current(self, request: Any) -> bool:
        """Asked for each request: another client may have taken the volume over just now."""
        if not request.epoch:
            return True
        if self._mds is None:
            self._mds = self._connect()
        found = await self._mds.info(self._path)
        return bool(found.epoch <= request.epoch)

    async def _read(self, request: Any, _data: bytes, _peer: Peer) -> Reply:
        if request.fileId != self.source_id:
            return _not_here()
        status = chunk_pb2.CHUNK_OP_STATUS_SUCCESS
        offset = request.volumeOffset + request.offset
        loop, data = asyncio.get_running_loop(), b""
        try:
            if await self._is_current(request):
                read = self._content.read
                data = await loop.run_in_executor(self._pool, read, offset, request.size)
            else:
                status = chunk_pb2.CHUNK_OP_STATUS_EPOCH_TOO_OLD
        except (NotFoundError, StorageError) as error:
            log.error("cannot read the backup at offset %d: %s", offset, error)
            status = chunk_pb2.CHUNK_OP_STATUS_DISK_FAIL
        except CopygateError as error:
            log.warning("the read at offset %d is delayed: %s", offset, error)
            status = chunk_pb2.CHUNK_OP_STATUS_OVERLOAD
        return Reply(chunk_pb2.ChunkResponse(status=status), data)

    async def _status(self, request: Any, _data: bytes, _peer: Peer) -> Reply:
        if request.fileId != self.source_id:
            return _not_here()
        offset = request.volumeOffset + request.offset
        runs = self._content.runs(offset, request.size)
        status = chunk_pb2.CHUNK_OP_STATUS_SUCCESS
        return Reply(chunk_pb2.ChunkResponse(status=status, blockRuns=runs))

    @contextlib.contextmanager
    def serving(self, endpoint: Endpoint) -> Iterator[Endpoint]:
        """Serves there in a thread of its own; tells where that is, with the port."""
        loop = asyncio.new_event_loop()
        thread = threading.Thread(target=loop.run_forever, name="restore", daemon=True)
        thread.start()
        acceptor = Acceptor(self._guard) if self._guard is not None else None
        server = BaiduServer(self._methods(), acceptor=acceptor)

        def run(call: Any) -> Any:
            return asyncio.run_coroutine_threadsafe(call, loop).result(START_S)

        try:
            listening = asyncio.run_coroutine_threadsafe(server.listen(endpoint), loop)
            try:
                bound = listening.result(START_S)
                self._address = str(bound)
                yield bound
            finally:
                futures.wait([listening], START_S)  # after Ctrl-C it may have yet to listen
                run(server.close())
                if self._guard is not None:
                    self._guard.close()
                if self._mds is not None:
                    run(self._mds.close())
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join(START_S)
            if not thread.is_alive():
                loop.close()
            self._pool.shutdown(wait=False, cancel_futures=True)


def _not_here() -> Reply:
    return Reply(chunk_pb2.ChunkResponse(status=chunk_pb2.CHUNK_OP_STATUS_COPYSET_NOTEXIST))


async def _refuse(_request: Message, _data: bytes, _peer: Peer) -> Reply:
    raise RpcError(1002, "a backup is read-only")
