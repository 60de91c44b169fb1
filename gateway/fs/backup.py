# SPDX-License-Identifier: BSD-3-Clause
"""Backups of file systems. Each is complete in itself; see docs/internals/filesystem.md."""

import contextlib
import json
import re
import secrets
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

from gateway.backup import encryption, location, s3_settings
from gateway.backup.seal import Seal, read_key
from gateway.backup.target import Target
from gateway.base.progress import Monitor
from gateway.base.session import Session
from gateway.base.streams import parallel
from gateway.errors import (
    ConfigError,
    InvalidArgumentError,
    NotFoundError,
    StorageError,
    UnsupportedError,
)
from gateway.fs import manage, registry
from gateway.fs.data.slices import Slices, matches
from gateway.fs.link import BlockingLink
from gateway.fs.moment import Moment, capture
from gateway.fs.report import FileSystemInfo
from gateway.fs.salvage import Damage, Salvage
from gateway.fs.service.systems import CONTENT
from gateway.mds.store import Space
from gateway.proto import fs_pb2 as pb

FORMAT = 1
DAMAGED_FORMAT = 2
"""The data of some slices is missing. Releases that would not tell the user refuse this format."""
PREFIX = "filesystems"
PART_BYTES = 8 << 20
PART_RECORDS = 5000
LOAD_RECORDS = 1000
LOAD_BYTES = 1 << 20
STREAMS = 4
_MANIFEST = re.compile(rf"{PREFIX}/([^/]+)/(\d{{8}}T\d{{6}}Z-[0-9a-f]{{12}})/manifest")


Manifests = list[tuple[str, dict[str, Any]]]
"""Each with the prefix of its backup's objects, oldest first."""


@dataclass(frozen=True)
class Backup:
    id: str
    file_system: str
    created: datetime
    files: int
    live_bytes: int
    encrypted: bool
    damaged: int = 0
    """The number of files whose data is incomplete. `Backups.damage` names them."""
    damaged_deleted: int = 0
    """The same for files in the trash, and deleted files that were still open."""


