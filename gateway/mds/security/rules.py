# SPDX-License-Identifier: BSD-3-Clause
"""Which roles may call each method of the MDS. A method without a rule is refused."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from gateway.health.failed_units import ALERTS
from gateway.security.identity import ROLES

EVERYONE = frozenset(ROLES)
ADMIN = frozenset({"admin"})
CHUNKSERVERS = frozenset({"chunkserver"})
METADATA_SERVERS = frozenset({"mds"})
ALL_VOLUMES = ADMIN | {"gateway"}
USERS = ALL_VOLUMES | {"client"}
READERS = USERS | {"monitor"}
OBSERVERS = ADMIN | {"monitor"}


@dataclass(frozen=True, slots=True)
class Rule:
    """What one request needs. The role `client` counts only within its scope."""

    roles: frozenset[str]
    reads: tuple[str, ...] = ()
    writes: tuple[str, ...] = ()
    audited: bool = False
    snapshots: bool = True
    """The paths may name snapshots."""
    reads_snapshots: bool = False
    """For a snapshot, which cannot be written, ``writes`` needs only read access."""
    browses: bool = False
    """The path may also be a directory above the scope."""
    public: bool = False
    """The caller needs no certificate."""
    own_chunkserver: int | None = None
    """The role `chunkserver` counts only if this chunkserver's machine has the caller's name."""


Maker = Callable[[Any], Rule]


def _metadata(request: Any) -> Rule:
    return Rule(READERS, reads=(request.fileName,))


def _browse(request: Any) -> Rule:
    return replace(_metadata(request), browses=True)


def _file_info(request: Any) -> Rule:
    """Every process asks for the root directory to find the leader."""
    return Rule(EVERYONE) if request.fileName == "/" else _browse(request)


def _io(request: Any, *, write: object = True) -> Rule:
    paths = (request.fileName,)
    return Rule(USERS, writes=paths) if write else Rule(USERS, reads=paths)


def _change(*paths: str, snapshots: bool = True) -> Rule:
    return Rule(USERS, writes=paths, audited=True, snapshots=snapshots)


def _change_file(request: Any) -> Rule:
    return _change(request.fileName)


def _set_attributes(request: Any) -> Rule:
    """The file metadata service records its progress several times a second."""
    keys = [request.fileName, *(attribute.key.partition("/")[0] for attribute in request.change)]
    is_progress = keys == ["/filesystems", "fs-service", "fs-ceilings"]
    return replace(_change_file(request), audited=not is_progress)


def _is_anonymous(request: Any) -> bool:
    """CurveBS's clients name a session by an address, so they can name that of another client."""
    return not request.sessionID or request.sessionID.startswith("@")


def _open(request: Any) -> Rule:
    rule = _io(request, write=request.numbered or request.watches)
    return replace(rule, audited=True, reads_snapshots=True)


def _refresh(request: Any) -> Rule:
    if _is_anonymous(request):
        return _io(request)
    return replace(_open(request), audited=False)


def _state(request: Any) -> Rule:
    """A session that follows the state can delay its changes."""
    return _io(request) if request.follow else _metadata(request)


def _create_clone(request: Any) -> Rule:
    source = (request.cloneSource,) if request.cloneSource else ()
    return replace(_change_file(request), reads=source)


def _schedule(request: Any) -> Rule:
    changes = request.HasField("paused") or request.HasField("copy_rate") or request.spread_leaders
    return _ADMINISTER if changes else _OBSERVE


def _retire(request: Any) -> Rule:
    """`setup` replaces and removes disks also on machines without an administrator."""
    if request.cancel or request.HasField("target"):
        return _ADMINISTER
    return Rule(ADMIN | CHUNKSERVERS, audited=True, own_chunkserver=request.chunkserver_id)


def _unless_look(request: Any) -> Rule:
    return Rule(ADMIN, audited=not request.look)


def _delete_user(request: Any) -> Rule:
    """The service checks that `own_credential_id` and the user are the caller's."""
    return Rule(ADMIN | CHUNKSERVERS if request.own_credential_id else ADMIN, audited=True)


def _unscoped(roles: frozenset[str]) -> Maker:
    return lambda request: Rule(roles, writes=(request.fileName,), audited=True)


_ADMINISTER = Rule(ADMIN, audited=True)
_OBSERVE = Rule(OBSERVERS)
_REPORT = Rule(CHUNKSERVERS)


