# SPDX-License-Identifier: BSD-3-Clause
"""A TCP relay on the test's event loop, which can be as silent as a network that is cut."""

import asyncio
from collections.abc import Callable


class Relay:
    """Between ``port`` and a target's port, or its socket's path, both of this machine."""

    def __init__(self, target: int | str) -> None:
        self.target = target
        self.port = 0
        self.delay_s = 0.0
        self.capture: list[bytearray] | None = None
        """If it is a list, it gets the bytes of each direction of each new connection."""
        self.alter: Callable[[bytes, bool], bytes] = lambda data, to_target: data
        """Returns what is passed on in place of the bytes of one read."""
        self._open = asyncio.Event()
        self._open.set()
        self._pipes: set[asyncio.Task[None]] = set()

    async def start(self) -> Relay:
        """Listens."""
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        self.port = self._server.sockets[0].getsockname()[1]
        return self

    def cut(self) -> None:
        """Nothing gets through any more, and no connection ends."""
        self._open.clear()

    def mend(self) -> None:
        """What was held back goes on."""
        self._open.set()

    async def close(self) -> None:
        """Ends all connections."""
        self._server.close()
        for pipe in self._pipes:
            pipe.cancel()
        await asyncio.gather(*self._pipes, return_exceptions=True)

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        if isinstance(self.target, str):
            return await asyncio.open_unix_connection(self.target)
        return await asyncio.open_connection("127.0.0.1", self.target)

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            there, back = await self._connect()
        except ConnectionError:
            writer.close()
            return
        for source, sink in ((reader, back), (there, writer)):
            pipe = asyncio.create_task(self._pipe(source, sink, source is reader))
            self._pipes.add(pipe)
            pipe.add_done_callback(self._pipes.discard)

    async def _pipe(
        self, source: asyncio.StreamReader, sink: asyncio.StreamWriter, to_target: bool
    ) -> None:
        captured = bytearray()
        if self.capture is not None:
            self.capture.append(captured)
        try:
            while data := await source.read(1 << 16):
                if self.capture is not None:
                    captured += data
                await asyncio.sleep(self.delay_s)
                await self._open.wait()
                sink.write(self.alter(data, to_target))
                await sink.drain()
        except ConnectionError:
            pass  # the other direction ends, too
        finally:
            sink.close()
