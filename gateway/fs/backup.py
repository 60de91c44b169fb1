# SPDX-License-Identifier: BSD-3-Clause
"""Creates, lists and restores the backups of file systems; see docs/internals/filesystem.md."""

import contextlib
import secrets
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from gateway.backup import about, fs_format, location, loss, s3_settings
from gateway.backup.fs_format import Address, FsRepository, Manifest
from gateway.backup.operations import fs_prune
from gateway.backup.seal import Seal, read_key
from gateway.backup.target import Target
from gateway.base.progress import Monitor
from gateway.base.session import Session
from gateway.base.streams import Rate, parallel
from gateway.errors import InvalidArgumentError, NotFoundError, StorageError
from gateway.fs import manage, registry
from gateway.fs.backup_write import STREAMS, Writer
from gateway.fs.data.slices import Slices, matches
from gateway.fs.link import BlockingLink
from gateway.fs.moment import capture
from gateway.fs.report import FileSystemInfo
from gateway.fs.salvage import Damage
from gateway.health.condition import BACKUP
from gateway.proto import fs_pb2 as pb
from gateway.proto.nameserver2_pb2 import SnapshotSchedule
from gateway.volumes.jobs import JobLog, backup_target

LOAD_RECORDS = 1000
LOAD_BYTES = 1 << 20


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

    def damage_error(self) -> StorageError:
        """How a job reports that `damaged` is not 0."""
        return StorageError(
            f"the backup {self.id} lacks data of {self.damaged} damaged files",
            hint=f"see: copygate fs check {self.file_system} --deep",
        )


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

    def create(
        self,
        name: str,
        monitor: Monitor,
        *,
        full: bool = False,
        rate: int = 0,
        new_target: bool = False,
        no_encryption: bool = False,
    ) -> Backup:
        """The file system stays in use. Unless it is `full`, the backup reuses unchanged parts.

        Damaged data does not fail the backup: test `damaged` in the result."""
        cluster, paths = self._cluster, [registry.directory_of(name)]
        log = JobLog(cluster, BACKUP, backup_target(self._url), None, monitor.notify)
        with log.attempt(paths), manage.open_link(cluster, name) as link:
            system, cluster_id = link.describe().file_system, cluster.status().cluster_uuid
            with loss.guarded(cluster, self._url, self._open, is_new=new_target):
                target = self._open(create=True)
                about.open_target(target, self._seal, create=True, no_encryption=no_encryption)
                repository = FsRepository(target, self._seal)
                if self._url.startswith(location.S3):
                    _keep_endpoint(system)
                opened = Slices.open(cluster, system, read_only=True)
                with contextlib.closing(opened) as slices, capture(link, monitor) as moment:
                    slices.open_stage(cluster, moment.description.file_system, read_only=True)
                    now = datetime.now(UTC)
                    new_id = f"{now:%Y%m%dT%H%M%SZ}-{system.uuid[:8]}{secrets.token_hex(2)}"
                    pace = Rate(rate, monitor.sleep)
                    writer = Writer(repository, Address(name, new_id), moment, slices, pace)
                    made = _describe(writer.run(now, cluster_id, monitor, full=full))
        if made.damaged:
            log.fail(paths, made.damage_error())
        return made

    def list(self, name: str | None = None) -> tuple[Backup, ...]:
        """The complete backups of one file system or of all, oldest first."""
        if name is not None:
            registry.directory_of(name)
        return tuple(map(_describe, self._repository().manifests(name).values()))

    def prune(
        self, made: Backup, keep_last: int, rules: Sequence[SnapshotSchedule.Keep] = ()
    ) -> tuple[Backup, ...]:
        """Deletes the backups of the file system of `made` that are not kept, and returns them."""
        newest = Address(made.file_system, made.id)
        return tuple(map(_describe, fs_prune.prune(self._repository(), newest, rules, keep_last)))

    def find(self, source: str) -> Backup:
        """By its ID, or the latest backup of the file system named `source`."""
        return _describe(_find(self._repository(), source)[1])

    def damage(self, backup: Backup) -> Damage:
        """Names the files whose data is incomplete in a backup."""
        if not backup.damaged and not backup.damaged_deleted:
            return Damage()
        return Damage.of(self._repository().head(Address(backup.file_system, backup.id)))

    def restore(
        self,
        source: str,
        name: str | None,
        place: manage.Place,
        monitor: Monitor,
        service: str | None = None,
        *,
        skipped: Callable[[str], None] | None = None,
    ) -> FileSystemInfo:
        """Creates a file system from the backup that `find` returns. Reading data that the backup
        lacks fails with EIO. After an interruption, the same call starts again.

        With `skipped`, that function gets each damaged part of data, and the restore continues."""
        repository = self._repository()
        address, manifest = _find(repository, source)
        repository.check_readable(manifest)
        wanted = place.record(manifest["file_system"] if name is None else name)
        head = repository.head(address)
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
            names = [part.name for part in head.shared]
            load = partial(_load, repository, link, slices, skipped)
            for done, _ in enumerate(parallel(load, names, STREAMS), 1):
                monitor.report("restore", done, len(names), "parts")
            return manage.activate(link, system)

    def _repository(self) -> FsRepository:
        return FsRepository(self._open(), self._seal)


def _find(repository: FsRepository, source: str) -> tuple[Address, Manifest]:
    found = [
        (a, m) for a, m in repository.manifests(None).items() if source in (a.id, a.file_system)
    ]
    if not found:
        raise NotFoundError(
            f"the target has no backup of {source}", hint="see: copygate fs backups TARGET"
        )
    if len({address.origin for address, _ in found}) > 1:
        raise InvalidArgumentError(
            f"the target has backups of several file systems named {source}",
            hint="give the ID of a backup; see: copygate fs backups TARGET",
        )
    return found[-1]


def _load(
    repository: FsRepository,
    link: BlockingLink,
    slices: Slices,
    skipped: Callable[[str], None] | None,
    name: str,
) -> None:
    batch, is_data = pb.Records(), fs_format.is_data(name)
    try:
        content = repository.read(name)
    except StorageError:
        if skipped is None or not is_data:
            raise
        skipped(name)
        return
    for record in pb.Records.FromString(content).records:
        chunk = pb.Chunk.FromString(record.value if record.data else b"")
        for part, data in zip(chunk.slices, record.data, strict=True):
            if not data:  # its checksums keep readers from taking anything else for it
                continue
            if not matches(part, data, 0, part.length):
                raise StorageError("the backup has wrong data", context={"object": name})
            slices.backend.write(part.address, data)
        if is_data:
            continue
        batch.records.add(space=record.space, key=record.key, value=record.value)
        count = len(batch.records)
        if count == LOAD_RECORDS or (len(record.value) > 1024 and batch.ByteSize() > LOAD_BYTES):
            link.call(load=batch)
            batch = pb.Records()
    if batch.records:
        link.call(load=batch)


def _keep_endpoint(system: pb.FileSystem) -> None:
    """The data is in Amazon S3 if it has no endpoint. One from the variables is the target's."""
    is_amazon = system.data.startswith(location.S3) and not system.endpoint
    if is_amazon and s3_settings.load(None, system.region).endpoint:
        system.endpoint = s3_settings.amazon(system.region)


def _describe(manifest: Manifest) -> Backup:
    return Backup(
        id=manifest["id"],
        file_system=manifest["file_system"],
        created=fs_format.created(manifest),
        files=manifest["files"],
        live_bytes=manifest["live_bytes"],
        encrypted=bool(manifest["key"]),
        damaged=len(manifest.get("damaged", ())),
        damaged_deleted=len(manifest.get("damaged_deleted", ())),
    )
