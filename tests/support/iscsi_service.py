# SPDX-License-Identifier: BSD-3-Clause
"""`copygate iscsi serve` as a test drives it, and the commands that go with it."""

import json
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from support.forked import copygate_after
from support.process import Daemon, free_port
from support.stack import Stack, processes_of
from support.tools import COPYGATE, run
from support.waiting import LIMIT_S

PREFIX = "iqn.2026-11.io.copygate"
READY = "runs until you press Ctrl-C"
FREQUENT_S = 1.0
FREQUENT_CHECKS = f"""
from gateway.iscsi import activation, gateway, placement, space
gateway.FOLLOW_S = activation.CHECK_S = placement.CHECK_S = space.CHECK_S = {FREQUENT_S}
"""
"""A prelude that shortens the pauses between a gateway's reports and checks, but no deadline."""


class Iscsi:
    """`copygate iscsi serve` of a store, in a folder of its own, and the commands that go with
    it."""

    def __init__(self, stack: Stack, name: str = "g1", prelude: str = "") -> None:
        """`prelude` is Python code that the gateway runs first."""
        self.stack = stack
        self.name = name
        # Unix socket paths hold 107 bytes at most.
        self.folder = Path(tempfile.mkdtemp(prefix="cg-", dir="/tmp"))
        self.log = stack.folder / f"iscsi-{name}.log"
        self.daemon = Daemon(
            f"iscsi-{name}",
            [
                *(copygate_after(prelude) if prelude else [COPYGATE]),
                *("--mds", stack.mds_address, "--mds-grpc"),
                *(f"127.0.0.1:{stack.grpc_port}", "iscsi", "serve"),
                *("--gateway", name, "--run-dir", str(self.folder)),
            ],
            self.log,
            lambda: READY in self.log.read_text().rpartition("\n--- ")[2],
            env=stack.env,
        )

    def command(self, *words: str, status: int | None = 0) -> subprocess.CompletedProcess[str]:
        done: subprocess.CompletedProcess[str] = self.stack.copygate(
            "iscsi", *words, "--run-dir", str(self.folder), status=status
        )
        return done

    def export(self, volume: str, *words: str, status: int | None = 0) -> dict[str, Any]:
        if "--portal" not in words:
            words = (*words, "--portal", f"127.0.0.1:{free_port()}")
        return self.export_as_is(volume, *words, status=status)

    def export_as_is(self, volume: str, *words: str, status: int | None = 0) -> dict[str, Any]:
        done = self.command(
            "export", volume, "--gateway", self.name, *words, "--json", status=status
        )
        answer: dict[str, Any] = json.loads(done.stdout)
        return answer

    def exports(self) -> dict[str, Any]:
        """What `list` shows, by the first volume's name."""
        found = json.loads(self.command("list", "--json").stdout)["exports"]
        return {item["luns"][0]["volume"].strip("/"): item for item in found}

    def state(self, volume: str) -> str:
        (gateway,) = self.exports()[volume]["gateways"]
        return f"{gateway['state']}: {gateway['reason']}"

    def state_of(self, volume: str) -> str:
        """How this one of several gateways serves a volume."""
        found = self.exports()[volume]["gateways"]
        return next(str(g["state"]) for g in found if g["gateway"] == self.name)

    def tgtds(self) -> list[int]:
        """The pids of this gateway's tgtd processes."""
        return [
            pid
            for pid in processes_of(self.daemon.pid)
            if Path(f"/proc/{pid}/comm").read_text() == "tgtd\n"
        ]

    def close(self) -> None:
        if self.daemon.running:
            self.daemon.stop()
        shutil.rmtree(self.folder, ignore_errors=True)


def secret_file(folder: Path, secret: str) -> str:
    path = folder / f"{len(list(folder.iterdir()))}.secret"
    path.write_text(f"{secret}\n")
    path.chmod(0o600)
    return str(path)


def reaches(portal: str, volume: str = "a", lun: int = 1, login: str = "", who: str = "x") -> bool:
    """Whether an initiator can log in and read the unit's capacity."""
    url = f"iscsi://{login}{portal}/{PREFIX}:{volume}/{lun}"
    words = ["iscsi-readcapacity16", "-i", f"iqn.2026-11.test:{who}", url]
    done = run(*words, status=None, timeout=LIMIT_S)
    return done.returncode == 0 and "Total size:" in done.stdout
