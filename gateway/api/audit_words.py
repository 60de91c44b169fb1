# SPDX-License-Identifier: BSD-3-Clause
"""Says what a line of the audit log means, in the words of the web page and the commands. Pure.

The lines of 0.7.0 have fewer facts, and a refused request can lack any. So every fact is optional.
"""

from collections.abc import Callable, Iterator
from typing import Any

from gateway import limits
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto.conditions_pb2 import PlannedStop
from gateway.unfinished import BACKUP_SOURCE, RECOVERY, RESTORE, ROLLBACK
from gateway.units import format_period, format_size
from gateway.volumes.retention import format_interval, format_rule


class Facts(dict[str, Any]):
    """A line's keys, its arguments, and with "old_" what was there before. A missing one is ""."""

    def __missing__(self, key: str) -> str:
        return ""


def summary(record: dict[str, Any]) -> str:
    """What the call has done, or would have done."""
    action = str(record.get("action", ""))
    try:
        before = {f"old_{key}": value for key, value in record.get("before", {}).items()}
        facts = Facts(record.get("arguments", {}) | before | record)
        words = ACTIONS[action]
        text = words.format_map(facts) if isinstance(words, str) else words(facts)
        details = [*facts["changes"], *(say(facts[k]) for k, say in _DETAILS.items() if facts[k])]
    except LookupError, TypeError, ValueError, AttributeError, StopIteration:
        return action  # of a later release, or with arguments that no command sends
    return " ".join(text.split()) + (f": {'; '.join(details)}" if details else "")


def _name(path: str) -> str:
    return path.removeprefix("/")


def _list(items: Any) -> str:
    return ", ".join(map(str, items))


def _snapshot(f: Facts) -> str:
    return str(f["snapshot"] or f["old_snapshot"] or f["volume"].partition("@")[2] or f["seq"])


def _create(f: Facts) -> str:
    if f["fileType"] == ns.INODE_DIRECTORY or (f["fileType"] == "" and not f["fileLength"]):
        return "Create directory"
    purpose = f["unfinished"] and f["unfinished"].get("operation")
    return f"Create volume for {purpose}" if purpose else "Create volume"


def _delete(f: Facts) -> str:
    if f["old_directory"]:
        return "Remove directory"
    if f["forceDelete"]:
        return "Delete volume permanently from the recycle bin"
    return "Delete volume permanently" if f["permanent"] else "Delete volume"


def _resize(f: Facts) -> str:
    old = f"from {format_size(f['old_size'])}" if f["old_size"] else ""
    return f"Resize volume {old} to {format_size(f['newSize'] or 0)}"


def _open(f: Facts) -> str:
    process = f["process"] if isinstance(f["process"], dict) else {}
    where = f"in {process['program']} on {process.get('host')}" if "program" in process else ""
    return f"Open volume {'for writing' if f['numbered'] or f['watches'] else ''} {where}"


def _rewrite(f: Facts) -> str:
    source, operation = f["source"], f["operation"] or f["old_operation"]
    if f["operation"] == RECOVERY:
        return "Accept held volume"
    if f["operation"] == "promotion":
        return "Hold volume, because its replica was promoted"
    snapshot = source.partition("@")[2]
    if not f["incomplete"]:  # without a source, it may also have been given up or accepted
        is_rollback = snapshot and operation in (ROLLBACK, "")
        return (
            f"Complete rollback to {snapshot}" if is_rollback else f"End {operation or 'rewrite'}"
        )
    if operation == RESTORE or source.startswith(BACKUP_SOURCE):
        return f"Restore {source} in place"
    if operation == ROLLBACK or (snapshot and not operation):
        return f"Roll back volume to snapshot {snapshot}"
    return f"Overwrite volume by {operation}" if operation else "Overwrite volume"


def _schedule(f: Facts) -> str:
    if not (schedule := f["schedule"]):
        return "Stop snapshot schedule"
    keep = ",".join(format_rule(one["count"], one["periodS"]) for one in schedule.get("keep", ()))
    return f"Schedule snapshots every {format_interval(schedule['everyS'])}, keep {keep or 'all'}"


def _export(f: Facts) -> str:
    if "changes" in f:
        return f"{'Change' if f['old_luns'] else 'Create'} iSCSI export {f['iqn']}"
    users = _list(filter(None, (f["chap_user"], *f["more_chap_users"]))) or "none"
    return (
        f"Set iSCSI export {f['iqn']}: gateways {_list(f['gateways'])}; CHAP accounts {users}; "
        f"initiators {_list(f['acl']) or 'any'}"
    )


def _limits(change: dict[str, Any]) -> Iterator[str]:
    def kind(name: str) -> str:
        return limits.KINDS[ns.ThrottleType.Value(name) - 1]

    if change.get("clear"):
        yield "remove all limits"
    yield from (f"remove the {limits.title(kind(one))} limit" for one in change.get("remove", ()))
    for one in change.get("put", ()):
        of, rate, burst = kind(one["type"]), int(one["limit"]), int(one.get("burst", 0))
        shown = limits.format_limit(of, rate).removesuffix(" IOPS") if rate else "unlimited"
        text = f"{limits.title(of)} {shown}"
        yield text + (f", burst {limits.format_limit(of, burst)}" if burst else "")


