# SPDX-License-Identifier: BSD-3-Clause
"""Who may open a file that holds a volume's data: its owner, and a group that shares its directory.

A directory is shared if its group has a permission that other users lack, as with 0770, 0775 and
0750, but not with 0755 or /tmp. The umask plays no part. Create an entry with FILE or DIRECTORY,
and then call `inherit`.
"""

import contextlib
import os
import stat
from pathlib import Path

FILE = 0o600
DIRECTORY = 0o700


def inherit(entry: int | Path, model: os.stat_result, *, owner: int = -1) -> None:
    """Closes `entry` to all but its owner and the group that shares `model`. Root gives it to
    `owner`. A share may fix owners and modes itself, so failures are ignored."""
    group_bits = model.st_mode & stat.S_IRWXG
    is_shared = bool(group_bits & ~((model.st_mode & stat.S_IRWXO) << 3))
    found = os.stat(entry)  # noqa: PTH116 - it may be a descriptor
    if os.geteuid() != 0 or owner == found.st_uid:
        owner = -1
    group = found.st_gid
    if owner != -1 or (is_shared and group != model.st_gid):
        with contextlib.suppress(OSError):
            os.chown(entry, owner, model.st_gid)
            group = model.st_gid
    if not is_shared or group != model.st_gid:
        group_bits = 0
    if stat.S_ISDIR(found.st_mode):
        mode = DIRECTORY | group_bits | (model.st_mode & stat.S_ISGID)
    else:
        mode = FILE | (group_bits & ~stat.S_IXGRP)
    if mode != stat.S_IMODE(found.st_mode):
        with contextlib.suppress(OSError):
            os.chmod(entry, mode)  # noqa: PTH101


def close_old(directory: int, model: os.stat_result) -> None:
    """Closes a directory whose mode an earlier release left to the umask."""
    if os.fstat(directory).st_mode & stat.S_IRWXO == stat.S_IROTH | stat.S_IXOTH:
        inherit(directory, model)
