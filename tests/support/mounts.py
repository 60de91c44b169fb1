# SPDX-License-Identifier: BSD-3-Clause
"""The kernel's file systems on volumes, where it has no NBD: nbdfuse and a loop device."""

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from support.tools import run
from support.waiting import LIMIT_S, wait_until


def missing() -> str | None:
    """Why there are none; None: there are."""
    known = Path("/proc/filesystems").read_text().split()
    if os.geteuid() != 0 or not Path("/dev/loop-control").exists():
        return "mounting needs root and loop devices"
    programs = ("nbdfuse", "mkfs.xfs", "mkfs.ext4")
    lacking = [p for p in programs if shutil.which(p) is None]
    lacking += [kind for kind in ("ext4", "xfs") if kind not in known]
    return f"there is no {lacking[0]}" if lacking else None


@contextlib.contextmanager
def device(uri: str, folder: Path, *options: str) -> Iterator[str]:
    """A volume as a block device."""
    folder.mkdir(parents=True)
    file = folder / "nbd"
    with subprocess.Popen(["nbdfuse", str(folder), uri]) as nbdfuse:
        try:
            wait_until(file.exists, "the volume as a file")
            loop = run("losetup", "--find", "--show", *options, file).stdout.strip()
            try:
                yield loop
            finally:
                run("losetup", "--detach", loop)
        finally:
            run("umount", "--lazy", folder)
            folder.rmdir()  # also unmounts the copies in other tests' mount namespaces
            nbdfuse.wait(LIMIT_S)


@contextlib.contextmanager
def mounted(loop: str, kind: str, folder: Path) -> Iterator[Path]:
    folder.mkdir(parents=True)
    options = "nouuid" if kind == "xfs" else "defaults"
    run("mount", "-t", kind, "-o", options, loop, folder)
    try:
        yield folder
    finally:
        run("umount", folder)
        folder.rmdir()
