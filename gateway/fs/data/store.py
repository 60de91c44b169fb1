# SPDX-License-Identifier: BSD-3-Clause
"""What a bucket and a directory have in common as the place for a file system's objects."""

from collections.abc import Sequence
from typing import Protocol

from gateway.errors import ConfigError
from gateway.fs.data.backend import Bytes
from gateway.fs.layout import Span
from gateway.proto import fs_pb2 as pb

MARKER = "filesystem"
"""Shows that a mount has reached the right place, and not an empty one of the same name."""


class Store(Protocol):
    """Objects by their names below the UUID. Each call is one attempt, and raises CopygateError."""

    async def prepare(self) -> None:
        """Makes the place for a new file system, and writes its marker."""

    async def create(self, name: str, data: Bytes) -> bool:
        """Writes an object durably. False: one of this name exists, and stays as it is."""

    async def get(self, name: str, span: Span | None = None) -> Bytes | None:
        """None: there is no such object. A span is cut at the end of the object."""

    async def size(self, name: str) -> int | None:
        """None: there is no such object, or no such place."""

    async def list(self, prefix: str) -> Sequence[tuple[str, int]]:
        """The names and sizes of the objects below a name, or of all for ""."""

    async def delete(self, names: Sequence[str]) -> None:
        """An object that does not exist is no error."""

    async def destroy(self) -> None:
        """Deletes everything, and the marker last."""

    async def free_bytes(self) -> int | None: ...

    def close(self) -> None:
        """Does not wait."""


def wrong_place(system: pb.FileSystem) -> ConfigError:
    return ConfigError(
        f"{system.data} does not contain the data of the file system {system.name}",
        hint="every machine must reach the same bucket or directory under this name",
    )
