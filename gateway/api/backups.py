# SPDX-License-Identifier: BSD-3-Clause
"""Backups of volumes in a directory or an S3 bucket.

Each operation has a module of its own. They are imported on first use, because the libraries for
object stores and encryption are large.
"""

import contextlib
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
lazy from collections.abc import Callable, Iterator, Sequence
lazy from threading import Event

from gateway import cancellation, filestat
from gateway.api.backup_restoring import STREAMS, Restoring, check_start
from gateway.client._capabilities import Capability
from gateway.errors import (
    CopygateError,
    InvalidArgumentError,
    OperationCancelledError,
    UnavailableError,
)
from gateway.units import format_size, parse_period, parse_size
lazy from gateway.backup import loss, placement
lazy from gateway.backup.operations.create import Job
lazy from gateway.backup.operations.find import find, overdue, select
lazy from gateway.backup.operations.prune import Policy, prune
lazy from gateway.backup.operations.results import (
    BackupInfo,
    CreatedBackup,
    Pruned,
    Verification,
    backup_info,
)
lazy from gateway.backup.operations.verify import verify
lazy from gateway.backup.seal import read_key
lazy from gateway.base.progress import Monitor, NoticeCallback, ProgressCallback
lazy from gateway.base.session import Session
lazy from gateway.base.streams import parallel
lazy from gateway.health.condition import BACKUP
lazy from gateway.rpc.endpoint import parse_endpoint
lazy from gateway.volume_rules import Operation
lazy from gateway.volumes import namespace, permission
lazy from gateway.volumes.jobs import JobLog, backup_target
lazy from gateway.volumes.names import MARK, listed, volume_path
lazy from gateway.volumes.retention import parse_keep

DAY_S = 86_400
RATE_MIN = 64 << 10
"""With less an interrupted backup could not be told from a slow one."""


