# SPDX-License-Identifier: BSD-3-Clause
"""A Stack of any build. The current library refuses an MDS before 0.7.0, so this avoids it."""

import json
from pathlib import Path
from typing import Any

from support.stack import Stack
from support.tools import run
from support.waiting import wait_until


class BuildStack(Stack):
    """Its daemons run `program`, which also waits for them and creates the volumes."""

    def __init__(self, folder: Path, program: Path, **options: Any) -> None:
        super().__init__(folder, **options)
        self.install(program)

    def install(self, program: Path) -> None:
        """Takes effect at each daemon's next start."""
        self._program = program
        for daemon in (self.mds, *self.chunkservers):
            daemon.argv[0] = str(program)

    def wait_for_leaders(self) -> None:
        def are_led() -> bool:
            found = json.loads(self._run("--json", "status", status=None) or "{}").get("copysets")
            return bool(found and found["count"] and not found["leaderless"])

        wait_until(are_led, "leaders of all copysets")

    def create_volume(self, name: str, size: str) -> None:
        self._run("volume", "create", name, size)

    def _run(self, *words: str, status: int | None = 0) -> str:
        return run(self._program, *self._mds_options, *words, env=self.env, status=status).stdout
