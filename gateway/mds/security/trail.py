# SPDX-License-Identifier: BSD-3-Clause
"""What the audit log tells of a call. Only listed fields appear, so no secret can.

gateway/api/audit_words.py turns these facts into the words that users read.
"""

import contextlib
import re
from collections.abc import Set
from typing import Any

from google.protobuf.json_format import MessageToDict

from gateway.daemon.audit import TEXT_MAX
from gateway.mds.security import export_changes
from gateway.mds.security.logins import PasswordError
from gateway.mds.security.rules import Rule
from gateway.mds.store import Space, Transaction, get_record, parse
from gateway.mds.store.refusal import RefusalError
from gateway.mds.store.seal import DamagedRecordError
from gateway.mds.volumes import snapshots, tree
from gateway.mds.volumes.exported import path_of
from gateway.proto import attributes_pb2 as at
from gateway.proto import cluster_pb2 as cl
from gateway.proto import export_pb2 as ex
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import security_pb2 as sec
from gateway.proto import store_pb2 as st
from gateway.proto import web_pb2 as web
from gateway.proto.conditions_pb2 import PlannedStop
from gateway.proto.iscsi_pb2 import ExportRecord
from gateway.security.identity import describe as describe_certificate

ITEMS_MAX = 64

FIELDS = frozenset(
    {
        *("owner", "fileLength", "newSize", "newOwner", "newFileName", "others", "seq", "source"),
        *("forceDelete", "withSnapshots", "poolset", "pool", "numbered", "watches", "iqn"),
        *("permanent", "machine", "duration_s", "returned"),
        *("chunkserver_id", "chunkserver_ids", "logical_pool_id", "copyset_id", "target", "uuid"),
        *("cancel", "forget", "paused", "copy_rate", "spread_leaders", "replicas", "incomplete"),
        *("name", "id", "roles", "scope", "grant", "revoke", "disabled", "hosts", "graceful"),
        *("uses", "allow_plain", "replace", "lifetime_s", "force", "schedule"),
        *("link", "replaces", "writer", "released", "kind", "writable", "client_address"),
        *("fileType", "stripeUnit", "stripeCount", "unfinished", "process", "length", "change"),
        *("operation", "take_over", "block_size", "give_up", "min_replicas", "topology"),
        "deletedAt",
    }
)
_MESSAGES = frozenset(
    {
        "scope",
        "grant",
        "schedule",
        "link",
        "replaces",
        "unfinished",
        "process",
        "change",
        "topology",
    }
)
_MISPLACED_SECRET = re.compile(
    r"(?i)(?:(?<=cgw_)[0-9a-f]{48}|(?<=cgjoin1\.)[\w-]+|(?<=://)\S+(?=@))"
)
"""A token that was given in place of its ID, or the credentials in a URL."""

_DAEMON_ROLES = frozenset({"gateway", "chunkserver", "mds"})
_OF_DAEMONS = frozenset(
    {
        *("OpenFile", "IncreaseFileEpoch", "SetState", "UpdateLink", "SetAttributes"),
        *("RegisterChunkserver", "Renew", "Reissue", "SetSetup"),
    }
)
_STEPS = frozenset({"AuthorizeIo", "CopySnapshot", "FenceMove"})
"""Parts of an operation that has an event of its own."""

_LOOKED_UP = (
    *(ns.ExtendFileRequest, ns.DeleteFileRequest, ns.RecoverFileRequest, ns.ChangeOwnerRequest),
    *(ns.DeleteSnapShotRequest, ns.DetachCloneRequest, cl.MarkRollbackRequest),
    *(ex.PutExportRequest, ex.DeleteExportRequest),
)


class Entry:
    """Collects the facts of one call."""

    def __init__(self, method: str, rule: Rule, request: Any) -> None:
        self.method, self._rule, self._request = method, rule, request
        self._before: dict[str, object] = {}
        self._export: ExportRecord | None = None

    @property
    def needs_lookup(self) -> bool:
        return isinstance(self._request, _LOOKED_UP)

    def look_up(self, txn: Transaction) -> None:
        """Notes what the call is about to replace. The call itself reports what is wrong."""
        request = self._request
        with contextlib.suppress(RefusalError, DamagedRecordError):
            if isinstance(request, ex.PutExportRequest | ex.DeleteExportRequest):
                self._export = _replaced_export(txn, request)
            elif isinstance(request, ns.DeleteSnapShotRequest):
                _, record = snapshots.find(txn, None, request.fileName, request.seq)
                self._before = {"snapshot": record.name}
            else:
                self._before = _of_file(request, tree.find(txn, request.fileName, None).info)

    def is_internal(self, roles: Set[str], response: Any) -> bool:
        """Whether the call is routine work of a daemon, which has one of these `roles`. What it
        creates, changes or deletes for a user is not."""
        request = self._request
        if isinstance(response, web.LoginResponse) and response.login.kind == "job":
            return True
        is_boot = isinstance(request, PlannedStop) and request.kind == request.SHUTDOWN
        is_routine = is_boot or self.method in _OF_DAEMONS
        return self.method in _STEPS or (is_routine and not _DAEMON_ROLES.isdisjoint(roles))

    def facts(self, response: Any) -> dict[str, object]:
        """`response` is the reply's message, or the error."""
        found = describe(self._rule, self._request) | _outcome(response)
        if self._before:
            found["before"] = self._before
        if isinstance(self._request, ex.PutExportRequest | ex.DeleteExportRequest):
            found |= self._of_export(response)
        return found

    def _of_export(self, response: Any) -> dict[str, object]:
        request, old, new = self._request, self._export, ExportRecord()
        if isinstance(request, ex.PutExportRequest):
            new.CopyFrom(request.record)
            for lun in (one for one in new.luns if one.volume == request.choose_lun_of):
                lun.lun = getattr(response, "chosen_lun", 0) or lun.lun
        found: dict[str, object] = {}
        volumes = [path_of(lun) for lun in new.luns]
        if old is not None:
            changes, volumes = export_changes.describe(old, new)
            if len(changes) > ITEMS_MAX:
                changes[ITEMS_MAX - 1 :] = [f"{len(changes) - ITEMS_MAX + 1} more changes"]
            found = {"changes": _plain(changes), "before": {"luns": len(old.luns)}}
        return found | {"volume": _plain("".join(volumes[:1])), "volumes": _plain(volumes)}


