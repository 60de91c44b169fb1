# SPDX-License-Identifier: BSD-3-Clause
from collections.abc import Sequence
from pathlib import Path

FORMAT: int

def default_clients_file(listener: int) -> str: ...
def set_log(level: str) -> None: ...

class Server:
    def __init__(
        self,
        listeners: Sequence[int],
        *,
        mds: str,
        owner: str,
        root_password: str | None = None,
        identity: str | None = None,
        volume: str | None = None,
        default: str | None = None,
        read_only: bool = False,
        shared: bool = False,
        timeout_s: int | None = None,
        home: object = None,
        legacy: tuple[bytes, list[int]] | None = None,
        clients_file: Path | None = None,
        relayed: bool = False,
        allow_remote: bool = False,
    ) -> None: ...
    def metrics(self) -> str: ...
    def pass_on(self) -> tuple[bytes, list[int]]: ...
    def resume(self) -> None: ...
    def leave(self) -> None: ...
    def stop(self) -> None: ...
