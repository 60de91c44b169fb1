# SPDX-License-Identifier: BSD-3-Clause
"""A file system's objects as files in a directory, which may be on a share.

All access is relative to a descriptor of DATA/UUID that was opened with the marker in it. So the
share is busy, and nothing is written below an empty mount point. New entries take their owner
from that directory, which is private unless an administrator shares it with a group.
"""

import contextlib
import ctypes
import errno
import os
import re
import secrets
import shutil
import stat
import threading
import weakref
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from gateway import filestat, private_files
from gateway.errors import (
    AccessError,
    CopygateError,
    InvalidArgumentError,
    NoSpaceError,
    NotFoundError,
    StorageError,
)
from gateway.fs.data.backend import Bytes, PassingError
from gateway.fs.data.store import MARKER, wrong_place
from gateway.fs.data.threads import Threads
from gateway.fs.layout import Span
from gateway.proto import fs_pb2 as pb

_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY
_PART = re.compile(r".*#\d+")
"""The name of a file while it is written."""
_UNSUPPORTED = (errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP)
_NO_LINKS = (errno.EPERM, errno.EACCES, errno.EMLINK, *_UNSUPPORTED)
_ABSENT = (FileNotFoundError, NotADirectoryError, IsADirectoryError)
_PASSING = (errno.ESTALE, errno.ETIMEDOUT, errno.EAGAIN, errno.ENOENT, errno.ENOTEMPTY)
"""The last two: the deletion of a directory has met the creation of a file in it."""
_RENAME_NOREPLACE = 1
_SYNCED_MAX = 1024


