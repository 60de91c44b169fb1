# SPDX-License-Identifier: BSD-3-Clause
"""How far the MDS had come when it was heard last: the chunkserver remembers it, so that an MDS
with old data is recognised (gateway/mds/rebuild/age.py)."""

import logging
import os
import time
import zlib
from pathlib import Path

from google.protobuf.message import DecodeError

from gateway import filestat
from gateway.chunkserver.files import lacks_space, replace
from gateway.mds.volumes.layout import number_of
from gateway.proto import cluster_pb2 as cl

log = logging.getLogger("gateway.chunkserver")

FILE = "mds-mark"
SAVE_PERIOD_S = 5.0
CRC_TAG = b"\x1d"
CRC_SIZE = 5
"""StoredMdsMark.crc with its tag, which comes last."""


class MdsMark:
    """The highest mark that was heard and the highest number of a chunk that was ever here, in a
    file of the chunkserver's folder."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / FILE
        self._stored = cl.StoredMdsMark()
        self._saved_s = 0.0
        try:
            self._stored = _decode(self._path.read_bytes())
        except FileNotFoundError:
            pass
        except (OSError, DecodeError) as error:
            # The others know it, too.
            log.warning("cannot read %s: %s", self._path, getattr(error, "strerror", error))
        self._saved = self._stored.SerializeToString()

    @property
    def mark(self) -> cl.MdsMark | None:
        """To be reported; None before any was heard."""
        return self._stored.mark if self._stored.HasField("mark") else None

    def highest_chunk(self, here: int) -> int:
        """The number of the last chunk that was ever here, given that of those that are."""
        # Earlier versions kept the whole id, in which a higher spread counted for more.
        known = number_of(self._stored.highest_chunk)
        self._stored.highest_chunk = max(known, number_of(here))
        return self._stored.highest_chunk

    def hear(self, mark: cl.MdsMark) -> None:
        """An MDS of our cluster that is up to date has this mark."""
        if not self._stored.HasField("mark") or mark.revision > self._stored.mark.revision:
            # A message frees nothing while it lives, so each change in place would take memory.
            stored = cl.StoredMdsMark()
            stored.CopyFrom(self._stored)
            stored.mark.CopyFrom(mark)
            self._stored = stored

    def save(self, *, at_once: bool = False) -> None:
        """Writes the file if it is time and something has changed. Blocking."""
        now_s = time.monotonic()
        data = self._stored.SerializeToString()
        if data == self._saved or not (at_once or now_s - self._saved_s >= SAVE_PERIOD_S):
            return
        self._saved_s = now_s
        try:
            self._write(data)
        except OSError as error:
            log.warning("cannot write %s: %s", self._path, error.strerror)
        else:
            self._saved = data

    def _write(self, data: bytes) -> None:
        try:
            replace(self._path, _encode(data))
        except OSError as error:
            if not lacks_space(error) or not filestat.exists(self._path):
                raise
            # In the space that it has. Should the power go meanwhile: the others know it, too.
            with self._path.open("r+b", buffering=0) as file:
                file.write(_encode(data))
                file.truncate()
                os.fsync(file.fileno())


def _encode(data: bytes) -> bytes:
    return data + cl.StoredMdsMark(crc=zlib.crc32(data)).SerializeToString()


def _decode(data: bytes) -> cl.StoredMdsMark:
    """Raises DecodeError for damage: one wrong bit could make a revision that the right MDS never
    had, and it would serve nobody any more."""
    sealed = data[-CRC_SIZE:-4] == CRC_TAG  # not by an earlier version
    if sealed and data != _encode(data[:-CRC_SIZE]):
        raise DecodeError("checksum mismatch")
    stored = cl.StoredMdsMark.FromString(data)
    stored.ClearField("crc")
    return stored
