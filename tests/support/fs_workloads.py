# SPDX-License-Identifier: BSD-3-Clause
"""Runs one seeded workload on a mount, and prints its operations for support.fs_history.

    python -m support.fs_workloads WORKLOAD NUMBER SEED MOUNT START_TIME

It ends when its input does. The mount can be killed and mounted again at any time.
"""

import contextlib
import errno
import fcntl
import itertools
import json
import os
import random
import select
import sys
import time
from array import array
from pathlib import Path

from support.fs_history import ANY_SLOT, Op, digest, record
from support.fs_model import CHUNK, Mount

SLOTS = [(0, 64), (64, 4000), (4064, 9000), (CHUNK - 40_000, 140_000)]
"""Offset and size. Slots share pages, and cross the ends of pages and of a chunk."""
LOGS = {"files/short.log": [8, 100, 9000], "files/long.log": [100, 9000, 300_000] * 5 + [6 << 20]}
UNLOCKED, LOCKED = ["files/first", "files/second"], ["files/flock", "files/fcntl"]
BUFFERED = "files/buffered"
FILES = [*UNLOCKED, *LOCKED, BUFFERED, *LOGS]
DIRECTORIES = ["a", "b", "a/a", "a/b", "b/a"]
PUBLISHED = ["published/first", "published/second"]