class _Pin:
    """An open directory. Threads use copies of the descriptor, so it can be closed at any time."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        self.close = weakref.finalize(self, os.close, descriptor)
        self.close.atexit = False
        self.identity = os.fstat(descriptor)


class Directory:
    """A Store. Only its threads touch the directory, which can hang."""

    def __init__(self, system: pb.FileSystem) -> None:
        self._system = system
        self._path = Path(system.data, system.uuid)
        self._threads = Threads()
        self._lock = threading.Lock()
        self._pin: _Pin | None = None
        self._is_closed = False
        self._synced: set[str] = set()

    async def prepare(self) -> None:
        def make() -> None:
            with self._explained("create the directory", "."):
                if filestat.exists(self._path.parent) and not filestat.is_dir(self._path.parent):
                    raise InvalidArgumentError(
                        "the data store is not a directory", context={"target": self._system.data}
                    )
                self._path.parent.mkdir(0o700, parents=True, exist_ok=True)
                self._path.mkdir(0o700, exist_ok=True)
                with _closing(os.open(self._path, _DIRECTORY)) as root:
                    self._create(root, MARKER, self._system.name.encode())
                    _sync(root, "..")

        await self._threads.run(make)

    async def create(self, name: str, data: Bytes) -> bool:
        return await self._run("write", name, lambda root: self._create(root, name, data))

    async def get(self, name: str, span: Span | None = None) -> Bytes | None:
        def read(root: int) -> bytes | None:
            with (
                contextlib.suppress(*_ABSENT),
                _closing(os.open(name, os.O_RDONLY, dir_fd=root)) as descriptor,
                os.fdopen(descriptor, "rb", closefd=False) as file,
            ):
                file.seek(span[0] if span else 0)
                return file.read(span[1] - span[0] if span else -1)
            return None

        return await self._run("read", name, read)

    async def size(self, name: str) -> int | None:
        def measure(root: int) -> int | None:
            # Unlike stat, open asks an NFS server.
            with (
                contextlib.suppress(*_ABSENT),
                _closing(os.open(name, os.O_RDONLY, dir_fd=root)) as descriptor,
            ):
                return os.fstat(descriptor).st_size
            return None

        return await self._run("read", name, measure)

    async def list(self, prefix: str) -> Sequence[tuple[str, int]]:
        return await self._run("list", prefix, lambda root: [*_files(root, prefix)])

    async def delete(self, names: Sequence[str]) -> None:
        def unlink(root: int) -> None:
            for name in names:
                with contextlib.suppress(*_ABSENT):
                    os.unlink(name, dir_fd=root)
            for parent in {name.rpartition("/")[0] for name in names}:
                with contextlib.suppress(OSError):  # not empty
                    os.rmdir(parent, dir_fd=root)

        await self._run("delete", names[0] if names else "", unlink)

    async def destroy(self) -> None:
        def remove() -> None:
            with self._explained("delete", "."):
                self._check_parent()
                with (
                    contextlib.suppress(FileNotFoundError),
                    _closing(os.open(self._path, _DIRECTORY)) as root,
                ):
                    for name in sorted(os.listdir(root), key=MARKER.__eq__):  # noqa: PTH208
                        if stat.S_ISDIR(os.lstat(name, dir_fd=root).st_mode):
                            shutil.rmtree(name, dir_fd=root)
                        else:
                            os.unlink(name, dir_fd=root)
                    self._unpin()
                with contextlib.suppress(FileNotFoundError):
                    self._path.rmdir()

        await self._threads.run(remove)

    async def free_bytes(self) -> int | None:
        disk = await self._run("measure", ".", os.fstatvfs)
        return disk.f_bavail * disk.f_frsize

    def close(self) -> None:
        self._is_closed = True
        self._unpin()

    def _unpin(self) -> None:
        with self._lock:
            pin, self._pin = self._pin, None
        if pin is not None:
            pin.close()

    async def _run[T](self, action: str, name: str, work: Callable[[int], T]) -> T:
        def run() -> T:
            with self._explained(action, name), _closing(self._open()) as root:
                return work(root)

        return await self._threads.run(run)

    def _open(self) -> int:
        """Follows the path if it has changed: other machines do not see a detached directory."""
        try:
            current = self._path.stat()
            with self._lock:
                if self._pin is not None and os.path.samestat(current, self._pin.identity):
                    return os.dup(self._pin.descriptor)
            pin = _Pin(os.open(self._path, _DIRECTORY))
            os.stat(MARKER, dir_fd=pin.descriptor)
        except _ABSENT as error:
            self._unpin()
            self._check_parent()
            raise wrong_place(self._system) from error
        with self._lock:
            old, self._pin = self._pin, None if self._is_closed else pin
            descriptor = os.dup(pin.descriptor)
        del old  # closes it outside the lock
        return descriptor

    def _check_parent(self) -> None:
        if not filestat.is_dir(self._path.parent):
            raise NotFoundError(
                "the data directory does not exist", context={"target": self._system.data}
            )

    def _create(self, root: int, name: str, data: Bytes) -> bool:
        model, parent = os.fstat(root), name.rpartition("/")[0]
        private_files.close_old(root, model)
        if parent:
            with contextlib.suppress(FileExistsError):
                os.mkdir(parent, private_files.DIRECTORY, dir_fd=root)
                self._synced.discard(parent)
                with _closing(os.open(parent, _DIRECTORY | os.O_NOFOLLOW, dir_fd=root)) as made:
                    private_files.inherit(made, model, owner=model.st_uid)
        part = f"{name}#{secrets.randbits(48)}"
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
        descriptor = os.open(part, flags, private_files.FILE, dir_fd=root)
        try:
            with os.fdopen(descriptor, "wb") as file:
                private_files.inherit(descriptor, model, owner=model.st_uid)
                file.write(data)
                file.flush()
                os.fsync(descriptor)
            is_new = _name_new(root, part, name)
        finally:
            with contextlib.suppress(OSError):
                os.unlink(part, dir_fd=root)
        _sync(root, parent or ".")  # also if it exists: an earlier attempt may have failed here
        if parent and parent not in self._synced:
            _sync(root, ".")
            if len(self._synced) >= _SYNCED_MAX:
                self._synced.clear()
            self._synced.add(parent)
        return is_new

    @contextlib.contextmanager
    def _explained(self, action: str, name: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            if error.errno in (errno.ESTALE, errno.ENOTCONN, errno.EIO):
                self._unpin()
            context = {"target": self._system.data, "object": f"{self._system.uuid}/{name}"}
            raise _translated(error, action, context, self._path) from error


def _translated(error: OSError, action: str, context: dict[str, str], path: Path) -> CopygateError:
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return NoSpaceError("the data store is full", context=context)
    if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS):
        return AccessError(
            f"the data store denied permission to {action}: {error.strerror}",
            context=context,
            hint=f"check the owner and the mode of {path}, and the options of its mount",
        )
    return (PassingError if error.errno in _PASSING else StorageError)(
        f"cannot {action} at the data store: {error.strerror}",
        context=context,
        hint="check the disk or the share",
    )


@contextlib.contextmanager
def _closing(descriptor: int) -> Iterator[int]:
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _files(root: int, prefix: str) -> Iterator[tuple[str, int]]:
    with (
        contextlib.suppress(*_ABSENT),
        _closing(os.open(prefix or ".", _DIRECTORY, dir_fd=root)) as directory,
        os.scandir(directory) as entries,
    ):
        for entry in entries:
            name = f"{prefix}/{entry.name}".lstrip("/")
            with contextlib.suppress(*_ABSENT):
                if entry.is_file() and not _PART.fullmatch(name):
                    yield name, entry.stat().st_size
                elif not prefix and entry.is_dir():
                    yield from _files(root, name)


def _name_new(root: int, part: str, name: str) -> bool:
    """Gives the file `part` its name, unless that exists."""
    try:
        os.link(part, name, src_dir_fd=root, dst_dir_fd=root)
    except FileExistsError:
        return False
    except OSError as error:
        if error.errno not in _NO_LINKS:
            raise
        return _rename_new(root, part, name)
    return True


def _rename_new(root: int, part: str, name: str) -> bool:
    rename = getattr(ctypes.CDLL(None), "renameat2", None)
    if rename and not rename(root, part.encode(), root, name.encode(), _RENAME_NOREPLACE):
        return True
    try:  # the name exists, or the file system lacks this too
        os.lstat(name, dir_fd=root)
    except FileNotFoundError:
        os.rename(part, name, src_dir_fd=root, dst_dir_fd=root)
        return True
    return False


def _sync(root: int, name: str) -> None:
    with _closing(os.open(name, _DIRECTORY, dir_fd=root)) as descriptor:
        try:
            os.fsync(descriptor)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:  # SMB and FUSE may not sync directories
                raise