class Backups:
    """The backups of file systems in a directory or a bucket."""

    def __init__(
        self,
        cluster: Session,
        url: str,
        key_file: Path | None = None,
        *,
        endpoint: str | None = None,
        region: str | None = None,
        profile: str | None = None,
    ) -> None:
        self._cluster = cluster
        self._url = url
        self._open = partial(Target, url, endpoint=endpoint, region=region, profile=profile)
        self._seal = Seal(None if key_file is None else read_key(key_file))

    def create(self, name: str, monitor: Monitor, *, no_encryption: bool = False) -> Backup:
        """The file system stays in use. A failed backup is removed, or at least is not listed.

        Damaged data does not fail the backup: test `damaged` in the result."""
        with manage.open_link(self._cluster, name) as link:
            system = link.describe().file_system
            target = self._open(create=True)
            self._check_encryption(target, name, no_encryption=no_encryption)
            if self._url.startswith(location.S3):
                _keep_endpoint(system)
            opened = Slices.open(self._cluster, system, read_only=True)
            with contextlib.closing(opened) as slices, capture(link, monitor) as moment:
                slices.open_stage(self._cluster, moment.description.file_system, read_only=True)
                now = datetime.now(UTC)
                base = (
                    f"{PREFIX}/{name}/{now:%Y%m%dT%H%M%SZ}-{system.uuid[:8]}{secrets.token_hex(2)}"
                )
                try:
                    return self._write(target, base, now, moment, slices, monitor=monitor)
                except BaseException:
                    with contextlib.suppress(Exception):
                        target.delete([found.name for found in target.list(base)])
                    raise

    def list(self, name: str | None = None) -> tuple[Backup, ...]:
        """The complete backups of one file system or of all, oldest first."""
        return tuple(_describe(manifest) for _, manifest in self._manifests(self._open(), name))

    def prune(self, made: Backup, keep_last: int) -> tuple[Backup, ...]:
        """Deletes all but the latest backups of the file system of `made`, and the remains of its
        interrupted backups that are older than those. Returns the deleted backups.

        `made` always stays, even if others are dated later. For each of its damaged files, so does
        the latest backup in which that file is not damaged."""
        target, prefix = self._open(), f"{PREFIX}/{made.file_system}"
        newest, origin = f"{prefix}/{made.id}", _origin(made.id)
        others = dict(self._manifests(target, made.file_system))
        wanted = _damaged_inodes(others.pop(newest, {}))
        others = {base: m for base, m in others.items() if _origin(base) == origin}
        doomed = {}
        for newer, (base, manifest) in enumerate(reversed(others.items()), 1):
            intact = wanted - _damaged_inodes(manifest)
            wanted -= intact
            if newer >= keep_last and not intact:
                doomed[base] = manifest
        kept = {newest, *others} - doomed.keys()
        first_kept = min(kept).rpartition("-")[0]
        parts = [one.name for one in target.list(prefix) if _is_part(one.name)]
        parts = [name for name in parts if _origin(_base(name)) == origin]
        target.delete([f"{base}/manifest" for base in doomed])
        target.delete([name for name in parts if name < first_kept or _base(name) in doomed])
        return tuple(map(_describe, reversed(doomed.values())))

    def find(self, source: str) -> Backup:
        """By its ID, or the latest backup of the file system named `source`."""
        return _describe(self._find(self._open(), source)[1])

    def damage(self, backup: Backup) -> Damage:
        """Names the files whose data is incomplete in a backup."""
        if not backup.damaged and not backup.damaged_deleted:
            return Damage()
        return Damage.of(self._head(self._open(), f"{PREFIX}/{backup.file_system}/{backup.id}"))

    def restore(
        self,
        source: str,
        name: str | None,
        place: manage.Place,
        monitor: Monitor,
        service: str | None = None,
    ) -> FileSystemInfo:
        """Creates a file system from the backup that `find` returns. Reading data that the backup
        lacks fails with EIO. After an interruption, the same call starts again."""
        target = self._open()
        base, manifest = self._find(target, source)
        self._check_readable(manifest)
        wanted = place.record(manifest["file_system"] if name is None else name)
        head = self._head(target, base)
        saved = head.file_system
        wanted.backup, wanted.capacity, wanted.trash_s = (
            manifest["id"],
            saved.capacity,
            saved.trash_s,
        )
        wanted.next_inode, wanted.next_address = saved.next_inode, saved.next_address
        with (
            manage.creating(self._cluster, wanted, service) as (link, system),
            contextlib.closing(Slices.open(self._cluster, system)) as slices,
        ):
            names = [f"{base}/{number:08x}" for number in range(1, head.parts + 1)]
            load = partial(self._load, target, link, slices)
            for done, _ in enumerate(parallel(load, names, STREAMS), 1):
                monitor.report("restore", done, len(names), "parts")
            return manage.activate(link, system)

    def _check_encryption(self, target: Target, name: str, *, no_encryption: bool) -> None:
        """Each backup has its own key, so the last one stands for the user's choice."""
        has_key = bool(self._seal.key)
        if encryption.is_undecided(self._url, has_key=has_key, no_encryption=no_encryption):
            earlier = self._manifests(target, name) or self._manifests(target, None)
            if not earlier or earlier[-1][1]["key"]:
                raise encryption.undecided_error(self._url)

    def _find(self, target: Target, source: str) -> tuple[str, dict[str, Any]]:
        found = self._manifests(target, None)
        found = [(b, m) for b, m in found if source in (m["id"], m["file_system"])]
        if not found:
            raise NotFoundError(
                f"the target has no backup of {source}", hint="see: copygate fs backups TARGET"
            )
        if len({_origin(base) for base, _ in found}) > 1:
            raise InvalidArgumentError(
                f"the target has backups of several file systems named {source}",
                hint="give the ID of a backup; see: copygate fs backups TARGET",
            )
        return found[-1]

    def _head(self, target: Target, base: str) -> pb.BackupHead:
        return pb.BackupHead.FromString(self._get(target, f"{base}/{0:08x}"))

    def _write(
        self,
        target: Target,
        base: str,
        now: datetime,
        moment: Moment,
        slices: Slices,
        *,
        monitor: Monitor,
    ) -> Backup:
        salvage = Salvage(slices)

        def put(number: int, content: bytes) -> None:
            target.put(name := f"{base}/{number:08x}", self._seal.close(name, content))

        def store(numbered: tuple[int, pb.Records]) -> int:
            for record in numbered[1].records:
                if record.space == Space.FS_CHUNKS:
                    record.data.extend(salvage.read(record))
                    record.value = _unstaged(record.value)
            put(numbered[0], numbered[1].SerializeToString())
            return sum(len(data) for record in numbered[1].records for data in record.data)

        totals, done, parts = moment.description.totals, 0, 0
        total = sum(usage.stored for usage in (totals.linked, totals.trashed, totals.unlinked))
        for size in parallel(store, enumerate(_parts(moment), 1), STREAMS):
            done, parts = done + size, parts + 1
            monitor.report("data", done, total)
        system = moment.description.file_system
        live, deleted = salvage.damaged(moment)
        head = pb.BackupHead(file_system=system, parts=parts)
        head.damaged_files.extend(sorted(live.values()))
        head.damaged_deleted_files.extend(sorted(deleted.values()))
        put(0, head.SerializeToString())
        if sum(_is_part(found.name) for found in target.list(base)) != parts + 1:
            raise StorageError(
                "parts of the backup were deleted while it was written",
                hint="do not let backups with --keep-last overlap",
            )
        manifest = {
            "format": FORMAT,
            "id": base.rpartition("/")[2],
            "file_system": system.name,
            "created": now.isoformat(),
            "files": totals.linked.inodes,
            "live_bytes": totals.linked.used,
            "key": self._seal.check,
        }
        if not salvage.is_complete:  # no names: the manifest is not encrypted
            manifest |= {"damaged": sorted(live), "damaged_deleted": sorted(deleted)}
            manifest["format"] = DAMAGED_FORMAT
        target.put(f"{base}/manifest", json.dumps(manifest, indent=2).encode())
        return _describe(manifest)

    def _get(self, target: Target, name: str) -> bytes:
        try:
            return self._seal.open(name, target.get(name))
        except (StorageError, NotFoundError) as error:
            raise StorageError(
                "a part of the backup is damaged or missing",
                context={"object": name},
                hint="restore another backup, after `copygate fs delete` of an unfinished one",
            ) from error

    def _load(self, target: Target, link: BlockingLink, slices: Slices, name: str) -> None:
        batch = pb.Records()
        for record in pb.Records.FromString(self._get(target, name)).records:
            chunk = pb.Chunk.FromString(record.value if record.space == Space.FS_CHUNKS else b"")
            for part, data in zip(chunk.slices, record.data, strict=True):
                if not data:  # its checksums keep readers from taking anything else for it
                    continue
                if not matches(part, data, 0, part.length):
                    raise StorageError("the backup has wrong data", context={"object": name})
                slices.backend.write(part.address, data)
            batch.records.add(space=record.space, key=record.key, value=record.value)
            count = len(batch.records)
            if count == LOAD_RECORDS or (
                len(record.value) > 1024 and batch.ByteSize() > LOAD_BYTES
            ):
                link.call(load=batch)
                batch = pb.Records()
        link.call(load=batch)

    def _check_readable(self, manifest: dict[str, Any]) -> None:
        if manifest["format"] not in (FORMAT, DAMAGED_FORMAT):
            raise UnsupportedError("the backup was written by a newer version of Copygate")
        if manifest["key"] != self._seal.check:
            what = "is encrypted with another key" if self._seal.key else "is encrypted"
            raise ConfigError(
                f"the backup {what if manifest['key'] else 'is not encrypted'}",
                hint="give the key with which it was written in --key-file, or none",
            )

    def _manifests(self, target: Target, name: str | None) -> Manifests:
        if name is not None:
            registry.directory_of(name)
        found = []
        for entry in target.list(PREFIX if name is None else f"{PREFIX}/{name}"):
            if match := _MANIFEST.fullmatch(entry.name):
                try:
                    manifest = json.loads(target.get(entry.name))
                    manifest |= {"file_system": match[1], "id": match[2]}
                    found.append((_describe(manifest).created, _base(entry.name), manifest))
                except (ValueError, KeyError, TypeError) as error:
                    raise StorageError(
                        "the manifest of a backup is damaged",
                        context={"object": entry.name},
                        hint="move that backup out of the target",
                    ) from error
        return [(base, manifest) for _, base, manifest in sorted(found)]


