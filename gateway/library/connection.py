# SPDX-License-Identifier: BSD-3-Clause
"""The library's entry point: ``connect()``."""

import os
from pathlib import Path
from threading import Event
from typing import Self

from gateway.api.audit import AuditEvent, recent_events
from gateway.api.backup_schedule import BackupJob, BackupRun
from gateway.api.backups import Backups
from gateway.api.clones import Clones
from gateway.api.exports import Exports
from gateway.api.images import Images
from gateway.api.limits import Limits
from gateway.api.machines import list_machines
from gateway.api.pools import Pools
from gateway.api.replication import Replication
from gateway.api.security import Security
from gateway.api.snapshots import Snapshots
from gateway.api.users import Users
from gateway.api.volumes import Volumes
from gateway.base.progress import NoticeCallback, ProgressCallback
from gateway.base.session import Session
from gateway.config.client import DEFAULT_OWNER, Settings, complete
from gateway.health import health
from gateway.health.activity import Activity, VolumeLoad, recent_activity, volume_load
from gateway.health.machines import Machine
from gateway.health.status import Status
from gateway.library.filesystems import FileSystems
from gateway.report.gather import daily_report
from gateway.report.result import DailyReport
lazy from gateway.library.backup_run import run_backups


class Connection:
    """A connection to one cluster. Its methods block, and threads can share it."""

    def __init__(self, session: Session) -> None:
        self._session = session
        session.keep_renewed()
        self.volumes = Volumes(session)
        self.snapshots = Snapshots(session)
        self.clones = Clones(session)
        self.filesystems = FileSystems(session)
        self.images = Images(session)
        self.pools = Pools(session)
        self.limits = Limits(session)
        self.exports = Exports(session)
        self.replication = Replication(session)
        self.users = Users(session)
        self.security = Security(session)

    def backups(
        self,
        target: str | os.PathLike[str],
        *,
        key_file: str | os.PathLike[str] | None = None,
        endpoint: str | None = None,
        region: str | None = None,
        no_encryption: bool = False,
    ) -> Backups:
        """The backups in a directory or an S3 bucket. `key_file` encrypts and decrypts them.

        The first backup to an S3 target needs `key_file` or `no_encryption`.
        """
        return Backups(
            self._session, os.fspath(target), key_file,
            endpoint=endpoint, region=region, no_encryption=no_encryption,
        )  # fmt: skip

    def run_backups(
        self,
        job: BackupJob,
        *,
        progress: ProgressCallback | None = None,
        cancel: Event | None = None,
        notice: NoticeCallback | None = None,
    ) -> BackupRun:
        """Backs up and prunes as `copygate backup run` does. Test `ok` in the result."""
        return run_backups(self._session, job, progress=progress, cancel=cancel, notice=notice)

    def status(self) -> Status:
        """The health, capacity and servers of the cluster."""
        return health.status(self._session)

    def machines(self) -> list[Machine]:
        """As `copygate machine list`. Needs the role admin or monitor."""
        return list_machines(self._session)

    def activity(self) -> Activity:
        """The IOPS, bandwidth and latency of the whole cluster in the last 10 minutes."""
        return recent_activity(self._session)

    def volume_load(self) -> list[VolumeLoad]:
        """The present IO of each open volume, as `copygate top` shows it. The busiest is first."""
        return volume_load(self._session)

    def report(self) -> DailyReport:
        """The last 24 hours, as `copygate report` shows them. Needs the role admin or monitor."""
        return daily_report(self._session)

    def audit_events(
        self, search: str = "", *, limit: int = 100, internal: bool = False
    ) -> list[AuditEvent]:
        """The recent changes and refusals that contain `search`, newest first. Needs `admin`.

        `internal` includes the daemons' own calls.
        """
        return recent_events(self._session, search, limit, internal=internal)

    def close(self) -> None:
        """Closes the connection to the MDS. Open volumes stay open."""
        self._session.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def connect(
    mds: str | None = None,
    *,
    mds_grpc: str | None = None,
    owner: str = DEFAULT_OWNER,
    root_password: str | None = None,
    root_password_file: str | os.PathLike[str] | None = None,
    identity: str | os.PathLike[str] | None = None,
) -> Connection:
    """Returns a connection to the MDS at `mds`: HOST:PORT or unix:PATH, or several with commas.

    An omitted argument comes from the environment or the configuration file, as for a command.
    Without any `mds`, the connection uses the cluster on this machine. The first operation contacts
    the MDS. `identity` is an identity directory or "none". The connection renews the identity's
    certificate until it is closed.
    """
    named = None if identity is None else os.fspath(identity)
    found = complete(Settings(mds or None, mds_grpc, owner, named, _path(root_password_file)))
    return Connection(
        Session(
            found.mds,
            found.mds_grpc,
            found.owner,
            found.root_password_file,
            password=root_password,
            identity=found.identity,
        )
    )


def _path(path: str | os.PathLike[str] | None) -> Path | None:
    return None if path is None else Path(path)