def _plan_stop(request: Any) -> Rule:
    """A machine reports its own shutdown, and starts a stopped site when it boots."""
    is_start = request.returned and not request.machine
    of_machine = is_start or request.kind == request.SHUTDOWN
    return Rule(ADMIN | CHUNKSERVERS | METADATA_SERVERS if of_machine else ADMIN, audited=True)


RULES: dict[str, dict[str, Rule | Maker]] = {
    "curve.mds.CurveFSService": {
        "GetFileInfo": _file_info,
        "ListDir": _browse,
        "GetAllocatedSize": _metadata,
        "GetFileSize": _metadata,
        "FindFileMountPoint": _metadata,
        "ListSnapShot": _metadata,
        "CheckSnapShotStatus": _metadata,
        "GetSnapShotFileSegment": _metadata,
        "GetOrAllocateSegment": lambda r: _io(r) if r.allocateIfNotExist else _metadata(r),
        "ListSegments": _metadata,
        "DeAllocateSegment": _io,
        "OpenFile": _open,
        "RefreshSession": _refresh,
        "WatchFile": lambda r: _io(r, write=r.epoch or _is_anonymous(r)),
        "CloseFile": lambda r: _io(r, write=_is_anonymous(r)),
        "IncreaseFileEpoch": _change_file,
        "CreateFile": _change_file,
        "DeleteFile": _change_file,
        "ExtendFile": _change_file,
        "RecoverFile": lambda r: _change(r.fileName, *filter(None, [r.deletedAt]), snapshots=False),
        "RenameFile": lambda r: _change(r.oldFileName, r.newFileName, snapshots=False),
        "CreateSnapShot": lambda r: _change(r.fileName, *r.others),
        "DeleteSnapShot": _change_file,
        "ProtectSnapShot": lambda r: _change(r.snapFileName),
        "UnprotectSnapShot": lambda r: _change(r.snapFileName),
        "ScheduleSnapshots": _change_file,
        "CloneFile": lambda r: replace(_change(r.newFileName), reads=(r.fileName,)),
        "CreateCloneFile": _create_clone,
        "SetCloneFileStatus": _change_file,
        "DetachClone": _change_file,
        # It makes other processes connect to an address that the caller chooses.
        "RestoreFile": _unscoped(ALL_VOLUMES),
        "CreateLink": _unscoped(ADMIN),  # it lends the gateways' Ceph keys
        "UpdateLink": lambda r: _change_file(r) if r.writer or r.released else _io(r, write=False),
        "ChangeOwner": _unscoped(ADMIN),
    },
    "curve.mds.topology.TopologyService": {
        "GetChunkServerListInCopySets": Rule(READERS),
        "GetClusterInfo": Rule(READERS),
    },
    "copygate.SharedStateService": {
        "GetState": _state,
        "SetState": _change_file,
        "AwaitState": _io,
    },
    "copygate.ExportService": {
        "ListExports": lambda r: Rule(ALL_VOLUMES if r.HasField("report") else READERS),
        "GetExport": Rule(ALL_VOLUMES),  # with the CHAP secrets
        "PutExport": _ADMINISTER,
        "DeleteExport": _ADMINISTER,
        "CheckPortals": Rule(ADMIN),
    },
    "copygate.moves.MoveService": {
        "GetMove": lambda r: Rule(OBSERVERS, reads=(r.fileName,)),
        "NoteMove": lambda r: Rule(ADMIN, writes=(r.fileName,)),
        "BeginMove": _unscoped(ADMIN),
        "CopySnapshot": _unscoped(ADMIN),
        "FenceMove": _unscoped(ADMIN),
        "FinishMove": _unscoped(ADMIN),
        "CancelMove": _unscoped(ADMIN),
    },
    "copygate.ClusterService": {
        "RegisterChunkserver": Rule(CHUNKSERVERS, audited=True),
        "Heartbeat": _REPORT,
        "ReclaimDone": _REPORT,
        "PruneDone": _REPORT,
        "ReportInventory": _REPORT,
        "FollowDescriptions": _REPORT,
        "ReportDescriptions": _REPORT,
        "Status": Rule(READERS | CHUNKSERVERS),
        "ListCopysets": Rule(OBSERVERS | CHUNKSERVERS),
        "ListDaemons": Rule(OBSERVERS | METADATA_SERVERS | CHUNKSERVERS),
        "ReportFileService": Rule(ALL_VOLUMES),
        "ReportNetwork": Rule(METADATA_SERVERS),
        "ListPools": _OBSERVE,
        "GetTimeline": Rule(OBSERVERS | METADATA_SERVERS),  # its faults name volumes of every scope
        "GetTopology": Rule(READERS),  # whoever creates a volume chooses its pool
        "Schedule": _schedule,
        "Recover": _unless_look,
        "ForceCopyset": _unless_look,
        "ListLosses": Rule(ADMIN),
        "ApplyTopology": _unless_look,
        "StartScrub": _ADMINISTER,
        "MoveReplica": _ADMINISTER,
        "CancelChange": _ADMINISTER,
        "TransferLeader": _ADMINISTER,
        "SetPoolReplicas": _ADMINISTER,
        "SetVolumeLimits": lambda r: _change_file(r) if r.change.asUser else _unscoped(ADMIN)(r),
        "GetAttributes": _metadata,
        "SetAttributes": _set_attributes,
        "MarkRollback": _change_file,
        "SetBlockSize": _change_file,
        "GetConditions": lambda r: Rule(READERS, reads=tuple(r.paths)),
        "RecordJob": _io,
        "NoteBackupTarget": Rule(USERS),
        "PlanStop": _plan_stop,
        "RecordUnit": lambda r: Rule(  # whoever can send the alerts can say that it has failed
            (OBSERVERS if (r.unit, r.host) == (ALERTS, "") else ALL_VOLUMES) | METADATA_SERVERS
        ),
        "RecordDisks": Rule(ADMIN | CHUNKSERVERS),
        "ForgetJobs": _change_file,
        "PoolLimits": lambda r: _ADMINISTER if r.HasField("change") else Rule(READERS),
        "RetireChunkserver": _retire,
    },
    "copygate.web.WebService": {
        "CreateLogin": Rule(READERS, audited=True),
        "RedeemLink": Rule(ALL_VOLUMES, audited=True),
        "GetLogin": Rule(READERS),
        "ListLogins": Rule(READERS),
        "RevokeLogin": Rule(READERS, audited=True),
        "LogIn": Rule(ALL_VOLUMES, audited=True),
        "GetPassword": Rule(READERS),
        "SetPassword": Rule(READERS, audited=True),
        "RemovePassword": Rule(READERS, audited=True),
        "AuthorizeIo": lambda r: replace(_io(r, write=r.writable), audited=not r.recheck),
        "WebServers": lambda r: Rule(ALL_VOLUMES if r.url else READERS),
        "FindVolumes": Rule(READERS),
        "ListClients": lambda r: Rule(READERS, reads=tuple(r.paths)),
        "ListAuditEvents": Rule(ADMIN),
    },
    "copygate.JoinService": {
        "GetAuthority": Rule(EVERYONE, public=True),
        "Join": Rule(EVERYONE, public=True, audited=True),
    },
    "copygate.SecurityService": {
        "CheckIn": Rule(EVERYONE),
        "Renew": Rule(EVERYONE, audited=True),
        "Reissue": Rule(EVERYONE, public=True, audited=True),
        "FetchAuthority": Rule(EVERYONE, public=True),
        "GetAccess": Rule(ALL_VOLUMES),
        "GetSecurity": _OBSERVE,
        "ListUsers": _OBSERVE,
        "ListTokens": Rule(ADMIN),
        "InitAuthority": _ADMINISTER,
        "RenewAuthority": _ADMINISTER,
        "SetPolicy": _ADMINISTER,
        "CreateToken": _ADMINISTER,
        "RevokeToken": _ADMINISTER,
        "CreateUser": _ADMINISTER,
        "ChangeUser": _ADMINISTER,
        "RotateUser": _ADMINISTER,
        "DeleteUser": _delete_user,
        "GetSetup": lambda r: Rule(METADATA_SERVERS | (set() if r.with_secret else ALL_VOLUMES)),
        "SetSetup": lambda r: Rule(METADATA_SERVERS, audited=r.name != "mail"),
    },
}


def rule_for(service: str, method: str, request: Any) -> Rule:
    """The rule for a request, by the service's full name."""
    rule = RULES.get(service, {}).get(method, Rule(frozenset()))
    return rule if isinstance(rule, Rule) else rule(request)
