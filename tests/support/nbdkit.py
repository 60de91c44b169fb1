# SPDX-License-Identifier: BSD-3-Clause
"""nbdkit with our plugins, started directly: what `copygate nbd serve` does not show."""

import subprocess
from collections.abc import Sequence

from gateway.nbd.nbdkit import find_plugin
from support.tools import CLEAN_ENV
from support.waiting import LIMIT_S


def command(plugin: str, *options: str, nbdkit: Sequence[str] = ()) -> list[str]:
    """nbdkit's command line: its own options first, the plugin ("c" or "python"), the plugin's."""
    return ["nbdkit", *nbdkit, *find_plugin(plugin), *options]


def refused(plugin: str, *options: str) -> str:
    """Starts nbdkit, which must end with an error; returns what it said."""
    done = subprocess.run(
        command(plugin, *options, nbdkit=("-U", "-", "--run", "exit 77")),
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        check=False,
        env=CLEAN_ENV,
    )
    assert done.returncode == 1, f"ended with {done.returncode}\n{done.stderr}"
    assert "Traceback" not in done.stderr
    return done.stderr
