# SPDX-License-Identifier: BSD-3-Clause
"""Runs the system's programs for devices and file systems.

IO on a device can block for as long as the cluster is unreachable, and cannot be interrupted. Only
child processes do such IO, so the driver can always be restarted.
"""

import os
import shutil
import subprocess
from collections.abc import Container
from pathlib import Path

from gateway.csi.status import PreconditionError
from gateway.errors import CopygateError

OUTPUT_MAX = 600


def run(
    program: str, *arguments: str | Path, accept: Container[int] = (0,)
) -> subprocess.CompletedProcess[str]:
    """Raises CopygateError unless the exit status is in `accept`. The error omits the arguments,
    because mount options can be secret."""
    path = shutil.which(program, path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin")
    if path is None:
        raise PreconditionError(
            f"the program {program} is not installed",
            hint="a node needs e2fsprogs, xfsprogs, mount and util-linux",
        )
    done = subprocess.run(
        [path, *arguments],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        errors="replace",
        env={**os.environ, "LC_ALL": "C"},
        check=False,
    )
    if done.returncode not in accept:
        output = " ".join(f"{done.stdout} {done.stderr}".split())[-OUTPUT_MAX:]
        raise CopygateError(f"{program} failed with status {done.returncode}: {output}")
    return done
