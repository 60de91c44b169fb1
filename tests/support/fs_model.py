# SPDX-License-Identifier: BSD-3-Clause
"""Runs seeded random operations on two mounts and on a local directory, and compares them.

    python -m support.fs_model SEED REFERENCE MOUNT MOUNT

It prints a line for each operation, and ends when its input does. A mount can be killed and
mounted again at any time. Only the operation in flight may then be undone, or a write be short.
"""

import contextlib
import errno
import os
import random
import select
import stat
import sys
import zlib
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path

from support.waiting import wait_until

CHUNK = 4 << 20
WEIGHTS = {"create": 5, "write": 8, "sync": 3, "append": 3, "read": 6, "truncate": 2, "mkdir": 2}
WEIGHTS |= {"rename": 3, "link": 1, "unlink": 2, "rmdir": 1, "chmod": 1, "xattr": 1, "list": 1}


@dataclass(repr=False)
class Content:
    """Is compared byte for byte, and printed in one line."""

    data: bytes

    def __repr__(self):
        return f"{len(self.data)} bytes with CRC {zlib.crc32(self.data):08x}"


def snapshot(root):
    """Everything that two copies of a tree must have in common."""
    found = {}
    for path in Path(root).iterdir():
        about = path.lstat()
        attributes = {name: os.getxattr(path, name) for name in os.listxattr(path)}
        if stat.S_ISDIR(about.st_mode):
            content = snapshot(path)
        elif stat.S_ISLNK(about.st_mode):
            content = path.readlink()
        else:
            content = about.st_nlink, about.st_size, Content(path.read_bytes())
        found[path.name] = about.st_mode, attributes, content
    return found


class Operation:
    def __init__(self, rng, reference):
        [self.kind] = rng.choices(list(WEIGHTS), list(WEIGHTS.values()))
        existing = sorted(str(path.relative_to(reference)) for path in reference.rglob("*"))
        parents = ["", *(name for name in existing if (reference / name).is_dir())]
        self.new = str(Path(rng.choice(parents), rng.choice("abcd")))
        if self.kind in ("rmdir", "list"):
            existing = parents[1:]
        elif self.kind not in ("rename", "chmod", "xattr") and rng.random() < 0.9:
            existing = [name for name in existing if name not in parents]
        self.old = rng.choice(existing) if existing and rng.random() < 0.9 else self.new
        self.offset = rng.choice([0, 0, 4096, CHUNK - 5000]) + rng.randrange(
            rng.choice([1, 70_000])
        )
        self.data = rng.randbytes(1 + rng.randrange(rng.choice([100, 9000, 9000, 1_500_000])))
        self.mode = 0o700 | rng.randrange(0o100)

    def apply(self, root, kept):
        """Returns its result, or an errno. Synced files stay open, in `kept`."""
        old, new = Path(root, self.old), Path(root, self.new)
        actions = {
            "create": lambda: os.close(os.open(new, os.O_CREAT | os.O_WRONLY, 0o644)),
            "write": lambda: self._write(old, 0, None),
            "sync": lambda: self._write(old, 0, kept),
            "append": lambda: self._write(old, os.O_APPEND, None),
            "read": lambda: Content(old.read_bytes()),
            "truncate": lambda: os.truncate(old, self.offset),
            "mkdir": new.mkdir,
            "rename": lambda: self._rename(old, new),
            "link": lambda: os.link(old, new),
            "unlink": old.unlink,
            "rmdir": old.rmdir,
            "chmod": lambda: old.chmod(self.mode),
            "xattr": lambda: os.setxattr(old, "user.a", self.data[:500]),
            "list": lambda: sorted(path.name for path in old.iterdir()),
        }
        try:
            return actions[self.kind]()
        except OSError as error:
            return errno.errorcode[error.errno]

    def _rename(self, old, new):
        """Looks at both names first, as mv does. Within a rename, the kernel cannot follow the move
        of a directory by another mount, and returns ESTALE."""
        for path in (old, new):
            os.path.lexists(path)
        old.rename(new)

    def _write(self, path, flags, kept):
        file = os.open(path, os.O_WRONLY | flags)
        try:
            written = os.pwrite(file, self.data, self.offset)
            if kept is not None:
                os.fsync(file)
                kept.append(os.dup(file))
        finally:
            os.close(file)
        return written

    def shorten(self, reference, root):
        """Reduces an interrupted write to the part that has arrived."""
        if self.kind in ("write", "sync", "append") and (reference / self.old).is_file():
            start = (reference / self.old).stat().st_size if self.kind == "append" else self.offset
            pairs = zip(Path(root, self.old).read_bytes()[start:], self.data, strict=False)
            self.data = bytes(a for a, _ in takewhile(lambda pair: pair[0] == pair[1], pairs))


class Mount:
    """Paths go through a descriptor, so they fail while the mount point is a plain directory."""

    def __init__(self, point):
        self._point = Path(point)
        self._root = None
        self.kept = []
        self.connect()

    @property
    def root(self):
        return f"/proc/self/fd/{self._root}"

    def is_alive(self):
        with contextlib.suppress(OSError):
            return os.fstatvfs(self._root).f_blocks != 0
        return False

    def release(self, keep=0):
        while len(self.kept) > keep:
            with contextlib.suppress(OSError):
                os.close(self.kept.pop(0))

    def connect(self):
        def opened():
            with contextlib.suppress(OSError):
                root = os.open(self._point, os.O_PATH)
                if os.fstat(root).st_dev != self._point.parent.stat().st_dev:
                    return root
                os.close(root)
            return None

        self.release()
        self._root = wait_until(opened, "the mount", interval=0.05)


def patiently(mount, work):
    """Repeats `work(root)` if the mount has died meanwhile."""
    while True:
        try:
            return work(mount.root)
        except OSError:
            if mount.is_alive():
                raise
            mount.connect()


def main(seed, reference, *points):
    rng, reference, mounts = random.Random(int(seed)), Path(reference), list(map(Mount, points))
    while not select.select([sys.stdin], [], [], 0)[0]:
        operation, mount, kept = Operation(rng, reference), rng.choice(mounts), []
        result = operation.apply(mount.root, mount.kept)
        is_doubtful = isinstance(result, str) and result.startswith("E")
        is_doubtful |= isinstance(result, int) and result < len(operation.data)
        if is_doubtful and not mount.is_alive():
            found = patiently(mount, snapshot)
            if found != snapshot(reference):
                patiently(mount, lambda root, o=operation: o.shorten(reference, root))
                operation.apply(reference, kept)
            assert found == snapshot(reference), f"after an interrupted {operation.kind}"
            result = "interrupted"
        else:
            expected = operation.apply(reference, kept)
            assert result == expected, (operation.kind, operation.old, result, expected)
        for file in kept:
            os.close(file)
        mount.release(keep=4)
        print(operation.kind, operation.old, operation.new, result, flush=True)
    for mount in mounts:
        assert patiently(mount, snapshot) == snapshot(reference), "at the end"


if __name__ == "__main__":
    main(*sys.argv[1:])
