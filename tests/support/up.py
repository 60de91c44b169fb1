# SPDX-License-Identifier: BSD-3-Clause
"""`copygate up` as its user starts it."""

import json
from pathlib import Path
from typing import Any

from support.process import Daemon
from support.tools import CLEAN_ENV, COPYGATE, copygate_json


class Up:
    """`copygate up` with the volume "disk", in a process of its own."""

    def __init__(self, folder: Path, *options: str) -> None:
        folder.mkdir(exist_ok=True)
        self.folder = folder
        self.answer = folder / "up.log"
        self.daemon = Daemon(
            "up",
            [
                *(COPYGATE, "--json", "up", "--data", str(folder / "data"), "--wal-size", "64M"),
                *("--volume", "disk:1G", *options),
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

    def status(self) -> dict[str, Any]:
        """`copygate status`."""
        where = ("--mds", self.ready["mds"], "--mds-grpc", self.ready["mds_grpc"])
        return dict(copygate_json(*where, "status"))

    def __enter__(self) -> "Up":
        self.daemon.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.daemon.kill()
