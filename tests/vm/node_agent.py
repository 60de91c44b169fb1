# SPDX-License-Identifier: BSD-3-Clause
"""Runs in a guest. On one TCP port it relays gRPC to the CSI socket and runs shell commands."""

import asyncio
import contextlib
import json
import sys

PORT, SOCKET = int(sys.argv[1]), sys.argv[2]


async def pump(reader, writer):
    with contextlib.suppress(OSError), contextlib.closing(writer):
        while data := await reader.read(1 << 16):
            writer.write(data)


async def serve(reader, writer):
    line = await reader.readline()
    with contextlib.suppress(OSError), contextlib.closing(writer):
        if line.startswith(b"PRI "):
            from_driver, to_driver = await asyncio.open_unix_connection(SOCKET)
            to_driver.write(line)
            await asyncio.gather(pump(reader, to_driver), pump(from_driver, writer))
        elif line:
            process = await asyncio.create_subprocess_exec(
                *("bash", "-ec", json.loads(line)),
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.STDOUT,
            )
            output = (await process.communicate())[0].decode(errors="replace")
            writer.write(json.dumps([process.returncode, output]).encode())


async def main():
    server = await asyncio.start_server(serve, port=PORT)
    print("the agent listens", flush=True)
    await server.serve_forever()


asyncio.run(main())
