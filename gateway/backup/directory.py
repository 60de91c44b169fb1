# SPDX-License-Identifier: BSD-3-Clause
"""Backup objects as files. The file system needs only an atomic rename, not hard links."""

import contextlib
import errno
import fcntl
import os
import re
import secrets
import stat
import time
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

from gateway import filestat, private_files
from gateway.backup.names import is_id, is_ours
from gateway.backup.store import Found, full_error, missing_error
from gateway.errors import AccessError, InvalidArgumentError, NotFoundError, StorageError

_PART = re.compile(r"(.*)#\d+", re.DOTALL)
"""The name of a file while it is written."""
_UNSUPPORTED = (errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP)
_ABSENT = (errno.ENOENT, errno.ENOTDIR, errno.EISDIR, errno.ELOOP)
_CREATE_ATTEMPTS = 10
_DEPTH_MAX = 3
"""No object has more slashes in its name. The limit also ends loops of symbolic links."""


class Directory:
    """A `Store` in the directory `root`. Errors name it as `url`."""

    def __init__(self, root: Path, url: str, *, create: bool) -> None:
        self._root = root
        self._url = url
        self._synced: set[Path] = set()
        self._closed: set[str] = set()
        if _is_private_tmp(root):
            raise InvalidArgumentError(
                "the backup target is in this unit's private /tmp or /var/tmp, which is deleted "
                "when the unit stops",
                context={"target": url},
                hint="choose a directory outside /tmp and /var/tmp",
            )
        with self._explained("create the directory" if create else "read", "."):
            if filestat.is_dir(root):
                return
            if filestat.exists(root) and not filestat.is_dir(root):
                raise InvalidArgumentError(
                    "the backup target is not a directory", context={"target": url}
                )
            if not create:
                raise NotFoundError("the backup directory does not exist", context={"target": url})
            root.mkdir(0o700, parents=True, exist_ok=True)

    def put(self, name: str, data: bytes) -> None:
        path = self._root / name
        with self._explained("write", name), self._staged(path, data) as part:
            part.replace(path)
            self._sync_parents(path)

    def put_first(self, name: str, data: bytes) -> bool:
        path = self._root / name
        with self._explained("write", name), self._staged(path, data) as part:
            try:
                os.link(part, path)
            except FileExistsError:
                return True
            except OSError as error:
                if error.errno not in (errno.EPERM, errno.EACCES, errno.EMLINK, *_UNSUPPORTED):
                    raise
                if not _rename_first(part, path):
                    return False
            self._sync_parents(path)
        return True

    def get(self, name: str, *, first: bool = False) -> bytes:
        del first  # a directory needs no shorter timeout
        with self._explained("read", name):
            return (self._root / name).read_bytes()

    def has(self, name: str) -> bool:
        with self._explained("check for an object", name):
            return filestat.is_file(self._root / name)

    def is_archived(self, name: str) -> bool:
        del name
        return False

    def list(self, prefix: str) -> Iterator[Found]:
        with self._explained("list", prefix):
            yield from (found for found in self._files(prefix) if not _PART.fullmatch(found.name))

    def delete(self, names: Sequence[str]) -> None:
        for name in names:
            with contextlib.suppress(NotFoundError), self._explained("delete", name):
                (self._root / name).unlink()
        for parent in {Path(name).parent for name in names}:
            with contextlib.suppress(OSError):  # not empty
                for directory in (parent, *parent.parents)[:-1]:
                    (self._root / directory).rmdir()

    def delete_parts(self, prefix: str, older: timedelta) -> None:
        """Deletes the incomplete objects that killed processes left under `prefix`."""
        before = time.time() - older.total_seconds()
        with self._explained("list", prefix):
            old = [f.name for f in self._files(prefix) if f.modified.timestamp() <= before]
        self.delete([name for name in old if (part := _PART.fullmatch(name)) and is_ours(part[1])])

    def _files(self, prefix: str) -> Iterator[Found]:
        entries: list[os.DirEntry[str]] = []
        with _unless_absent(), os.scandir(self._root / prefix) as listing:
            entries = [*listing]
        for entry in entries:
            name = f"{prefix}/{entry.name}"
            try:
                with _unless_absent():
                    found = entry.stat()
                    if stat.S_ISREG(found.st_mode):
                        modified = datetime.fromtimestamp(found.st_mtime, UTC)
                        yield Found(name, found.st_size, modified)
                    elif stat.S_ISDIR(found.st_mode) and name.count("/") < _DEPTH_MAX:
                        yield from self._files(name)
            except PermissionError:
                if is_ours(name) or is_id(entry.name):  # another user's files do not matter
                    raise

    @contextlib.contextmanager
    def _staged(self, path: Path, data: bytes) -> Iterator[Path]:
        """Yields a durable file with `data` beside `path`, and deletes it unless it was renamed."""
        part = path.with_name(f"{path.name}#{secrets.randbits(48)}")
        descriptor = self._create(part)
        try:
            with os.fdopen(descriptor, "wb") as file:
                self._inherit(descriptor)
                self._close_old(path)
                file.write(data)
                file.flush()
                os.fsync(descriptor)
            yield part
        finally:
            with contextlib.suppress(OSError):
                part.unlink()

    def _create(self, path: Path) -> int:
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
        for _ in range(_CREATE_ATTEMPTS):  # a concurrent delete removes empty directories
            with contextlib.suppress(FileNotFoundError):
                return os.open(path, flags, private_files.FILE)
            self._synced.discard(path.parent)
            # The root is not created again: its file system may have been unmounted.
            with contextlib.suppress(FileNotFoundError):
                for directory in reversed(path.relative_to(self._root).parents[:-1]):
                    with contextlib.suppress(FileExistsError):
                        (self._root / directory).mkdir(private_files.DIRECTORY)
                        with _opened(self._root / directory) as made:
                            self._inherit(made)
        return os.open(path, flags, private_files.FILE)

    def _inherit(self, created: int) -> None:
        """The target's owner must be able to read and prune what root has written."""
        target = self._root.stat()
        private_files.inherit(created, target, owner=target.st_uid or -1)

    def _close_old(self, path: Path) -> None:
        """A new backup reuses the objects of earlier releases, which everybody could read."""
        top, *below = path.relative_to(self._root).parts
        if below and top not in self._closed:
            with contextlib.suppress(OSError), _opened(self._root / top) as directory:
                private_files.close_old(directory, self._root.stat())
            self._closed.add(top)

    def _sync_parents(self, path: Path) -> None:
        for directory in path.parents:
            _sync(directory)
            if directory == self._root or path.parent in self._synced:
                break
        self._synced.add(path.parent)

    @contextlib.contextmanager
    def _explained(self, action: str, name: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            context = {"target": self._url, "object": name}
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise full_error(context) from error
            if error.errno in _ABSENT and action in ("read", "delete"):
                raise missing_error(context) from error
            if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS):
                message = f"the backup target denied permission to {action}: {error.strerror}"
                hint = _sandbox_hint(self._root) if error.errno == errno.EROFS else ""
                if hint:  # in the message, which is all that a job's record keeps
                    message += f"; {hint}"
                raise AccessError(message, context=context) from error
            message = f"cannot {action} at the backup target: {error.strerror}"
            raise StorageError(message, context=context) from error


