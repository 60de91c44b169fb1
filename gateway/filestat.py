# SPDX-License-Identifier: BSD-3-Clause
"""Tests of a path that raise OSError when they cannot tell.

`Path.exists`, `is_dir`, `is_file` and `glob` take every error for a missing file. A store on a disk
that fails would then look new, and a backup on an unreachable share would look empty.
"""

import errno
import stat
from pathlib import Path

_ABSENT = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def _mode(path: Path, *, follow_symlinks: bool = True) -> int:
    try:
        return path.stat(follow_symlinks=follow_symlinks).st_mode
    except OSError as error:
        if error.errno not in _ABSENT:
            raise
    except ValueError:  # no file has a NUL in its name
        pass
    return 0


def exists(path: Path) -> bool:
    return _mode(path) != 0


def is_dir(path: Path) -> bool:
    return stat.S_ISDIR(_mode(path))


def is_file(path: Path) -> bool:
    return stat.S_ISREG(_mode(path))


def is_symlink(path: Path) -> bool:
    return stat.S_ISLNK(_mode(path, follow_symlinks=False))


def matching(directory: Path, pattern: str) -> list[Path]:
    """The entries with a matching name, sorted. A missing or forbidden directory has none."""
    try:
        return sorted(path for path in directory.iterdir() if path.match(pattern))
    except FileNotFoundError, NotADirectoryError, PermissionError:
        return []