def _base(name: str) -> str:
    return name.rpartition("/")[0]


def _origin(backup: str) -> str:
    """From an ID: the beginning of the file system's UUID."""
    return backup.rpartition("-")[2][:8]


def _is_part(name: str) -> bool:
    is_numbered = re.fullmatch("[0-9a-f]{8}", name.rpartition("/")[2])
    return bool(is_numbered and _MANIFEST.fullmatch(f"{_base(name)}/manifest"))


def _parts(moment: Moment) -> Iterator[pb.Records]:
    part, size = pb.Records(), 0
    for space in CONTENT:
        for record in moment.records(space):
            if space == Space.FS_TOTALS:
                totals = pb.Totals.FromString(record.value)
                totals.garbage = totals.freed = totals.freed_ns = totals.staged = totals.trims = 0
                record.value = totals.SerializeToString()
            if space == Space.FS_CHUNKS:
                size += sum(one.length for one in pb.Chunk.FromString(record.value).slices)
            part.records.append(record)
            size += len(record.value)
            if size >= PART_BYTES or len(part.records) == PART_RECORDS:
                yield part
                part, size = pb.Records(), 0
    yield part


def _unstaged(value: bytes) -> bytes:
    """A restore puts all slices of a chunk into the place for data."""
    chunk = pb.Chunk.FromString(value)
    for part in chunk.slices:
        part.staged_s = 0
    return chunk.SerializeToString()


def _keep_endpoint(system: pb.FileSystem) -> None:
    """The data is in Amazon S3 if it has no endpoint. One from the variables is the target's."""
    is_amazon = system.data.startswith(location.S3) and not system.endpoint
    if is_amazon and s3_settings.load(None, system.region).endpoint:
        system.endpoint = s3_settings.amazon(system.region)


def _damaged_inodes(manifest: dict[str, Any]) -> set[int]:
    return {*manifest.get("damaged", ()), *manifest.get("damaged_deleted", ())}


def _describe(manifest: dict[str, Any]) -> Backup:
    return Backup(
        id=manifest["id"],
        file_system=manifest["file_system"],
        created=datetime.fromisoformat(manifest["created"]).astimezone(UTC),
        files=int(manifest["files"]),
        live_bytes=int(manifest["live_bytes"]),
        encrypted=bool(manifest["key"]),
        damaged=len(manifest.get("damaged", ())),
        damaged_deleted=len(manifest.get("damaged_deleted", ())),
    )
