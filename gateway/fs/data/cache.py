# SPDX-License-Identifier: BSD-3-Clause
"""A bounded cache of whole slices on a local disk. Slices never change, so entries stay valid
across mounts. The caller verifies what it reads, and a failing disk only makes the cache miss."""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import threading
from collections import OrderedDict
from pathlib import Path

from gateway.daemon.folder import hold, make_folder
from gateway.errors import BusyError
from gateway.fs.data.backend import Bytes

ENTRY_MIN = 64 << 10
"""An entry counts as at least this large, which bounds the index in memory."""
_ENTRY = re.compile(r"([0-9a-f]{13})(\.part)?")


class DiskCache:
    """Each mount on a machine takes the first free subdirectory of `directory`."""

    def __init__(self, directory: Path, limit: int) -> None:
        self._limit = limit
        self._lock = threading.Lock()
        self._sizes: OrderedDict[int, int] = OrderedDict()
        self.size = 0
        for number in itertools.count():
            make_folder(directory, "the cache directory", "--cache-dir")
            self._directory = make_folder(directory / str(number), "the cache", "--cache-dir")
            with contextlib.suppress(BusyError):
                self._held = hold(self._directory, "the cache directory", "--cache-dir")
                break
        self._load()

    def close(self) -> None:
        os.close(self._held)

    def read(self, address: int, start: int, end: int) -> bytes | None:
        with self._lock:
            if address not in self._sizes:
                return None
            self._sizes.move_to_end(address)
        try:
            with self._file(address).open("rb", buffering=0) as file:
                return os.pread(file.fileno(), end - start, start)
        except OSError:
            self.discard(address)
            return None

    def put(self, address: int, data: Bytes) -> None:
        """Does nothing if the slice is larger than the cache."""
        with self._lock:
            if address in self._sizes or max(len(data), ENTRY_MIN) > self._limit:
                return
            self._add(address, len(data))
        part = self._file(address).with_suffix(".part")
        try:
            part.write_bytes(data)
            with self._lock:
                if address in self._sizes:
                    part.replace(self._file(address))
                else:
                    part.unlink()
        except OSError:
            self.discard(address)

    def discard(self, address: int) -> None:
        with self._lock:
            self._remove(address)

    def _load(self) -> None:
        found = []
        for entry in os.scandir(self._directory):
            with contextlib.suppress(OSError):
                if (match := _ENTRY.fullmatch(entry.name)) and match[2]:
                    Path(entry.path).unlink()
                elif match:
                    about = entry.stat()
                    found.append((about.st_atime, int(match[1], 16), about.st_size))
        for _, address, size in sorted(found):
            self._add(address, size)

    def _add(self, address: int, size: int) -> None:
        self._sizes[address] = max(size, ENTRY_MIN)
        self.size += self._sizes[address]
        while self.size > self._limit:
            self._remove(next(iter(self._sizes)))

    def _remove(self, address: int) -> None:
        self.size -= self._sizes.pop(address, 0)
        for file in (self._file(address), self._file(address).with_suffix(".part")):
            with contextlib.suppress(OSError):
                file.unlink()

    def _file(self, address: int) -> Path:
        return self._directory / f"{address:013x}"
