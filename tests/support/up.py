# SPDX-License-Identifier: BSD-3-Clause
"""`copygate up` as its user starts it."""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from support.process import Daemon
from support.tools import CLEAN_ENV, COPYGATE, copygate


class Up:
    """`copygate up` with the volume "disk", in a process of its own."""

    def __init__(
        self,
        folder: Path,
        *options: str,
        volumes: Sequence[str] = ("disk:1G",),
        config: Path | None = None,
    ) -> None:
        folder.mkdir(exist_ok=True)
        self.folder = folder
        self.answer = folder / "up.log"
        self.daemon = Daemon(
            "up",
            [
                *(COPYGATE, *(("--config", str(config)) if config else ())),
                *("--json", "up", "--data", str(folder / "data"), "--wal-size", "64M"),
                *(word for volume in volumes for word in ("--volume", volume)),
                *options,
            ],
            self.answer,
            lambda: bool(self._ready()),
            env=CLEAN_ENV,
        )

    def _ready(self) -> dict[str, Any]:
        """What it printed when it was ready; nothing before that."""
        said = self.answer.read_text().rpartition("\n--- ")[2] if self.answer.exists() else ""
        begin, end = said.find("\n{\n"), said.find("\n}\n")
        return dict(json.loads(said[begin : end + 3])) if 0 <= begin < end else {}

    @property
    def ready(self) -> dict[str, Any]:
        """What it said when it was ready."""
        return self._ready()

    @property
    def uri(self) -> str:
        """Where the volume is."""
        return str(self.ready["volumes"]["disk"])

    def copygate(self, *arguments: str | Path, **kwargs: Any) -> Any:
        """Runs `copygate` against this cluster."""
        where = ("--mds", self.ready["mds"], "--mds-grpc", self.ready["mds_grpc"])
        return copygate(*where, *arguments, **kwargs)

    def status(self) -> dict[str, Any]:
        """`copygate status`."""
        return dict(json.loads(self.copygate("status", "--json").stdout))

    def __enter__(self) -> Up:
        self.daemon.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.daemon.kill()
