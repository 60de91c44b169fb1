# SPDX-License-Identifier: BSD-3-Clause
"""The driver's records, which are attributes of its directory. Controllers keep no other state.

volume/STEM         VolumeRecord. STEM is derived from the name in the request.
snapshot/STEM       SnapshotRecord
hold/VOLUME@ID      The snapshot ID exists or is being created, so its volume must stay.
garbage/PATH        GarbageRecord. The volume or snapshot is deleted only for Kubernetes so far.
published/VOLUME    PublicationRecord
formatting/VOLUME   The UUID of a file system whose creation has not completed.
node/ID             The node runs the driver.
"""

import contextlib
import hashlib
import re
import secrets
from collections.abc import Callable, Iterator

from gateway.api.snapshots import Snapshots
from gateway.api.volumes import VolumeInfo, Volumes, volume_info
from gateway.base.session import Session
from gateway.errors import ExistsError, InvalidArgumentError, NotFoundError
from gateway.proto.csi_records_pb2 import VolumeRecord
from gateway.volume_rules import Operation
from gateway.volumes import namespace, permission
from gateway.volumes.attributes import Attributes, Values
from gateway.volumes.names import volume_path

VOLUME, SNAPSHOT, HOLD, GARBAGE = "volume/", "snapshot/", "hold/", "garbage/"
PUBLISHED, FORMATTING, NODE = "published/", "formatting/", "node/"

DIRECTORY_MAX = 64
"""With this limit, a volume ID fits the 128 bytes that the specification allows."""
ID_MAX = 256

_NAME = r"[A-Za-z0-9_:=,~+][A-Za-z0-9._:=,~+-]{0,199}"
_PATH = re.compile(rf"{_NAME}(/{_NAME})*")
_PLAIN_STEM = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,47}")


def stem_of_name(name: str) -> str:
    """A short, valid volume name that stands for any name in a request."""
    if _PLAIN_STEM.fullmatch(name):
        return name
    readable = re.sub("[^A-Za-z0-9]", "_", name[:23])
    return f"{readable}~{hashlib.sha256(name.encode()).hexdigest()[:24]}"


def unique_name(stem: str) -> str:
    """IDs are never reused, so a late call for a deleted object cannot reach its successor."""
    return f"{stem}-{secrets.token_hex(4)}"


def stem_of_id(identifier: str) -> str:
    """The stem from which `unique_name` has made the last part of an ID."""
    return identifier.rpartition("/")[2].rpartition("-")[0][:ID_MAX]


def is_path(identifier: str) -> bool:
    """Whether the text can be a volume ID: a path without its first slash."""
    return len(identifier) <= ID_MAX and _PATH.fullmatch(identifier) is not None


def hold_key(volume_id: str, snapshot_id: str = "") -> str:
    """The key of a hold, or the prefix of all holds on a volume."""
    return f"{HOLD}{volume_id}@{snapshot_id}"


class Catalog:
    """As Attributes, but it creates the directory when that is missing."""

    def __init__(self, session: Session, directory: str) -> None:
        self.session = session
        self.volumes, self.snapshots = Volumes(session), Snapshots(session)
        self.directory = directory.strip("/")
        if len(self.directory) > DIRECTORY_MAX or not is_path(self.directory):
            raise InvalidArgumentError(
                f"{directory[:80]!r} is not a valid directory for volumes",
                hint=f"use a name of at most {DIRECTORY_MAX} characters, such as kubernetes",
            )
        self._attributes = Attributes(session, self.directory)

    def get(self, key: str) -> bytes | None:
        return self._in_directory(lambda: self._attributes.get(key)[key])

    def scan(self, prefix: str, after: str = "") -> Iterator[tuple[str, bytes]]:
        """Yields the keys without their prefix, beginning behind `after`."""
        with contextlib.suppress(NotFoundError):
            for key, value in self._attributes.scan(prefix, prefix + after):
                yield key.removeprefix(prefix), value

    def change(self, changes: Values, *, expect: Values | None = None) -> bool:
        return self._in_directory(lambda: self._attributes.change(changes, expect=expect))

    def volume(self, volume_id: str) -> VolumeInfo:
        """A volume that Kubernetes may use. It need not be the driver's. Raises NotFoundError."""
        if is_path(volume_id) and self.get(GARBAGE + volume_id) is None:
            try:
                found = namespace.get(self.session, volume_id)
            except NotFoundError, InvalidArgumentError:
                pass
            else:
                permission.check(self.session, volume_id, Operation.CSI)
                return volume_info(found, volume_path(volume_id))
        raise NotFoundError(
            f"there is no volume with the ID {volume_id[:ID_MAX]!r}",
            hint="an ID is a path without its first slash" if volume_id.startswith("/") else "",
        )

    def volume_record(self, volume_id: str) -> bytes | None:
        """The stored VolumeRecord. None: the driver has not created the volume."""
        stored = self.get(VOLUME + stem_of_id(volume_id))
        return stored if stored and VolumeRecord.FromString(stored).id == volume_id else None

    def _in_directory[T](self, call: Callable[[], T]) -> T:
        try:
            return call()
        except NotFoundError:
            with contextlib.suppress(ExistsError):
                self.volumes.create_directory(self.directory)
        return call()
