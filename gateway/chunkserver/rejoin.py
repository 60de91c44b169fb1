# SPDX-License-Identifier: BSD-3-Clause
"""A folder that must not take part any more becomes an empty one, which gets its replicas anew.

It may be interrupted at any point: the mark that is written first says so until all is done, and a
folder with it is not served.
"""

import shutil
import uuid
from pathlib import Path

from gateway import filestat
from gateway.chunkserver.files import replace, sync_folder
from gateway.chunkserver.identity import FILE, Identity, encode
from gateway.daemon import audit
from gateway.errors import ConfigError, InvalidArgumentError
from gateway.proto import cluster_pb2 as cl

MARK = "rejoin"
FORMAT = "format"
FORMAT_MAGIC = b"CGGFOFMT"
KEPT = {"lock", "lost+found", MARK}


def disk_of(folder: Path) -> str:
    """The uuid of the disk that the folder is, or was when this was interrupted. Raises
    InvalidArgumentError for a folder that is no chunkserver's."""
    if filestat.exists(folder / MARK):
        return Identity(folder, MARK).record.replaces
    try:
        data = (folder / FORMAT).read_bytes()
    except OSError:
        data = b""
    if data[:8] != FORMAT_MAGIC or len(data) < 32:
        raise InvalidArgumentError(
            "the directory is not a chunkserver's data directory",
            context={"folder": folder, "missing": FORMAT},
        )
    return str(uuid.UUID(bytes=data[16:32]))


def check_whole(folder: Path) -> None:
    """Raises ConfigError for a folder that is on its way to become an empty one."""
    if filestat.exists(folder / MARK):
        raise ConfigError(
            "`copygate rejoin` was interrupted while it was emptying the data directory",
            context={"folder": folder},
            hint=f"run it again: copygate rejoin {folder}",
        )


def empty(folder: Path, *, replaces: str | None) -> None:
    """Deletes everything in the folder but the audit log; the caller holds its lock. Its next start
    registers it as a new disk, which gets the replicas of the disk ``replaces``."""
    replace(folder / MARK, 2 * encode(1, cl.StoredIdentity(replaces=replaces)))
    # Without it no version of the program takes the folder for a chunkserver's.
    (folder / FORMAT).unlink(missing_ok=True)
    sync_folder(folder)
    for entry in folder.iterdir():
        if entry.name in KEPT or entry.name.startswith(audit.FILE_NAME):
            continue
        if filestat.is_dir(entry) and not filestat.is_symlink(entry):
            shutil.rmtree(entry)
        else:
            entry.unlink()
    sync_folder(folder)
    (folder / MARK).rename(folder / FILE)
    sync_folder(folder)
