# SPDX-License-Identifier: BSD-3-Clause
import os

DEPTH: int
IO_MAX: int

def control(command: int, device: int, buffer: bytearray, data: int) -> int: ...
def set_log(level: str) -> None: ...

class Server:
    size: int
    seen: bytes
    read_only: bool
    def __init__(
        self,
        volume: str,
        *,
        mds: str,
        owner: str,
        root_password: str | None = None,
        identity: str | os.PathLike[str] | None = None,
        read_only: bool = False,
        lost: bool = False,
        seen: bytes = b"",
        timeout_s: int | None = None,
    ) -> None: ...
    def take(self, device: int) -> None: ...
    def run(self) -> None: ...
    def stop(self) -> None: ...
