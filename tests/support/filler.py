# SPDX-License-Identifier: BSD-3-Clause
"""Long writes into space that holds nothing, as an import makes them: they bypass the log. Into
some a short one follows, which has them recalled."""

import errno
import random
import threading

from support.libnbd import close, connect, nbd
from support.tools import same
from support.waiting import wait_until

PIECE = 512 << 10
_BLOCK = 4096


class Filler:
    """Writes `length` bytes from `offset` on, piece by piece, around and around.

    With `overwrites`, nothing is trimmed and few pieces are patched, so later laps use shadows.
    With `patient`, a connection that is refused temporarily is tried again.
    """

    def __init__(
        self, uri: str, offset: int, length: int, *, overwrites: bool = False, patient: bool = False
    ) -> None:
        self._patient = patient
        self._overwrites = overwrites
        self._patched_every = 101 if overwrites else 4
        self._uri = uri
        self._offsets = range(offset, offset + length, PIECE)
        self._next = 0
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None
        self.acknowledged: list[int] = []
        """The numbers of the pieces since the last `verify`."""
        self.error: Exception | None = None
        """Why it ended before `stop`."""

    def start(self) -> None:
        """Writes until `stop`, an error, or until all of its space waits for `verify`."""
        self._stopping.clear()
        handle = wait_until(self._connect)
        self._thread = threading.Thread(target=self._run, args=(handle,), daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Waits for the write under way."""
        assert self._thread is not None
        self._stopping.set()
        self._thread.join()

    def verify(self) -> int:
        """Compares what was acknowledged, and trims it; returns how many pieces that were."""
        numbers, self.acknowledged = self.acknowledged, []
        handle = wait_until(self._connect)
        for number in numbers:
            whole, patch = _content(number, self._patched_every)
            found = handle.pread(PIECE, self._offset(number))
            assert same(found, patch + whole[len(patch) :]), f"long write {number} is lost"
            if not self._overwrites:
                handle.trim(PIECE, self._offset(number))
        close(handle)
        return len(numbers)

    def _connect(self) -> nbd.NBD | None:
        """None after a temporary refusal: in a starved guest, the MDS can answer too late."""
        try:
            return connect(self._uri)
        except nbd.Error as error:
            if not self._patient or error.errnum != errno.ESHUTDOWN:
                raise
            return None

    def _offset(self, number: int) -> int:
        return self._offsets[number % len(self._offsets)]

    def _run(self, handle: nbd.NBD) -> None:
        end = min(self.acknowledged, default=self._next) + len(self._offsets)
        try:
            while self._next < end and not self._stopping.is_set():
                number = self._next
                self._next += 1
                for data in filter(None, _content(number, self._patched_every)):
                    handle.pwrite(data, self._offset(number))
                self.acknowledged.append(number)
            close(handle)
        except nbd.Error as error:
            self.error = error


def _content(number: int, patched_every: int) -> tuple[bytes, bytes]:
    """A piece, and what is written over its beginning."""
    source = random.Random(number)
    return source.randbytes(PIECE), source.randbytes(_BLOCK if number % patched_every == 3 else 0)