class Backups(Restoring):
    """The backups in `target`: a directory or s3://BUCKET/PREFIX.

    `key_file` holds the encryption key as 64 hexadecimal digits. The first backup to an S3 target
    needs a key or `no_encryption`. S3 credentials come from the AWS_ variables, which `endpoint`
    and `region` override. Only `create` and the restores need a cluster. `streams` is the number
    of objects that are copied concurrently, and progress is reported in percent.
    """

    @cancellation.operation
    def create(
        self,
        volume: str,
        *,
        full: bool = False,
        new_target: bool = False,
        streams: int = STREAMS,
        rate: int | str = 0,
        progress: ProgressCallback | None = None,
        cancel: Event | None = None,
        notice: NoticeCallback | None = None,
    ) -> CreatedBackup:
        """Backs up a volume, which can stay in use, or a snapshot ("vol1@monday").

        The first backup initializes the target, and later ones read only the changes. A `full`
        backup reuses nothing at the target. `rate` limits the bytes read per second. After a
        failure or cancellation, the next call completes that backup and then backs up the changes
        since. Raises BusyError if another backup of the volume to this target is in progress.

        Raises StorageError if the target has lost the cluster's earlier backups, unless
        `new_target` is set. The volume's condition shows a failure until the next success.
        """
        path, monitor = volume_path(volume), Monitor(progress, cancel, notice)
        with self._job([path], streams, rate, monitor, full=full, new_target=new_target) as job:
            return job.back_up_snapshot(path) if MARK in path else job.back_up_volumes([path])[0]

    @cancellation.operation
    def create_group(
        self,
        volumes: Sequence[str],
        *,
        full: bool = False,
        new_target: bool = False,
        streams: int = STREAMS,
        rate: int | str = 0,
        progress: ProgressCallback | None = None,
        cancel: Event | None = None,
        notice: NoticeCallback | None = None,
    ) -> tuple[CreatedBackup, ...]:
        """Like `create`, for several volumes as of one moment. Returns one backup for each.

        The snapshots of a group have the same name. If the call fails, some volumes may already
        have their backup. The next call writes a complete new group.
        """
        paths = [volume_path(volume) for volume in listed(volumes)]
        if not paths or any(MARK in path for path in paths) or len(set(paths)) < len(paths):
            raise InvalidArgumentError("a group needs one or more distinct volumes, not snapshots")
        monitor = Monitor(progress, cancel, notice)
        with self._job(paths, streams, rate, monitor, full=full, new_target=new_target) as job:
            return job.back_up_volumes(paths)

    def get(self, name: str) -> BackupInfo:
        """Returns the backup with this ID, or the latest backup of the volume with this name.

        Raises NotFoundError, or InvalidArgumentError if several volumes share the name.
        """
        return backup_info(find(self._repository(), name))

    def list(
        self, volume: str | None = None, *, cluster: str | None = None
    ) -> tuple[BackupInfo, ...]:
        """Returns the complete backups, oldest first. Raises NotFoundError if it is no target.

        `volume` also selects the backups under the volume's former names. `cluster` is a UUID or
        its beginning.
        """
        return tuple(map(backup_info, select(self._repository().backups(), volume, cluster)))

    def owners(self, backups: Sequence[BackupInfo]) -> dict[str, str]:
        """By ID: who owned each backup's volume at the last of these backups. "": not known."""
        repository, last = self._repository(), {one.volume_uuid: one.id for one in backups}
        found = parallel(partial(placement.read_owner, repository), last.values(), STREAMS)
        owners = dict(zip(last, found, strict=True))
        return {one.id: owners[one.volume_uuid] for one in backups}

    def latest(self) -> dict[str, BackupInfo]:
        """Returns each volume's latest backup by the volume's UUID, which a rename keeps."""
        return {backup.volume_uuid: backup for backup in self.list() if backup.volume_uuid}

    def overdue(
        self, max_age: int | str, volume: str | None = None, *, cluster: str | None = None
    ) -> tuple[BackupInfo, ...]:
        """Returns each volume's latest backup if it is older than `max_age` or dated in the future.

        `max_age` is in seconds, or text such as "26h". A volume without backups is not reported:
        use `list`, which takes the same filters.
        """
        found = select(self._repository().backups(), volume, cluster)
        return tuple(map(backup_info, overdue(found, _seconds(max_age), datetime.now(UTC))))

    @cancellation.operation
    def verify(
        self,
        name: str | None = None,
        *,
        deep: bool = True,
        streams: int = STREAMS,
        progress: ProgressCallback | None = None,
        cancel: Event | None = None,
    ) -> Verification:
        """Reads one backup (see `get`), or all, also of file systems, and compares the checksums.

        `deep=False` checks only that the objects exist and have their sizes. Damage does not raise
        an error: test `ok` in the result. It is recorded at the target, so that new backups do not
        inherit it.
        """
        monitor = Monitor(progress, cancel)
        check_start(streams, monitor)
        key = None if self._key_file is None else read_key(self._key_file)
        return verify(self._target(), key, name, deep=deep, streams=streams, monitor=monitor)

    @cancellation.operation
    def prune(
        self,
        *ids: str,
        keep: str | None = None,
        keep_last: int | None = None,
        volumes: Sequence[str] | None = None,
        cluster: str | None = None,
        dry_run: bool = False,
        give_up: int | str = DAY_S,
        give_up_restores: bool = False,
        offline: bool = False,
    ) -> Pruned:
        """Deletes the backups `ids`, those that are not retained, and unreferenced objects.

        `keep="24h,7d"` retains each volume's last backup of each of 24 hours and 7 days, and
        `keep_last` its latest backups. Both also retain the complete sets of each group. `volumes`
        limits which backups are deleted; an empty list selects none. File systems count as volumes
        with the paths /filesystems/NAME.

        Apart from `ids`, only one cluster's backups and interrupted work are deleted: those of
        `cluster` (see `list`), or else of the connection's. Without either, the rules raise
        InvalidArgumentError if several clusters use the target.

        The rules spare the backups of a volume that is partially rewritten. If the connection has
        a cluster that cannot be asked for these volumes, its error is raised and nothing is
        deleted. `offline` applies the rules as if there were no cluster.

        Interrupted backups that are older than `give_up` (seconds, or text such as "12h")
        are discarded. An interrupted restore keeps its backup, unless it is that old too and
        `give_up_restores` is set. With `dry_run`, nothing changes. Raises NotFoundError if an ID or
        volume is unknown, and InvalidArgumentError if a volume name is ambiguous; nothing is
        deleted then.
        """
        if keep_last is not None and keep_last < 1:
            raise InvalidArgumentError(f"--keep-last must be at least 1, not {keep_last}")
        names = None if volumes is None else listed(volumes)
        policy = Policy(parse_keep(keep) if keep else (), keep_last or 0, names, cluster)
        give_up_s = _seconds(give_up)
        return prune(
            self._repository(), ids, policy, give_up_s,
            restores=give_up_restores, dry_run=dry_run,
            own=(lambda: None) if offline else self._own_cluster,
            mixed=set if offline else self._mixed_volumes,
        )  # fmt: skip

    def check(self) -> Pruned:
        """Returns what `prune()` without arguments would delete, and changes nothing."""
        return self.prune(dry_run=True)

    def _own_cluster(self) -> str | None:
        return self._asked(lambda: self._session.status().cluster_uuid)

    def _mixed_volumes(self) -> set[str]:
        """The UUIDs of the volumes that are being rewritten."""
        walk = namespace.walk(self._session, "/", recursive=True, all_owners=True)
        entries = self._asked(lambda: tuple(walk))
        return {volume.uuid.hex() for _, volume in entries or () if volume.rewrite}

    def _asked[Answer](self, question: Callable[[], Answer]) -> Answer | None:
        """None: the target is used without a cluster."""
        try:
            return question()
        except OperationCancelledError:
            raise
        except CopygateError as error:
            if isinstance(error, UnavailableError) and not _has_cluster(self._session):
                return None
            error.hint = (
                "nothing was deleted, because only the cluster knows which backups are its own, "
                "and which its partially rewritten volumes need; if it is gone, add --offline"
            )
            raise

    @contextlib.contextmanager
    def _job(
        self,
        paths: Sequence[str],
        streams: int,
        rate: int | str,
        monitor: Monitor,
        *,
        full: bool,
        new_target: bool,
    ) -> Iterator[Job]:
        session = self._session
        limit = parse_size(str(rate))
        if 0 < limit < RATE_MIN:
            raise InvalidArgumentError(
                f"--rate must be at least {format_size(RATE_MIN)} per second"
            )
        check_start(streams, monitor)
        session.capabilities.require(Capability.SNAPSHOTS, "backups")
        for path in paths:  # before a target is made for nothing
            namespace.get(session, path)
        volumes = [path.partition(MARK)[0] for path in paths]
        # The backup of a snapshot must not count as a current backup of its volume.
        name = backup_target(self._url) + " (snapshot)" * (volumes != paths)
        with JobLog(session, BACKUP, name, None, monitor.notify).attempt(volumes):
            for path in paths:
                hint = "exclude it from scheduled backups"
                permission.check(session, path, Operation.BACKUP, hint=hint)
            with loss.guarded(session, self._url, self._target, is_new=new_target):
                repository = self._repository(create=True)
                if repository.is_new:
                    monitor.notify(f"{self._url} contains no backups: initialized as a new target")
                yield Job(session, repository, streams, limit, full, monitor)


def _has_cluster(session: Session) -> bool:
    """Whether it names or has found an MDS. A Unix socket that does not exist is none."""
    named = ",".join(filter(None, (session.given_mds, session.mds_grpc)))
    endpoints = (parse_endpoint(text.strip()) for text in named.split(",") if text)
    return any(
        not endpoint.is_unix or filestat.exists(Path(endpoint.path)) for endpoint in endpoints
    )


def _seconds(period: int | str) -> int:
    return parse_period(period if isinstance(period, str) else f"{period}s")
