# SPDX-License-Identifier: BSD-3-Clause
"""The names that ``import copygate`` offers."""

from gateway.api.audit import AuditEvent
from gateway.api.backup_schedule import BackupFailure, BackupJob, BackupRun
from gateway.api.backups import Backups
from gateway.api.clones import CloneResult, Clones, FlattenResult
from gateway.api.export_connections import ExportConnections
from gateway.api.export_script import ConnectScript
from gateway.api.export_state import Export, ExportList
from gateway.api.exports import Exported, Exports
from gateway.api.images import ImageCopy, Images
from gateway.api.jobs import ForgottenJob
from gateway.api.join import LocalIdentity, Token
from gateway.api.limits import Limit, Limits
from gateway.api.pools import Pools, ReplicaChange
from gateway.api.replication import Promoted, Replica, Replicated, Replication
from gateway.api.security import Initialised, NotReady, PlainAccess, RenewedAuthority, Security
from gateway.api.snapshots import RollbackResult, Schedule, SnapshotDiff, SnapshotInfo, Snapshots
from gateway.api.users import Enrolment, ScopeEntry, UserInfo, Users
from gateway.api.volume_file import EndOfVolumeError, VolumeFile
from gateway.api.volumes import DirectoryInfo, LinkInfo, VolumeDetails, VolumeInfo, Volumes
from gateway.backup.operations.results import (
    BackupInfo,
    CreatedBackup,
    ExportedBackup,
    LostRange,
    Pruned,
    Restored,
    ServedBackup,
    Verification,
)
from gateway.base.progress import Progress
from gateway.base.results import to_json
from gateway.errors import (
    AccessError,
    BusyError,
    ConfigError,
    CopygateError,
    DeadlineError,
    ExistsError,
    FencedError,
    InvalidArgumentError,
    NoSpaceError,
    NotFoundError,
    OperationCancelledError,
    ProtocolError,
    StorageError,
    UnavailableError,
    UnsupportedError,
)
from gateway.fs.report import FileSystemInfo
from gateway.health.activity import Activity, VolumeLoad
from gateway.health.condition import Condition
from gateway.health.machines import Machine
from gateway.health.status import Pool, Status
from gateway.library.connection import Connection, connect
from gateway.library.filesystems import FileSystems
from gateway.report.result import DailyReport
from gateway.transfer.move_result import MoveResult

__all__ = [
    "AccessError",
    "Activity",
    "AuditEvent",
    "BackupFailure",
    "BackupInfo",
    "BackupJob",
    "BackupRun",
    "Backups",
    "BusyError",
    "CloneResult",
    "Clones",
    "Condition",
    "ConfigError",
    "ConnectScript",
    "Connection",
    "CopygateError",
    "CreatedBackup",
    "DailyReport",
    "DeadlineError",
    "DirectoryInfo",
    "EndOfVolumeError",
    "Enrolment",
    "ExistsError",
    "Export",
    "ExportConnections",
    "ExportList",
    "Exported",
    "ExportedBackup",
    "Exports",
    "FencedError",
    "FileSystemInfo",
    "FileSystems",
    "FlattenResult",
    "ForgottenJob",
    "ImageCopy",
    "Images",
    "Initialised",
    "InvalidArgumentError",
    "Limit",
    "Limits",
    "LinkInfo",
    "LocalIdentity",
    "LostRange",
    "Machine",
    "MoveResult",
    "NoSpaceError",
    "NotFoundError",
    "NotReady",
    "OperationCancelledError",
    "PlainAccess",
    "Pool",
    "Pools",
    "Progress",
    "Promoted",
    "ProtocolError",
    "Pruned",
    "RenewedAuthority",
    "Replica",
    "ReplicaChange",
    "Replicated",
    "Replication",
    "Restored",
    "RollbackResult",
    "Schedule",
    "ScopeEntry",
    "Security",
    "ServedBackup",
    "SnapshotDiff",
    "SnapshotInfo",
    "Snapshots",
    "Status",
    "StorageError",
    "Token",
    "UnavailableError",
    "UnsupportedError",
    "UserInfo",
    "Users",
    "Verification",
    "VolumeDetails",
    "VolumeFile",
    "VolumeInfo",
    "VolumeLoad",
    "Volumes",
    "connect",
    "to_json",
]