def _topology(topology: Any) -> str:
    if not isinstance(topology, dict):
        return "too long to record"
    names = {key: _list(one["name"] for one in topology.get(key, ())) for key in topology}
    return f"pools {names.get('pools') or 'none'}; servers {names.get('servers') or 'none'}"


def _balance(f: Facts) -> str:
    parts = ["pause" if f["paused"] else "resume"] * ("paused" in f)
    if "copy_rate" in f:
        parts.append(
            f"copy rate {format_size(f['copy_rate'])}/s" if f["copy_rate"] else "copy rate 0"
        )
    parts += ["spread the leaders"] * bool(f["spread_leaders"])
    return f"Change balancing: {'; '.join(parts)}" if parts else "Show balancing"


def _retire(f: Facts) -> str:
    verb = "Keep" if f["cancel"] else "Forget" if f["forget"] else "Retire"
    to = f"to chunkserver {f['target']}" if f["target"] else ""
    return f"{verb} disk of chunkserver {f['chunkserver_id']} {to}"


def _stop(f: Facts) -> str:
    if not f["machine"]:
        what = "iSCSI gateways" if f["kind"] == PlannedStop.GATEWAYS else "cluster"
        return "Start cluster" if f["returned"] else f"Stop {what}"
    what = "shutdown" if f["kind"] == PlannedStop.SHUTDOWN else "maintenance"
    return f"{'End' if f['returned'] else 'Begin'} {what} of machine {f['machine']}"


_LOGINS = {"link": "login link", "token": "API token", "job": "job login", "password": "password"}


def _revoke_login(f: Facts) -> str:
    if f["id"] and f["id"] == f["login"]:
        return "Log out"
    whose = f"of {f['login_of']}" if f["login_of"] else ""
    return f"Revoke {_LOGINS.get(f['login_kind'], 'login')} {f['id']} {whose}"


def _change_user(f: Facts) -> str:
    verb = "Change" if "disabled" not in f else "Disable" if f["disabled"] else "Enable"
    return f"{verb} user {f['name']}" + (f", host names {_list(f['hosts'])}" if f["hosts"] else "")


def _scope(entries: Any) -> str:
    return ", ".join(f"may {'write' if e['write'] else 'read'} {e['path']}" for e in entries)


_DETAILS: dict[str, Callable[[Any], str]] = {
    "fileLength": format_size,
    "poolset": "pool {}".format,
    "stripeCount": "{} stripes".format,
    "others": lambda paths: f"together with {_list(map(_name, paths))}",
    "deletedAt": lambda path: f"it was {_name(path)}",
    "withSnapshots": lambda _: "with its snapshots",
    "link": lambda link: f"rbd:{link.get('name', '')}",
    "change": lambda change: "; ".join(_limits(change)),
    "topology": _topology,
    "min_replicas": "minimum {}".format,
    "give_up": lambda _: "give up its data",
    "roles": lambda roles: f"role {_list(roles)}",
    "grant": _scope,
    "revoke": lambda paths: f"no access to {_list(paths)}",
    "uses": "uses {}".format,
    "lifetime_s": lambda seconds: f"valid for {format_period(seconds)}",
    "duration_s": lambda seconds: f"for {format_period(seconds)}",
    "graceful": lambda _: "graceful",
    "take_over": lambda _: "taking it over",
    "force": lambda _: "forced",
}
"""The arguments that are named after any action."""

_COPYSET = "copyset {logical_pool_id}-{copyset_id}"

