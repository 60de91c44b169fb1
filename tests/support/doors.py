# SPDX-License-Identifier: BSD-3-Clause
"""The doors by which volumes are served over NBD. What one of them does all have to do: a test that
takes the fixture `door` runs with each."""

import tempfile
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType

from support import nbdkit
from support.process import Daemon, tail, unix_accepts
from support.tools import CLEAN_ENV, COPYGATE

DOORS = ("core", "c", "python")
"""The core's own server, and nbdkit with either plugin."""

PLUGINS = DOORS[1:]


def choice(door: str) -> list[str]:
    """The options of `copygate nbd serve` and `copygate up` that choose the door."""
    return ["--plugin", door] if door in PLUGINS else []


def _own_server(socket: Path, options: dict[str, str], *, read_only: bool) -> list[str]:
    """`copygate nbd serve` for options as nbdkit's plugins have them."""
    given = {f"--{key}": options.get(key) for key in ("mds", "owner", "default")}
    flags = {"--read-only": read_only, "--shared": options.get("shared") == "yes"}
    return [
        *(COPYGATE, "nbd", "serve", "--listen", f"unix:{socket}"),
        *(word for name, value in given.items() if value is not None for word in (name, value)),
        *(name for name, wanted in flags.items() if wanted),
        *([options["volume"]] if "volume" in options else []),
    ]


class Server:
    """One that runs on a unix socket, in the foreground; `with Server(...) as server`. The options
    are nbdkit's, KEY=VALUE. `flags` are for nbdkit itself."""

    def __init__(
        self,
        folder: Path,
        door: str,
        *options: str,
        read_only: bool = False,
        flags: Sequence[str] = (),
    ) -> None:
        self._sockets = tempfile.TemporaryDirectory(prefix="cg-", dir="/tmp")
        self.socket = Path(self._sockets.name) / "nbd"
        self.log = folder / f"{door}-{Path(self._sockets.name).name}.log"
        if door in PLUGINS:
            flags = ["-f", "-U", str(self.socket), *(["-r"] if read_only else []), *flags]
            command = nbdkit.command(door, *options, nbdkit=flags)
        else:
            given = dict(option.split("=", 1) for option in options)
            command = _own_server(self.socket, given, read_only=read_only)
        self.daemon = Daemon(
            f"{door} server", command, self.log, lambda: unix_accepts(self.socket), env=CLEAN_ENV
        )

    def uri(self, export: str = "") -> str:
        """The NBD URI of an export."""
        return f"nbd+unix:///{export}?socket={self.socket}"

    def logged(self) -> str:
        """What it has said so far."""
        return tail(self.log, 1000)

    def __enter__(self) -> Server:
        self.daemon.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.daemon.stop()
        self._sockets.cleanup()
