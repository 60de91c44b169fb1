# SPDX-License-Identifier: BSD-3-Clause
"""libfuse's low-level interface. All of it must be used from one thread."""

from collections.abc import Callable, Iterable
from typing import Any

IO_SIZE: int
"""The largest write request, and what programs are told to read and write at a time."""

type _Attributes = tuple[int, ...]
"""Inode, mode, links, user, group, device, size, blocks, and atime, mtime and ctime in ns."""
type _Entry = tuple[int, _Attributes, float, float]
"""Node, attributes, and the seconds for which the kernel may cache the attributes and the name."""

class Request:
    """Must get exactly one reply."""

    operation: str
    """The name of the member of fuse_lowlevel_ops, or `write_back` for the pages of a mapping."""
    arguments: tuple[Any, ...]
    uid: int
    gid: int
    pid: int
    """The calling thread, or 0 if it is the kernel or in another PID namespace."""
    @property
    def is_answered(self) -> bool: ...
    @property
    def is_interrupted(self) -> bool:
        """Whether the caller has received a signal of any kind."""
    def when_interrupted(self, callback: Callable[[], object]) -> None:
        """The callback must not reply."""
    def reply_error(self, number: int) -> None:
        """0 means success."""
    def reply_entry(self, entry: _Entry) -> None: ...
    def reply_create(self, entry: _Entry, handle: int, direct: bool) -> None: ...
    def reply_open(self, handle: int, direct: bool = False) -> None:
        """The kernel keeps the file's cached pages. With `direct`, the handle bypasses them."""
    def reply_attributes(self, attributes: _Attributes, valid_s: float) -> None: ...
    def reply_data(self, data: bytes | bytearray | memoryview) -> None: ...
    def reply_written(self, count: int) -> None: ...
    def reply_size(self, size: int) -> None: ...
    def reply_offset(self, offset: int) -> None: ...
    def reply_lock(self, kind: int, start: int, length: int, pid: int) -> None: ...
    def reply_space(
        self, block: int, blocks: int, free_blocks: int, files: int, free_files: int, name_max: int
    ) -> None: ...
    def reply_listing(self, size: int, entries: Iterable[tuple[int, bytes, int, int]]) -> None:
        """Sends as many entries as fit: the following position, name, inode and mode of each."""

class Connection:
    """A mount. It lasts until it is unmounted or the process exits."""

    is_initialised: bool
    maps_direct_files: bool
    """Whether a handle that bypasses the page cache can have shared mappings."""
    def __init__(self, path: bytes, options: bytes, on_forget: Callable[[int, int], None]) -> None:
        """`on_forget` takes a node and a number of lookups. Raises OSError; libfuse prints why."""
    def fileno(self) -> int: ...
    def receive(self) -> list[Request]:
        """Does not block. Raises EOFError after the unmount."""
    def invalidate_attributes(self, node: int) -> None:
        """Does not block."""
