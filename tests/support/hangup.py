# SPDX-License-Identifier: BSD-3-Clause
"""A loopback server that closes every connection and counts them.

A client pauses between its attempts, so their number shows for how long it tried. A slow machine
can only lower that number.
"""

import contextlib
import socket
import threading
from collections.abc import Iterator
from dataclasses import dataclass


@dataclass
class Attempts:
    """Where the server listens, and how many connections it has closed."""

    address: str
    count: int = 0


@contextlib.contextmanager
def hanging_up() -> Iterator[Attempts]:
    """Runs the server in a thread."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        attempts = Attempts(f"127.0.0.1:{listener.getsockname()[1]}")

        def serve() -> None:
            with contextlib.suppress(OSError):  # shutdown() ends accept()
                while True:
                    connection, _ = listener.accept()
                    attempts.count += 1
                    connection.close()

        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield attempts
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()
