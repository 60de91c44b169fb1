# SPDX-License-Identifier: BSD-3-Clause
"""Writes one backup of a file system. It reuses the unchanged parts of the last one."""

import contextlib
import hashlib
import json
from collections.abc import Iterator
from datetime import datetime

from gateway.backup import archive
from gateway.backup.fs_format import (
    DAMAGED,
    FORMAT,
    Address,
    FsRepository,
    Manifest,
    complete,
    created,
)
from gateway.backup.store import ArchivedError
from gateway.base.progress import Monitor
from gateway.base.streams import Rate, parallel
from gateway.errors import NotFoundError, StorageError
from gateway.fs.data.slices import Slices
from gateway.fs.moment import Moment
from gateway.fs.salvage import Salvage
from gateway.fs.service.systems import CONTENT
from gateway.mds.store import Space
from gateway.proto import fs_pb2 as pb

PART_BYTES = 4 << 20
"""The average. A part ends at four times that."""
RECORD_BYTES = 1024
"""A smaller record counts as this size, which limits the records of a part."""
STREAMS = 4


class Writer:
    def __init__(
        self, repository: FsRepository, address: Address, moment: Moment, slices: Slices, rate: Rate
    ) -> None:
        self._repository, self._address, self._moment, self._rate = (
            repository,
            address,
            moment,
            rate,
        )
        self._salvage = Salvage(slices)
        self._known: dict[str, pb.BackupPart] = {}
        """The intact parts of the base, by the ends of their names."""
        self._unread: pb.Slice | None = None

    def run(self, now: datetime, cluster: str, monitor: Monitor, *, full: bool) -> Manifest:
        """A failed backup is removed, or at least is not listed."""
        target, address = self._repository.target, self._address
        target.put(address.unfinished, b"")
        try:
            manifest = self._write(now, cluster, None if full else self._choose_base(), monitor)
        except BaseException:
            with contextlib.suppress(Exception):
                target.delete([address.manifest])
                for prefix in (address.shared, address.own):
                    target.delete([found.name for found in target.list(prefix)])
            raise
        target.delete([address.unfinished])
        return manifest

    def _choose_base(self) -> Address | None:
        """The latest backup of this file system that can be read."""
        repository, manifests = self._repository, {}
        objects = repository.objects(self._address.file_system)
        for address in complete(objects.values()):
            if address.origin == self._address.origin and address.unfinished not in objects:
                with contextlib.suppress(NotFoundError, StorageError, ArchivedError):
                    manifest = repository.manifest(address)
                    if (manifest["format"], manifest["key"]) == (FORMAT, repository.seal.check):
                        manifests[address] = created(manifest)
        for address in sorted(manifests, key=manifests.__getitem__, reverse=True):
            try:
                parts = repository.head(address).shared
            except StorageError, ArchivedError:
                continue
            there = [p for p in parts if p.name in objects and objects[p.name].size == p.stored]
            frozen = archive.archived(repository.target, [objects[part.name] for part in there])
            for part in there:
                if part.name not in frozen and part.name + DAMAGED not in objects:
                    self._known[part.name.rpartition("/")[2]] = part
            return address
        return None

    def _write(
        self, now: datetime, cluster: str, base: Address | None, monitor: Monitor
    ) -> Manifest:
        repository, address, moment = self._repository, self._address, self._moment
        system, totals, done = moment.description.file_system, moment.description.totals, 0
        head = pb.BackupHead(file_system=system)
        total = sum(usage.stored for usage in (totals.linked, totals.trashed, totals.unlinked))
        records = (part for space in CONTENT for part in _parts(moment, space, data=False))
        head.shared.extend(parallel(self._store_records, records, STREAMS))
        monitor.report("data", done, total)
        chunks = _parts(moment, Space.FS_CHUNKS, data=True)
        for part, size in parallel(self._store_data, chunks, STREAMS):
            head.shared.append(part)
            monitor.report("data", done := done + size, total)
        if self._unread is not None and not self._salvage.is_complete:
            self._salvage.read_slice(self._unread)  # it tells damage from an outage
        live, deleted = self._salvage.damaged(moment)
        head.damaged_files.extend(sorted(live.values()))
        head.damaged_deleted_files.extend(sorted(deleted.values()))
        repository.write(address.head, head.SerializeToString())
        reused = [part.name for part in head.shared if Address.of(part.name) != address]
        repository.write_needs(address, reused)
        self._check(head, base if reused else None)
        manifest = {
            "format": FORMAT,
            "id": address.id,
            "file_system": system.name,
            "cluster": cluster,
            "created": now.isoformat(),
            "files": totals.linked.inodes,
            "live_bytes": totals.linked.used,
            "key": repository.seal.check,
        }
        if not self._salvage.is_complete:  # no names: the manifest is not encrypted
            manifest |= {"damaged": sorted(live), "damaged_deleted": sorted(deleted)}
        repository.target.put(address.manifest, json.dumps(manifest, indent=2).encode())
        if not repository.target.has(address.unfinished):
            raise _overlap_error()
        return manifest

    def _store_records(self, part: pb.Records) -> pb.BackupPart:
        content = pb.Records(records=map(_unstaged, part.records)).SerializeToString()
        digest = self._repository.seal.digest(content)
        return self._known.get(digest) or self._put(digest, content)

    def _put(self, name: str, content: bytes) -> pb.BackupPart:
        name = f"{self._address.shared}/{name}"
        return pb.BackupPart(name=name, stored=self._repository.write(name, content))

    def _store_data(self, part: pb.Records) -> tuple[pb.BackupPart, int]:
        """Also returns the bytes of its slices. The records have the checksums of the data, so a
        part with the same records has the same data."""
        saved = pb.Records(records=map(_unstaged, part.records))
        slices = [one for record in part.records for one in _slices(record)]
        size = sum(one.length for one in slices)
        digest = self._repository.seal.digest(saved.SerializeToString())
        if (known := self._known.get(f"{digest}-data")) is not None:
            self._unread = slices[0] if slices else self._unread
            return known, size
        self._rate.take(size)
        for record, copy in zip(part.records, saved.records, strict=True):
            copy.data.extend(self._salvage.read(record))
        is_whole = all(data for record in saved.records for data in record.data)
        name = f"{digest}-{'data' if is_whole else 'partial'}"
        return self._put(name, saved.SerializeToString()), size

    def _check(self, head: pb.BackupHead, base: Address | None) -> None:
        """While the base exists, its parts stay. A later pruning sees what this backup needs."""
        objects = self._repository.objects(self._address.file_system)
        if base is not None and base.manifest not in objects:
            raise _overlap_error()
        if any(part.name not in objects for part in head.shared):
            raise _overlap_error()
        if any(part.name + DAMAGED in objects for part in head.shared):
            raise StorageError(
                "a part that this backup reuses was found to be damaged in the meantime",
                hint="run the backup again",
            )