class Worker:
    """Each public method is a workload, and performs one round of it."""

    def __init__(self, number, seed, point, start):
        self._start = start
        self._rng = random.Random(f"{seed} {number}")
        self._values = itertools.count(1_000_000 * (number + 1))
        self._mount = Mount(point)
        self._kept, self._offsets, self._entries, self._archived = {}, {}, [], []
        self._kept_since, self._since = {}, 0

    def _now(self):
        return round(time.monotonic() - self._start, 6)

    def _path(self, path):
        return Path(self._mount.root, path)

    def _pause(self):
        time.sleep(self._rng.choice([0, 0.002, 0.02]))

    @contextlib.contextmanager
    def _op(self, kind, path, answers=(), **args):
        """`answers` are the errors that count as a result, unless there already is one."""
        op = Op(kind, path, self._now(), args=args)
        self._since = op.begin
        try:
            yield op
        except OSError as error:
            name = errno.errorcode.get(error.errno, "short")
            if name in answers and op.result is None:
                op.result, op.writes = name, {}
            else:
                op.error = name if self._mount.is_alive() else "killed"
                op.args["opened"] = self._since
        if op.error or op.end < op.begin:
            op.end = self._now()
        print(json.dumps(vars(op)), flush=True)
        if op.error in ("killed", "EIO"):
            for kept in list(self._kept):
                with contextlib.suppress(OSError):
                    self._close(kept)
            self._offsets.clear()
            self._mount.connect()

    @contextlib.contextmanager
    def _opened(self, path, flags):
        file = os.open(self._path(path), flags)
        try:
            yield file
        finally:
            os.close(file)

    def _keep(self, path, flags):
        if path not in self._kept:
            self._kept_since[path] = self._now()
            self._kept[path] = os.open(self._path(path), flags)
        self._since = self._kept_since[path]
        return self._kept[path]

    def _close(self, path):
        os.close(self._kept.pop(path))

    def _sync_or_close(self, path):
        """After a failed fsync the file stays open, so that its data could be written later."""
        if self._rng.random() < 0.6:
            os.fsync(self._kept[path])
        else:
            self._close(path)

    def _put(self, op, file, name, slot):
        (offset, size), value = SLOTS[slot], next(self._values)
        op.writes[f"{name}:{slot}"] = value
        os.lseek(file, offset, os.SEEK_SET)
        _write(file, array("Q", [value]).tobytes() * (size // 8))

    def _get(self, op, file, name, slot):
        offset, size = SLOTS[slot]
        data = os.pread(file, size, offset).ljust(size, b"\0")
        op.reads[f"{name}:{slot}"] = sorted(set(array("Q", data)))

    def _read_slots(self, path):
        with self._op("read", path) as op, self._opened(path, os.O_RDONLY) as file:
            for slot in range(len(SLOTS)):
                self._get(op, file, path, slot)
        return op

    def overwrite(self):
        path, choice = self._rng.choice(UNLOCKED), self._rng.random()
        if choice < 0.5:
            self._read_slots(path)
        elif choice < 0.96:
            with self._op("write", path) as op:
                file = self._keep(path, self._rng.choice([os.O_WRONLY, os.O_RDWR]))
                self._put(op, file, path, self._rng.randrange(len(SLOTS)))
                self._sync_or_close(path)
        else:
            with self._op("truncate", path) as op:
                op.writes = {f"{path}:{slot}": 0 for slot in range(len(SLOTS))}
                os.close(os.open(self._path(path), os.O_WRONLY | os.O_TRUNC))

    def linger(self):
        """Leaves a write in the buffer for a while. With one such worker on a mount, each batch of
        writes has only that one."""
        with self._op("write", BUFFERED) as op:
            file = self._keep(BUFFERED, os.O_RDWR)
            self._put(op, file, BUFFERED, self._rng.randrange(len(SLOTS)))
            op.args["returned"] = self._now()
            time.sleep(self._rng.choice([0, 0, 0, 0.4]))
            since = self._since
            error = self._read_slots(BUFFERED).error if self._rng.random() < 0.5 else None
            self._since = since
            if BUFFERED in self._kept:
                os.fsync(file)
            else:  # the failed read has closed it
                op.error, op.args["opened"] = error, since
        self._read_slots(BUFFERED)

    def archive(self):
        """Its files are written once and mostly stay, so reads reach data that has left the caches
        and the stage."""
        choice = self._rng.random()
        if choice < 0.35 or not self._archived:
            value = next(self._values)
            self._archived.append(path := f"archive/{value}")
            with self._op("store", path) as op:
                op.writes = {f"{path}:{part}": value for part in _parts(value)}
                with self._opened(path, os.O_WRONLY | os.O_CREAT) as file:
                    _write(file, _content(value))
        elif choice < 0.45:
            path = self._archived.pop(self._rng.randrange(len(self._archived)))
            with self._op("discard", path) as op:
                op.writes = {f"{path}:{part}": 0 for part in _parts(int(Path(path).name))}
                self._path(path).unlink(missing_ok=True)
        else:
            with self._op("fetch", "archive") as op:
                names = [entry.name for entry in self._path(op.path).iterdir()]
                known = {
                    *self._archived,
                    *(f"archive/{n}" for n in names),
                }
                op.path = self._rng.choice(sorted(known))
                self._fetch(op, self._rng.choice(list(_parts(int(Path(op.path).name)))))

    def _fetch(self, op, part):
        value, data = int(Path(op.path).name), b""
        start, end = _parts(value)[part]
        with contextlib.suppress(FileNotFoundError), self._opened(op.path, os.O_RDONLY) as file:
            data = _read_to_end(file, 0) if part == "all" else os.pread(file, end - start, start)
        expected = _content(value)[start:end]
        found = [0] * (data != expected) + [value] * bool(data)
        op.reads[f"{op.path}:{part}"] = found if expected.startswith(data) else ["other data"]

    def publish(self):
        """Renames a file before closing it. The operation ends with the rename."""
        path = self._rng.choice(PUBLISHED)
        if self._rng.random() < 0.6:
            self._read_published(path)
            return
        value = next(self._values)
        draft = f"published/{value}"
        with self._op("publish", path) as op, self._opened(draft, os.O_WRONLY | os.O_CREAT) as file:
            _write(file, _content(value))
            op.writes[path] = value
            self._path(draft).rename(self._path(path))
            op.end = self._now()
            self._pause()

    def replace(self):
        """As `program >new && mv new old`, where the program ignores the result of `close`."""
        path = self._rng.choice(PUBLISHED)
        if self._rng.random() < 0.4:
            self._read_published(path)
            return
        value = next(self._values)
        draft = self._path(f"published/{value}")
        with self._op("publish", path) as op:
            file = os.open(draft, os.O_WRONLY | os.O_CREAT)
            try:
                try:
                    _write(file, _content(value))
                    self._pause()
                finally:
                    try:
                        os.close(file)
                    except OSError as error:
                        op.args["close"] = errno.errorcode[error.errno]
                op.writes[path] = value
                draft.rename(self._path(path))
            except OSError:
                draft.unlink(missing_ok=True)
                raise

    def _read_published(self, path):
        with self._op("subscribe", path) as op:
            try:
                data = self._path(path).read_bytes()
            except FileNotFoundError:
                op.reads[path] = [0]
            else:
                name = data[1:].partition(b">")[0]
                is_whole = name.isdigit() and data == _content(int(name))
                op.reads[path] = [int(name) if is_whole else f"{len(data)} other bytes"]

    def audit(self):
        """Reads the final content. Its input names the files that `archive` has written."""
        for path in sys.stdin.read().split():
            with self._op("fetch", path) as op:
                self._fetch(op, "all")
        for path in PUBLISHED:
            self._read_published(path)
        for path in [*UNLOCKED, *LOCKED, BUFFERED]:
            self._read_slots(path)

    def note(self):
        """Appends that reach the mount in one request, and so stay whole in any outage."""
        self.append(["files/short.log"])

    def append(self, logs=tuple(LOGS)):
        path = self._rng.choice(logs)
        with self._op("append", path, records={}) as op:
            file = self._keep(path, os.O_APPEND | self._rng.choice([os.O_WRONLY, os.O_RDWR]))
            try:
                for _ in range(self._rng.choice([1, 1, 5])):
                    name = f"{next(self._values):x}"
                    op.args["records"][name] = self._rng.randrange(self._rng.choice(LOGS[path]))
                    _write(file, record(name, op.args["records"][name]))
                    if self._rng.random() < 0.2:  # the reply tells the kernel the size
                        os.fchmod(file, 0o644)
                    self._pause()
            except OSError:
                self._close(path)  # the earlier records must not outlast the operation
                raise
            self._sync_or_close(path)

    def follow(self):
        path = self._rng.choice(list(LOGS))
        if self._rng.random() < 0.3:
            with self._op("tail", path) as op, self._opened(path, os.O_RDONLY) as file:
                offset = max(0, os.fstat(file).st_size - self._rng.randrange(20_000))
                op.result = digest(offset, _read_to_end(file, offset))
        else:
            with self._op("follow", path) as op:
                file = self._keep(path, os.O_RDONLY)
                offset = self._offsets.get(path) or max(0, os.fstat(file).st_size - 20_000)
                op.result = digest(offset, _read_to_end(file, offset))
                self._offsets[path] = offset + op.result["size"]

    def lock(self):
        """The operation ends before the unlock, because the next holder must see its writes."""
        path, shared = self._rng.choice(LOCKED), self._rng.random() < 0.4
        first, last = sorted(self._rng.choices(range(len(SLOTS)), k=2))
        slots = list(range(len(SLOTS)) if path == "files/flock" else range(first, last + 1))

        def set_lock(file, mode):
            if path == "files/flock":
                fcntl.flock(file, mode)
            else:
                fcntl.lockf(file, mode, sum(SLOTS[last]) - SLOTS[first][0], SLOTS[first][0])

        waits = self._rng.random() < 0.8
        with self._op("lock", path, () if waits else ["EAGAIN"], shared=shared, slots=slots) as op:
            file, mode = self._keep(path, os.O_RDWR), fcntl.LOCK_SH if shared else fcntl.LOCK_EX
            set_lock(file, mode if waits else mode | fcntl.LOCK_NB)
            op.begin = self._now()
            op.result = [op.begin, op.begin]
            try:
                for slot in slots:
                    self._get(op, file, path, slot)
                if not shared and len(slots) == len(SLOTS) and self._rng.random() < 0.3:
                    op.writes = {f"{path}:{slot}": 0 for slot in slots}
                    os.ftruncate(file, 0)
                elif not shared:
                    self._put(op, file, path, self._rng.choice(slots))
                self._pause()
                op.end = self._now()
            finally:
                if self._rng.random() < 0.9:
                    set_lock(file, fcntl.LOCK_UN)
                else:
                    self._close(path)
            op.result[1] = op.end

    def names(self):
        def directory():
            return self._rng.choice(DIRECTORIES)

        def file():
            return self._rng.choice(["", "", "a/", "b/", "a/b/"]) + self._rng.choice("xy")

        kinds = {"open": 10, "stat": 2, "unlink": 3, "rename": 6, "mkdir": 3, "rmdir": 2}
        [kind] = self._rng.choices(list(kinds), list(kinds.values()))
        if kind == "open":
            self._open_by_name(file())
            return
        is_directory = "dir" in kind or (kind == "rename" and self._rng.random() < 0.4)
        path, to = (directory(), directory()) if is_directory else (file(), file())
        args = {"to": to} if kind == "rename" else {}
        with self._op(kind, path, ["ENOENT", "EEXIST", "ENOTEMPTY", "EINVAL"], **args) as op:
            result = getattr(os, kind)(*(self._path(f"tree/{p}") for p in (path, *args.values())))
            op.result = result and result.st_ino

    def _open_by_name(self, path):
        """Its slot is named after the inode, which shows the file that a write has reached."""
        flags = self._rng.choice([os.O_RDONLY, os.O_RDONLY, os.O_WRONLY, os.O_WRONLY | os.O_TRUNC])
        if flags != os.O_RDONLY:
            flags |= self._rng.choice([0, os.O_CREAT, os.O_CREAT, os.O_CREAT | os.O_EXCL])
        args = {"create": bool(flags & os.O_CREAT), "exclusive": bool(flags & os.O_EXCL)}
        with self._op("open", path, ["ENOENT", "EEXIST"], **args) as op:
            op.writes = {ANY_SLOT: 0} if flags & os.O_TRUNC else {}
            with self._opened(f"tree/{path}", flags) as file:
                op.result = "opened"
                op.result = os.fstat(file).st_ino
                if flags & os.O_TRUNC:
                    op.writes = {f"{op.result}:0": 0}
                else:
                    (self._put if flags else self._get)(op, file, op.result, 0)

    def entries(self):
        choice = self._rng.random()
        if choice < 0.2:
            with self._op("list", "entries") as op, os.scandir(self._path("entries")) as listing:
                op.result = []
                for entry in listing:
                    op.result.append(entry.name)
                    if self._rng.random() < 0.02:
                        self._pause()
        elif choice < 0.65 or not self._entries:
            name = f"{self._rng.randrange(1000):03}.{next(self._values)}"
            with self._op("add", name):
                os.mknod(self._path(f"entries/{name}"))
                self._entries.append(name)
        else:
            name = self._entries.pop(self._rng.randrange(len(self._entries)))
            with self._op("remove", name):
                self._path(f"entries/{name}").unlink()

    def browse(self):
        """As `ls -l`, it fills the kernel's caches while others change the files."""
        path = self._rng.choice(["files", "tree", f"tree/{self._rng.choice(DIRECTORIES)}"])
        with self._op("browse", path, ["ENOENT"]):
            for entry in self._path(path).iterdir():
                entry.lstat()


def _size(value):
    rng = random.Random(value)
    return rng.randrange(100, rng.choice([200, 9000, 300_000] * 10 + [CHUNK + 300_000]))


def _content(value):
    return record(str(value), _size(value))


def _parts(value):
    """The start and end of the ranges in which a file of `archive` is read."""
    size = _size(value)
    return {"all": (0, None), "start": (0, 4096), "middle": (size // 2, size // 2 + 70_000)}


def _write(file, data):
    if os.write(file, data) < len(data):
        raise OSError("a short write")


def _read_to_end(file, offset):
    data = bytearray()
    while part := os.pread(file, 1 << 18, offset + len(data)):
        data += part
    return data


def main(workload, number, seed, point, start):
    worker = Worker(int(number), seed, point, float(start))
    if workload == "audit":
        worker.audit()
        return
    pauses = random.Random(f"{seed} {number} pauses")
    while not select.select([sys.stdin], [], [], pauses.choice([0, 0.005, 0.05]))[0]:
        getattr(worker, workload)()


if __name__ == "__main__":
    main(*sys.argv[1:])
