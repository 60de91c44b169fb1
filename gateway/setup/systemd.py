# SPDX-License-Identifier: BSD-3-Clause
"""The calls of systemctl."""

import subprocess
from collections.abc import Sequence

from gateway.errors import CopygateError, DeadlineError

START_S = 900
"""A chunkserver's start includes the replay of its log."""


def systemctl(*words: str) -> str:
    """The last word is a unit, if the command takes any."""
    hint = f"see `journalctl -u {words[-1]}`, then repeat the command"
    try:
        done = subprocess.run(
            ["systemctl", *words], capture_output=True, text=True, check=False, timeout=START_S
        )
    except subprocess.TimeoutExpired as error:
        raise DeadlineError(f"systemctl {' '.join(words)} takes too long", hint=hint) from error
    if done.returncode:
        reason = done.stderr.strip().partition("\n")[0]
        raise CopygateError(f"systemctl {' '.join(words)} failed: {reason}", hint=hint)
    return done.stdout


def active_units() -> frozenset[str]:
    """Copygate's services that run, or try to."""
    options = "--plain", "--no-legend", "--full", "--state=active,activating"
    lines = systemctl("list-units", *options, "copygate*.service").splitlines()
    return frozenset(line.split()[0] for line in lines)


def started_s(unit: str) -> int:
    """When a running unit has started, in seconds since 1970."""
    shown = systemctl("show", "--timestamp=unix", "--value", "-pExecMainStartTimestamp", unit)
    return int(shown.strip().removeprefix("@") or 0)


def start(unit: str) -> None:
    """A unit that already runs may have an earlier configuration, so it is restarted."""
    systemctl("enable", unit)
    systemctl("restart", unit)


def run(unit: str, properties: Sequence[str], command: Sequence[str]) -> None:
    """Starts a command as a unit that disappears when it ends."""
    options = ["--quiet", "--collect", f"--unit={unit}", *(f"--property={p}" for p in properties)]
    done = subprocess.run(
        ["systemd-run", *options, *command], capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise CopygateError(f"cannot start {unit}: {done.stderr.strip()}")