def _overlap_error() -> StorageError:
    return StorageError(
        "parts of the backup were deleted while it was written",
        hint="do not let backups with --keep-last overlap",
    )


def _parts(moment: Moment, space: Space, *, data: bool) -> Iterator[pb.Records]:
    """Each record decides by its key whether a part ends, so a change moves no distant border."""
    part, size = pb.Records(), 0
    for record in moment.records(space):
        if space == Space.FS_TOTALS:
            totals = pb.Totals.FromString(record.value)
            totals.garbage = totals.freed = totals.freed_ns = totals.staged = totals.trims = 0
            record.value = totals.SerializeToString()
        part.records.append(record)
        weight = max(RECORD_BYTES, len(record.value))
        weight += sum(one.length for one in _slices(record)) if data else 0
        size += weight
        lot = int.from_bytes(hashlib.blake2b(record.key, digest_size=8).digest()) % PART_BYTES
        if lot < weight or size >= 4 * PART_BYTES:
            yield part
            part, size = pb.Records(), 0
    if part.records:
        yield part


def _slices(record: pb.Record) -> list[pb.Slice]:
    return [*pb.Chunk.FromString(record.value).slices]


def _unstaged(record: pb.Record) -> pb.Record:
    """A restore puts all slices of a chunk into the place for data."""
    if record.space != Space.FS_CHUNKS:
        return record
    chunk = pb.Chunk.FromString(record.value)
    for part in chunk.slices:
        part.staged_s = 0
    return pb.Record(space=record.space, key=record.key, value=chunk.SerializeToString())