def _is_private_tmp(root: Path) -> bool:
    """Whether the innermost mount that contains `root` is one of systemd's PrivateTmp=."""
    try:
        lines = Path("/proc/self/mountinfo").read_text(errors="replace").splitlines()
    except OSError:
        return False
    real = root.resolve()
    above = [fields for fields in map(str.split, reversed(lines)) if real.is_relative_to(fields[4])]
    return bool(above) and "/systemd-private-" in max(above, key=lambda fields: len(fields[4]))[3]


def _sandbox_hint(root: Path) -> str:
    """Empty unless this process runs in one of Copygate's units."""
    with contextlib.suppress(OSError):
        if unit := re.search(r"/(copygate[^/\n]*)\.service", Path("/proc/self/cgroup").read_text()):
            return f"run `systemctl edit {unit[1]}`, and add ReadWritePaths={root} under [Service]"
    return ""


@contextlib.contextmanager
def _unless_absent() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno not in _ABSENT:
            raise


@contextlib.contextmanager
def _opened(directory: Path) -> Iterator[int]:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _rename_first(part: Path, path: Path) -> bool:
    """Renames `part` unless `path` exists. False: the file system cannot lock the directory."""
    descriptor = os.open(path.parent, os.O_RDONLY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        except OSError:
            return filestat.exists(path)
        if not filestat.exists(path):
            part.rename(path)
        return True
    finally:
        os.close(descriptor)


def _sync(directory: Path) -> None:
    with _unless_absent():
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:  # SMB and FUSE may not sync directories
                raise
        finally:
            os.close(descriptor)