_CHANGES: dict[str, str | Callable[[Facts], str]] = {
    # Volumes
    "CreateFile": _create,
    "DeleteFile": _delete,
    "RecoverFile": "Recover volume from the recycle bin",
    "RenameFile": lambda f: f"Rename {_name(f['volume'])} to {_name(f['newFileName'])}",
    "ExtendFile": _resize,
    "ChangeOwner": lambda f: (
        f"Change owner {f['old_owner'] and 'from'} {f['old_owner']} to {f['newOwner']}"
    ),
    "SetVolumeLimits": "Change IO limits",
    "SetBlockSize": "Set block size to {block_size}",
    "ForgetJobs": lambda f: f"Forget backups and replications {f['target'] and 'to'} {f['target']}",
    "SetAttributes": lambda f: f"Change the directory's records {_list(f['keys'])}",
    "OpenFile": _open,
    "IncreaseFileEpoch": "Become the volume's writer",
    "AuthorizeIo": lambda f: f"{'Write' if f['writable'] else 'Read'} data through the web server",
    "CreateLink": "Link Ceph image",
    "UpdateLink": "Record the state of the Ceph image",
    "BeginMove": "Move volume to pool {pool}",
    "CopySnapshot": "Copy a snapshot for the move",
    "FenceMove": "Stop writes for the move",
    "FinishMove": "Complete the move",
    "CancelMove": "Cancel the move",
    # Snapshots, clones and backups
    "CreateSnapShot": lambda f: f"Take snapshot {_snapshot(f)}",
    "DeleteSnapShot": lambda f: f"Delete snapshot {_snapshot(f)}",
    "ProtectSnapShot": lambda f: f"Protect snapshot {_snapshot(f)}",
    "UnprotectSnapShot": lambda f: f"Unprotect snapshot {_snapshot(f)}",
    "ScheduleSnapshots": _schedule,
    "MarkRollback": _rewrite,
    "CloneFile": lambda f: f"Create clone {_name(f['newFileName'])} of {_name(f['volume'])}",
    "CreateCloneFile": "Create clone for a CurveBS tool",
    "SetCloneFileStatus": "Set the clone's state for a CurveBS tool",
    "DetachClone": lambda f: (
        f"Complete restore of {f['old_parent']}"
        if f["old_parent"].startswith(BACKUP_SOURCE)
        else "Flatten clone"
    ),
    "RestoreFile": "Restore {source}",
    # iSCSI
    "PutExport": _export,
    "DeleteExport": "Remove iSCSI export {iqn}",
    "SetState": "Record the LUN's hosts, reservations and active gateway",
    # The cluster
    "RegisterChunkserver": "Register chunkserver {chunkserver_id}",
    "RetireChunkserver": _retire,
    "StartScrub": lambda f: (
        f"Scrub chunkserver {_list(f['chunkserver_ids'])}"
        if f["chunkserver_ids"]
        else "Scrub all disks"
    ),
    "MoveReplica": f"Move a replica of {_COPYSET} from chunkserver {{source}} to {{target}}",
    "CancelChange": f"Cancel the replica move of {_COPYSET}",
    "TransferLeader": f"Make chunkserver {{target}} the leader of {_COPYSET}",
    "ForceCopyset": f"Force {_COPYSET}",
    "Schedule": _balance,
    "Recover": "Recover the metadata from the chunkservers",
    "ApplyTopology": "Apply topology",
    "SetPoolReplicas": "Set the replicas of pool {pool} to {replicas}",
    "PoolLimits": "Change IO limits of pool {pool}",
    "PlanStop": _stop,
    "SetSetup": "Store the setup record {name}",
    # Users and logins
    "CreateLogin": lambda f: (
        f"Create {_LOGINS.get(f['kind'], 'login')} {f['name']} {f['login_id']}"
    ),
    "RedeemLink": "Log in with a link",
    "LogIn": "Log in with a password",
    "RevokeLogin": _revoke_login,
    "SetPassword": "Set password",
    "RemovePassword": "Remove password",
    "Join": lambda f: f"Join the cluster as {f['issued_to'] or f['name']}",
    "Renew": "Renew certificate",
    "Reissue": "Renew expired certificate {issued_to}",
    "InitAuthority": lambda f: f"{'Replace' if f['replace'] else 'Create'} certificate authority",
    "RenewAuthority": "Renew certificate authority",
    "SetPolicy": lambda f: (
        f"Allow connections without TLS from {_list(f['allow_plain'])}"
        if f["allow_plain"]
        else "Require TLS"
    ),
    "CreateToken": "Create join token {token_id}",
    "RevokeToken": "Revoke join token {id}",
    "CreateUser": lambda f: f"Create user {f['name']}{f['scope'] and ', who '}{_scope(f['scope'])}",
    "ChangeUser": _change_user,
    "RotateUser": "Rotate the identity of user {name}",
    "DeleteUser": "Delete user {name}",
}

_ONLY_IF_REFUSED = {
    "Connect": "Connect",
    "Show volume": """GetFileInfo GetAllocatedSize GetFileSize FindFileMountPoint GetConditions
        ListClients GetAttributes GetMove""",
    "List volumes": "ListDir FindVolumes",
    "List snapshots": "ListSnapShot CheckSnapShotStatus",
    "Read or write volume": """GetOrAllocateSegment GetSnapShotFileSegment ListSegments
        DeAllocateSegment RefreshSession WatchFile GetChunkServerListInCopySets""",
    "Close volume": "CloseFile",
    "Continue the move": "NoteMove",
    "Show the LUN's hosts and reservations": "GetState AwaitState",
    "List iSCSI exports": "ListExports",
    "Read iSCSI export {iqn} with its secrets": "GetExport",
    "Check iSCSI portals": "CheckPortals",
    "Record a backup or replication": "RecordJob NoteBackupTarget",
    "Report as a chunkserver": """Heartbeat ReclaimDone PruneDone ReportInventory FollowDescriptions
        ReportDescriptions""",
    "Report as a service": "ReportFileService ReportNetwork RecordUnit RecordDisks WebServers",
    "Show status": """Status GetClusterInfo ListCopysets ListDaemons ListPools GetTimeline
        GetTopology ListLosses""",
    "Show audit log": "ListAuditEvents",
    "Show logins": "GetLogin ListLogins GetPassword",
    "Show users and tokens": "GetAccess GetSecurity ListUsers ListTokens",
    "Check certificate": "GetAuthority FetchAuthority CheckIn",
    "Read the setup record {name}": "GetSetup",
}

ACTIONS = _CHANGES | {
    name: words for words, names in _ONLY_IF_REFUSED.items() for name in names.split()
}
"""The words for every method of the MDS."""
