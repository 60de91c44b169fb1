# SPDX-License-Identifier: BSD-3-Clause
"""Snapshots that CurveBS has put into S3, to be restored here.

Of the volume /disk and its snapshot 7 there is the object "/disk-7", which names an object for each
chunk that has data: "/disk-INDEX-NUMBER", the chunk as it was when it had that number.
"""

from datetime import UTC, datetime

from google.protobuf.message import DecodeError

from gateway.backup.layout import Part, Piece
from gateway.backup.records import Backup
from gateway.backup.target import Target
from gateway.errors import InvalidArgumentError, StorageError
from gateway.proto.snapshotclone_pb2 import ChunkMap

CHUNK = 16 << 20


class CurveSnapshot:
    """One of them; ``name`` is "/disk@7", ``size`` the volume's, which S3 does not tell. Is read as
    a Repository is. Striped volumes have their data elsewhere, which S3 does not tell either."""

    def __init__(self, target: Target, name: str, size: int) -> None:
        self.target = target
        volume, _, number = name.rpartition("@")
        if not volume or not number.isdigit():
            raise InvalidArgumentError(
                f"'{name}' is not a valid CurveBS snapshot name",
                hint="use VOLUME@NUMBER, where NUMBER is the SeqNum on the CurveBS snapshot server",
            )
        self._file = volume.lstrip("/")
        self._number = int(number)
        self._size = size

    def backup(self) -> Backup:
        """What it is, as far as it is known."""
        volume = f"/{self._file}"
        return Backup(
            id=f"{self._file}-{self._number}",
            volume=volume,
            volume_uuid="",
            size=self._size,
            snapshot=f"{volume}@{self._number}",
            snapshot_uuid="",
            snapshot_number=self._number,
            taken=False,
            base="",
            created_us=int(datetime.now(UTC).timestamp() * 1e6),
            host="",
            pid=0,
            read=0,
            added=0,
        )

    def pieces(self, name: str) -> list[Piece]:
        """A piece for each chunk that has data."""
        try:
            chunks = ChunkMap.FromString(self.target.get(name, first=True)).indexmap
        except DecodeError as error:
            raise StorageError(
                "the object is not a valid snapshot chunk index", context={"object": name}
            ) from error
        last = max(chunks, default=-1)
        if (last + 1) * CHUNK > self._size:
            raise InvalidArgumentError(
                f"the snapshot has data up to offset {(last + 1) * CHUNK}, beyond the specified "
                f"volume size of {self._size} bytes",
                hint="run `curve bs query file` to find the size of the volume",
            )
        return [
            Piece(key.lstrip("/"), CHUNK, CHUNK, (Part(index * CHUNK, CHUNK, 0),))
            for index, key in sorted(chunks.items())
        ]

    def content(self, piece: Piece) -> bytes:
        """A chunk. There is no checksum that could tell whether it is right."""
        data = self.target.get(piece.name)
        if len(data) != piece.length:
            raise StorageError(
                f"a chunk has {len(data)} bytes, expected {piece.length}",
                context={"object": piece.name},
            )
        return data
