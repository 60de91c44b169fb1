# SPDX-License-Identifier: BSD-3-Clause
"""A daemon's folder: made for its user alone, and held by one daemon at a time."""

import contextlib
import fcntl
import os
from collections.abc import Iterator
from pathlib import Path

from gateway.errors import BusyError, InvalidArgumentError

HOLDER_MAX = 32
"""Bytes of the lock file: its holder's pid."""


def make_folder(path: Path, what: str, option: str | None = "--data") -> Path:
    """Makes a folder for this user alone, if it is not there; returns its absolute path. `option`
    chooses the path, for the hints of errors; None: the path is fixed."""
    path = path.expanduser().absolute()
    try:
        path.mkdir(parents=True, exist_ok=True, mode=0o700)
    except (FileExistsError, NotADirectoryError) as error:
        raise InvalidArgumentError(
            f"{what} is not a directory",
            context={"path": path},
            hint=f"choose another path with {option}" if option else "remove the file in its path",
        ) from error
    except OSError as error:
        raise InvalidArgumentError(
            f"cannot create {what}: {error.strerror}",
            context={"path": path},
            hint=_writable_hint(option),
        ) from error
    return path


def _writable_hint(option: str | None) -> str:
    if option is None:
        return "make the path writable for this user"
    return f"choose a writable directory with {option}"


def hold(folder: Path, what: str, option: str | None = "--data") -> int:
    """Takes a folder for this process: a second daemon on it is refused (BusyError).

    The lock is the returned descriptor's: close it to give the folder back. The kernel does when we
    die.
    """
    try:
        descriptor = os.open(folder / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise InvalidArgumentError(
            f"cannot write to {what}: {error.strerror}",
            context={"path": folder},
            hint=_writable_hint(option),
        ) from error
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        holder = os.read(descriptor, HOLDER_MAX).decode(errors="replace").strip()
        os.close(descriptor)
        alternative = f", or choose another directory with {option}" if option else ""
        raise BusyError(
            f"{what} is in use by another copygate process",
            context={"path": folder, "pid": holder or "unknown"},
            hint=f"stop that process{alternative}",
        ) from error
    except OSError:
        os.close(descriptor)
        raise
    # Written over in place, and of no importance: the disk may be full.
    with contextlib.suppress(OSError):
        os.pwrite(descriptor, f"{os.getpid()}\n".ljust(HOLDER_MAX).encode(), 0)
    return descriptor


@contextlib.contextmanager
def exclusive(folder: Path, what: str, option: str = "--data") -> Iterator[None]:
    """Holds a folder meanwhile."""
    descriptor = hold(folder, what, option)
    try:
        yield
    finally:
        # The file stays: removing it would let two hold "the" lock, one of them a deleted file.
        os.close(descriptor)
