# SPDX-License-Identifier: BSD-3-Clause
"""The objects of file systems' backups at a target; see docs/internals/filesystem.md."""

import contextlib
import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from gateway.backup.seal import Seal
from gateway.backup.store import ArchivedError, Found
from gateway.backup.target import Target
from gateway.errors import ConfigError, CopygateError, NotFoundError, StorageError, UnsupportedError
from gateway.proto import fs_pb2 as pb

FORMAT = 3
"""The backups of formats 1 and 2 share no parts."""
PREFIX = "filesystems"
DAMAGED = ".damaged"
"""Appended to the name of a part, it names the empty object that keeps backups from reusing it."""
_ID = r"\d{8}T\d{6}Z-[0-9a-f]{12}"
_OWN = re.compile(rf"{PREFIX}/([^/]+)/({_ID})/(manifest|needs|unfinished|[0-9a-f]{{8}})")
_SHARED = re.compile(
    rf"{PREFIX}/([^/]+)/parts-({_ID})/([0-9a-f]{{64}}(?:-data|-partial)?(?:\.damaged)?)"
)

Manifest = dict[str, Any]


@dataclass(frozen=True, order=True)
class Address:
    """Where a backup is at the target."""

    file_system: str
    id: str

    @staticmethod
    def of(name: str) -> Address | None:
        """The backup that has written an object. None: the object is not Copygate's."""
        match = _OWN.fullmatch(name) or _SHARED.fullmatch(name)
        return Address(match[1], match[2]) if match else None

    @property
    def origin(self) -> str:
        """The beginning of the file system's UUID."""
        return self.id.rpartition("-")[2][:8]

    @property
    def own(self) -> str:
        """The prefix of the objects that no other backup uses."""
        return f"{PREFIX}/{self.file_system}/{self.id}"

    @property
    def shared(self) -> str:
        """The prefix of the parts that it has written. They stay while later backups need them."""
        return f"{PREFIX}/{self.file_system}/parts-{self.id}"

    @property
    def manifest(self) -> str:
        return f"{self.own}/manifest"

    @property
    def head(self) -> str:
        return f"{self.own}/{0:08x}"

    @property
    def needs(self) -> str:
        return f"{self.own}/needs"

    @property
    def unfinished(self) -> str:
        return f"{self.own}/unfinished"


def complete(objects: Iterable[Found]) -> Iterator[Address]:
    """The backups that have a manifest among the objects."""
    names = (found.name for found in objects if found.name.endswith("/manifest"))
    return filter(None, map(Address.of, names))


def is_data(part: str) -> bool:
    """Whether a part has only data. The records of its chunks are also in another part."""
    return part.endswith(("-data", "-partial"))


def has_backups(target: Target) -> bool:
    return any(complete(target.list(PREFIX)))


def created(manifest: Manifest) -> datetime:
    return datetime.fromisoformat(manifest["created"]).astimezone(UTC)


class FsRepository:
    """Reads and writes the objects with one key."""

    def __init__(self, target: Target, seal: Seal) -> None:
        self.target, self.seal = target, seal

    def objects(self, file_system: str | None) -> dict[str, Found]:
        """Those of one file system or of all, by name."""
        prefix = PREFIX if file_system is None else f"{PREFIX}/{file_system}"
        return {found.name: found for found in self.target.list(prefix) if Address.of(found.name)}

    def manifests(self, file_system: str | None, *, skip: bool = False) -> dict[Address, Manifest]:
        """Of the complete backups, oldest first. With `skip`, omits the unreadable ones."""
        found, unreadable = {}, (StorageError, ArchivedError) if skip else ()
        for address in complete(self.objects(file_system).values()):
            with contextlib.suppress(NotFoundError, *unreadable):  # pruned since it was listed
                found[address] = self.manifest(address)
        return dict(sorted(found.items(), key=lambda one: (created(one[1]), one[0])))

    def manifest(self, address: Address) -> Manifest:
        stored = self.target.get(address.manifest)
        try:
            manifest = json.loads(stored) | {"file_system": address.file_system, "id": address.id}
            for key in ("format", "files", "live_bytes"):
                manifest[key] = int(manifest[key])
            manifest["key"] = str(manifest["key"] or "")
            created(manifest)
        except (ValueError, KeyError, TypeError) as error:
            raise StorageError(
                "the manifest of a backup is damaged",
                context={"object": address.manifest},
                hint="move that backup out of the target",
            ) from error
        return dict(manifest)

    def check_readable(self, manifest: Manifest) -> None:
        if not 1 <= manifest["format"] <= FORMAT:
            raise UnsupportedError("the backup was written by a newer version of Copygate")
        if manifest["key"] != self.seal.check:
            what = "is encrypted with another key" if self.seal.key else "is encrypted"
            raise ConfigError(
                f"the backup {what if manifest['key'] else 'is not encrypted'}",
                hint="give the key with which it was written in --key-file, or none",
            )

    def head(self, address: Address) -> pb.BackupHead:
        """`shared` lists the parts of every format. Before format 3, their sizes are 0."""
        head = pb.BackupHead.FromString(self.read(address.head))
        for number in range(1, head.parts + 1):
            head.shared.add(name=f"{address.own}/{number:08x}")
        return head

    def read(self, name: str) -> bytes:
        """Records the damage if a shared part is not what was written."""
        try:
            return self.seal.open(name, self.target.get(name))
        except (StorageError, NotFoundError) as error:
            if _SHARED.fullmatch(name):
                with contextlib.suppress(CopygateError):  # the target may be read-only
                    self.target.put(name + DAMAGED, b"")
            raise StorageError(
                f"a part of the backup is damaged or missing: {error.message}",
                context={"object": name},
                hint="repeat the restore with --skip-damaged to get the other files"
                if is_data(name)
                else "restore another backup, after `copygate fs delete` of an unfinished one",
            ) from error

    def write(self, name: str, content: bytes) -> int:
        """Returns the size of the object."""
        self.target.put(name, sealed := self.seal.close(name, content))
        return len(sealed)

    def write_needs(self, address: Address, names: Iterable[str]) -> None:
        """Not encrypted, so that a backup with another key can still prune."""
        self.target.put(address.needs, Seal(None).close(address.needs, "\n".join(names).encode()))

    def needs(self, address: Address) -> list[str]:
        """The parts of other backups that this one uses. Raises NotFoundError and StorageError."""
        return Seal(None).open(address.needs, self.target.get(address.needs)).decode().splitlines()
