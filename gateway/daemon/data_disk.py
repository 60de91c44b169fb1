# SPDX-License-Identifier: BSD-3-Clause
"""Keeps a unit from starting on the root file system in place of a disk that is not mounted."""

import json
import os
import pwd
import subprocess
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

from gateway import filestat
from gateway.errors import ConfigError, UnavailableError
from gateway.security.directory import SERVICE_USER
from gateway.security.identity import replace_file

RECORDS = Path("/var/lib/copygate-disks")
"""For each data directory, a file with the mount point on which it was last used."""
STORE_FILE = "identity"
"""Every chunkserver's data directory has it."""


@dataclass(frozen=True, slots=True)
class Mount:
    target: Path
    kind: str
    options: tuple[str, ...] = ()


def mounts(*, fstab: bool = False) -> list[Mount]:
    """The machine's mounts, or those that /etc/fstab makes at boot.

    Not this process's own: in a unit, each of ReadWritePaths= is a mount point too.
    """
    command = ["findmnt", "--list", "--json", "--output=TARGET,FSTYPE,OPTIONS"]
    command.append("--fstab" if fstab else "--task=1")
    listed = subprocess.run(command, capture_output=True, check=False).stdout
    found = (
        Mount(Path(one["target"]), one["fstype"], tuple((one["options"] or "").split(",")))
        for one in json.loads(listed or "{}").get("filesystems", ())
    )
    return [one for one in found if "noauto" not in one.options]


def needed_to_boot(directories: Iterable[Path], fstab: Sequence[Mount]) -> list[Path]:
    """The mount points of `directories` without which systemd enters its emergency mode."""
    found = (mount_of(directory, fstab) for directory in directories)
    needed = {one.target for one in found if not {"nofail", "_netdev"}.intersection(one.options)}
    return sorted(needed - {Path("/"), Path("/var")})


def mount_of(path: Path, among: Iterable[Mount]) -> Mount:
    """The innermost mount that contains a resolved path."""
    above = [Mount(Path("/"), ""), *(one for one in among if path.is_relative_to(one.target))]
    return max(reversed(above), key=lambda one: len(one.target.parts))


def mount_unit(target: Path) -> str:
    command = ["systemd-escape", "--path", "--suffix=mount", str(target)]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


def record_of(data: Path) -> Path:
    return RECORDS / quote(str(data), safe="")


def prepare(data: Path) -> Path:
    """Checks the disk of a data directory, and creates the directory for the units' user.

    Returns the mount point. If the disk is missing, this asks systemd to mount it, and raises
    UnavailableError.
    """
    record, real, present = record_of(data), data.resolve(), mounts()
    recorded = Path(record.read_text().removesuffix("\n")) if filestat.exists(record) else Path("/")
    missing = {recorded, mount_of(real, mounts(fstab=True)).target}
    for target in sorted(missing - {Path("/"), *(one.target for one in present)}):
        command = ["systemctl", "start", "--no-block", mount_unit(target)]
        subprocess.run(command, capture_output=True, check=False)
        raise UnavailableError(
            f"the disk of {data} is not mounted at {target}",
            hint=f"mount it, and list it in /etc/fstab; if the data has moved, delete {record}",
        )
    if filestat.is_file(real.parent / STORE_FILE) and not filestat.exists(real / STORE_FILE):
        raise ConfigError(
            f"{data} would be a new, empty store inside the store {data.parent}",
            hint=f"to serve the existing chunks, set DATA={data.parent} in the unit's .env file "
            "in /etc/copygate",
        )
    _make_parents(real)
    real.mkdir(mode=0o700, exist_ok=True)
    if real.stat().st_uid != pwd.getpwnam(SERVICE_USER).pw_uid:
        give_to_service(data)
    target = mount_of(real, present).target
    if target != recorded:
        _make_parents(record)
        replace_file(record, f"{target}\n".encode(), 0o644)
    return target


def give_to_service(directory: Path) -> None:
    """Gives a tree to the units' user. It follows no link, which that user could have planted."""
    user = pwd.getpwnam(SERVICE_USER)
    top = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        if Path(f"/proc/self/fd/{top}").readlink() != directory:
            raise ConfigError(
                f"{directory} is behind a symbolic link, and does not belong to {SERVICE_USER}",
                hint=f"run: chown -R {SERVICE_USER}: {directory}/",
            )
        for _, directories, files, inside in os.fwalk(dir_fd=top):
            for name in (*directories, *files):
                os.chown(name, user.pw_uid, user.pw_gid, dir_fd=inside, follow_symlinks=False)
        os.fchmod(top, 0o700)
        os.fchown(top, user.pw_uid, user.pw_gid)  # last, so that an interruption repeats it all
    finally:
        os.close(top)


def _make_parents(path: Path) -> None:
    for directory in reversed(path.parents):
        if not filestat.is_dir(directory):
            directory.mkdir(exist_ok=True)
            directory.chmod(0o755)  # whatever the umask
