# SPDX-License-Identifier: BSD-3-Clause
"""An embedded cluster (`copygate up`) of any build, with options that every release accepts."""

import json
from pathlib import Path
from typing import Any

from compat.releases import Build
from support.process import Daemon, tail
from support.tools import CLEAN_ENV
from support.waiting import LIMIT_S, wait_until

# The first release listens on fixed ports by default.
FREE_PORTS = (
    *("--mds-listen", "127.0.0.1:0", "--grpc-listen", "127.0.0.1:0"),
    *("--chunkserver-listen", "127.0.0.1:0"),
)


class Embedded:
    """Runs inside a `with` block. `ready` is the JSON document that `up` printed."""

    def __init__(self, build: Build, directory: Path, *options: str) -> None:
        directory.mkdir(exist_ok=True)
        self.data = directory / "data"
        self.ready: dict[str, Any] = {}
        self.daemon = Daemon(
            "up",
            [str(build.copygate), "--json", "up", "--data", str(self.data), *options],
            directory / "up.log",
            lambda: True,
            env=CLEAN_ENV,
        )

    @property
    def client_options(self) -> list[str]:
        """The options that direct a command to this cluster."""
        return ["--mds", self.ready["mds"], "--mds-grpc", self.ready["mds_grpc"]]

    def stop(self) -> None:
        """Shuts the cluster down cleanly."""
        assert self.daemon.stop(LIMIT_S) == 0, tail(self.daemon.log)

    def _read_ready(self) -> dict[str, Any]:
        assert self.daemon.running, f"copygate up exited:\n{tail(self.daemon.log)}"
        output = self.daemon.log.read_text().rpartition("\n--- ")[2]
        begin, end = output.find("\n{\n"), output.find("\n}\n")
        document = dict(json.loads(output[begin : end + 3])) if 0 <= begin < end else {}
        return {} if "error" in document else document

    def __enter__(self) -> Embedded:
        self.daemon.launch()
        try:
            self.ready = wait_until(self._read_ready, "copygate up to be ready")
        except BaseException:
            self.daemon.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.daemon.kill()
