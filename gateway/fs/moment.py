# SPDX-License-Identifier: BSD-3-Clause
"""A file system as it was at one moment, for a check or a backup."""

import contextlib
import secrets
import struct
import tempfile
import threading
from collections.abc import Iterator
from typing import IO

from gateway.base.progress import Monitor
from gateway.errors import BusyError, CopygateError
from gateway.fs.link import BlockingLink
from gateway.fs.service.systems import CONTENT
from gateway.mds.store import Space
from gateway.proto import fs_pb2 as pb

SPACES = (*CONTENT, Space.FS_GARBAGE, Space.FS_SESSIONS)
STAGE_SPACES = (Space.FS_STAGED, Space.FS_TRIMS)
_LENGTH = struct.Struct("<I")


class Moment:
    """The records are in a temporary file. The service keeps the data that they name."""

    def __init__(self, link: BlockingLink, file: IO[bytes]) -> None:
        self._link = link
        self._file = file
        self._id = secrets.randbits(64)
        self._extents: dict[Space, tuple[int, int]] = {}
        response = self.step(pb.Dump.BEGIN)
        self.description = response.descriptions[0]
        self.lease_s = response.lease_ms / 1000

    def step(self, step: pb.Dump.Step.ValueType, space: int = 0, after: bytes = b"") -> pb.Response:
        """With HOLD it raises UnavailableError unless the data has been kept all along."""
        return self._link.call(dump=pb.Dump(step=step, id=self._id, space=space, after=after))

    def download(self, monitor: Monitor) -> None:
        count = 0
        for space in SPACES + (STAGE_SPACES if self.description.file_system.stage_id else ()):
            start, after = self._file.tell(), b""
            while True:
                monitor.report("metadata", count, None, "records")
                page = self.step(pb.Dump.READ, space, after)
                data = pb.Records(records=page.records).SerializeToString()
                self._file.write(_LENGTH.pack(len(data)) + data)
                count += len(page.records)
                if not (after := page.next):
                    break
            self._extents[space] = start, self._file.tell()
        self.step(pb.Dump.HOLD)

    def records(self, space: Space) -> Iterator[pb.Record]:
        """In the order of their keys."""
        position, end = self._extents[space]
        while position < end:
            self._file.seek(position)
            data = self._file.read(_LENGTH.unpack(self._file.read(_LENGTH.size))[0])
            position = self._file.tell()
            yield from pb.Records.FromString(data).records


@contextlib.contextmanager
def capture(link: BlockingLink, monitor: Monitor) -> Iterator[Moment]:
    """The file system stays in use. Raises BusyError if it is incomplete or being deleted."""
    with tempfile.TemporaryFile() as file:
        moment, done = Moment(link, file), threading.Event()

        def hold() -> None:
            while not done.wait(moment.lease_s / 5):
                with contextlib.suppress(CopygateError):
                    moment.step(pb.Dump.HOLD)

        try:
            if (system := moment.description.file_system).state != pb.FileSystem.READY:
                raise BusyError(f"the file system {system.name} is incomplete or being deleted")
            moment.download(monitor)
            threading.Thread(target=hold, daemon=True).start()
            yield moment
        finally:
            done.set()
            with contextlib.suppress(CopygateError):
                moment.step(pb.Dump.END)