def _replaced_export(txn: Transaction, request: Any) -> ExportRecord | None:
    """The call succeeds only at the expected revision, so this is exactly what it replaces."""
    iqn = request.record.iqn if isinstance(request, ex.PutExportRequest) else request.iqn
    stored = get_record(txn, Space.EXPORTS, iqn.encode(), st.StoredExport)
    if stored is None:
        return None if request.expected_revision else ExportRecord()
    is_expected = stored.revision == request.expected_revision
    return parse(ExportRecord, stored.record) if is_expected else None


def _of_file(request: Any, info: ns.FileInfo) -> dict[str, object]:
    found: dict[str, object]
    match request:
        case ns.ExtendFileRequest():
            found = {"size": info.length}
        case ns.ChangeOwnerRequest():
            found = {"owner": info.owner}
        case ns.DetachCloneRequest():
            found = {"parent": info.cloneSource}
        case cl.MarkRollbackRequest():
            found = {"operation": info.rewrite.operation}
        case _:
            is_directory = info.fileType == ns.INODE_DIRECTORY
            found = {"directory": is_directory, "path": info.originalFullPathName}
    return {key: value for key, value in found.items() if value}


def describe(rule: Rule, request: Any) -> dict[str, object]:
    """The volume and the arguments of a request."""
    arguments = {
        field.name: _plain(value)
        for field, value in request.ListFields()
        if field.name in FIELDS
        and (field.message_type is None or field.name in _MESSAGES)
        and field.message_type is not at.Attribute.DESCRIPTOR  # its value can be anything
    }
    if isinstance(request, at.SetAttributesRequest):
        arguments["keys"] = _plain([one.key for one in request.change])
    if isinstance(request, ex.PutExportRequest):
        arguments["iqn"] = _plain(request.record.iqn)
        arguments["volumes"] = _plain([lun.volume for lun in request.record.luns])
        arguments["acl"] = _plain(request.record.acl)
        arguments["chap_user"] = _plain(request.record.chap_user)
        if more := request.record.more_accounts:
            arguments["more_chap_users"] = _plain([one.user for one in more])
        arguments["gateways"] = _plain([entry.gateway for entry in request.record.gateways])
    paths = (*rule.reads, *rule.writes)
    found = {"volume": _plain(paths[0]) if paths else "", "arguments": arguments}
    return found | ({"volumes": _plain(paths)} if len(paths) > 1 else {})


def _outcome(response: Any) -> dict[str, object]:
    """What a request has created, or whose password it has failed."""
    if isinstance(response, PasswordError) and response.user:
        return {"login_of": response.user}
    if isinstance(response, sec.TokenRecord):
        return {"token_id": response.id}
    if isinstance(response, sec.CertificateResponse):
        issued = describe_certificate(response.certificate)
        return {"issued_to": issued.name, "issued_credential": f"{issued.credential_id:016x}"}
    if isinstance(response, web.LoginResponse):
        login = response.login
        return {"login_of": login.user, "login_id": login.id, "login_kind": login.kind}
    if isinstance(response, ns.CreateSnapShotResponse) and response.statusCode == ns.kOK:
        return {"snapshot": response.snapShotFileInfo.fileName.rpartition("@")[2]}
    return {}


def masked(text: str) -> str:
    """For a text that the caller has chosen, or a message that repeats one."""
    return _MISPLACED_SECRET.sub("...", text[: 2 * TEXT_MAX])[:TEXT_MAX]


def _plain(value: Any) -> object:
    """A value for JSON, of bounded size."""
    if isinstance(value, int):
        return value
    if isinstance(value, str | bytes):
        return masked(str(value))
    if isinstance(value, sec.ScopeEntry):
        return {"path": _plain(value.path), "write": value.write}
    if hasattr(value, "DESCRIPTOR"):
        return MessageToDict(value) if value.ByteSize() <= TEXT_MAX else "..."
    return [_plain(item) for item in value[:ITEMS_MAX]]
