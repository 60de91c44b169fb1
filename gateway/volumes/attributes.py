# SPDX-License-Identifier: BSD-3-Clause
"""Small records that the MDS keeps with a directory, and changes by compare-and-set."""

from collections.abc import Iterator, Mapping
from typing import Any

lazy from gateway.base.session import Session
lazy from gateway.proto import attributes_pb2 as at
lazy from gateway.volumes.names import volume_path

FS_WANTED = "fs-service-wanted"
"""A client sets this attribute to ask `copygate up` for a file metadata service."""
FS_DEFAULT = "default"
"""The name of the file metadata service that was not given one."""
FS_SERVICE, FS_CEILINGS, FS_PLACEMENT = "fs-service", "fs-ceilings", "fs-placement/"
"""Keys in /filesystems. The last one precedes the name of a file system."""
Values = Mapping[str, bytes | None]
"""None stands for a key that does not exist."""


def fs_key(kind: str, service: str) -> str:
    """The key of FS_SERVICE or FS_CEILINGS for the file metadata service with this name."""
    return kind if service == FS_DEFAULT else f"{kind}/{service}"


class Attributes:
    """The attributes of one directory. They are deleted with it.

    Every method raises NotFoundError if the directory does not exist.
    """

    def __init__(self, session: Session, directory: str) -> None:
        self._session = session
        self._directory = volume_path(directory)

    def get(self, *keys: str) -> dict[str, bytes | None]:
        """Reads up to eight keys at one point in time."""
        found = self._read(keys=keys) if keys else {}
        return {key: found.get(key) for key in keys}

    def scan(self, prefix: str, after: str = "", page: int = 0) -> Iterator[tuple[str, bytes]]:
        """Yields the keys that have the prefix and follow `after`, in order, with their values."""
        while found := self._read(prefix=prefix, after=after, limit=page):
            yield from found.items()
            after = next(reversed(found))

    def change(self, changes: Values, *, expect: Values | None = None) -> bool:
        """Makes all changes at once. Returns False, and changes nothing, if a key of `expect` has
        another value."""
        expected, changed = _messages(expect or {}), _messages(changes)
        return self._session.run(lambda mds: mds.set_attributes(self._directory, expected, changed))

    def _read(self, **selection: Any) -> dict[str, bytes]:
        return self._session.run(lambda mds: mds.attributes(self._directory, **selection))


def _messages(values: Values) -> list[at.Attribute]:
    return [at.Attribute(key=key, value=value) for key, value in values.items()]
