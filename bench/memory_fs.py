# SPDX-License-Identifier: BSD-3-Clause
"""The least that pyfuse3 costs: one directory of empty files in memory.

python memory_fs.py DIR
"""

import asyncio
import errno
import stat
import sys
from typing import Any

import pyfuse3
import pyfuse3.asyncio


def _attributes(inode: int) -> pyfuse3.EntryAttributes:
    entry: Any = pyfuse3.EntryAttributes()
    entry.st_ino, entry.st_nlink, entry.entry_timeout, entry.attr_timeout = inode, 1, 1, 1
    entry.st_mode = 0o755 | (stat.S_IFDIR if inode == pyfuse3.ROOT_INODE else stat.S_IFREG)
    return entry


class Memory(pyfuse3.Operations):
    supports_dot_lookup = False

    def __init__(self) -> None:
        super().__init__()
        self._inodes: dict[bytes, int] = {}

    async def lookup(self, _parent: int, name: bytes, _ctx: object) -> pyfuse3.EntryAttributes:
        if name not in self._inodes:
            raise pyfuse3.FUSEError(errno.ENOENT)
        return _attributes(self._inodes[name])

    async def getattr(self, inode: int, _ctx: object) -> pyfuse3.EntryAttributes:
        return _attributes(inode)

    async def create(self, _parent: int, name: bytes, *_: object) -> tuple[Any, Any]:
        inode = self._inodes[name] = len(self._inodes) + 2
        return pyfuse3.FileInfo(fh=inode), _attributes(inode)

    async def flush(self, _handle: int) -> None:
        """There is no data."""

    async def release(self, _handle: int) -> None:
        """There is no state."""


if __name__ == "__main__":
    pyfuse3.asyncio.enable()
    pyfuse3.init(Memory(), sys.argv[1], {"default_permissions"})
    asyncio.run(pyfuse3.main())
