# SPDX-License-Identifier: BSD-3-Clause
"""What the audit log tells of a request. Only listed fields appear, so no secret can."""

from typing import Any

from google.protobuf.json_format import MessageToDict

from gateway.daemon.audit import TEXT_MAX
from gateway.mds.security.logins import PasswordError
from gateway.mds.security.rules import Rule
from gateway.proto import export_pb2 as ex
from gateway.proto import security_pb2 as sec
from gateway.proto import web_pb2 as web
from gateway.security.identity import describe as describe_certificate

ITEMS_MAX = 64

_FIELDS = frozenset(
    {
        *("owner", "fileLength", "newSize", "newOwner", "newFileName", "others", "seq", "source"),
        *("forceDelete", "withSnapshots", "poolset", "pool", "numbered", "watches", "iqn"),
        *("permanent", "machine", "duration_s", "returned"),
        *("chunkserver_id", "chunkserver_ids", "logical_pool_id", "copyset_id", "target", "uuid"),
        *("cancel", "forget", "paused", "copy_rate", "spread_leaders", "replicas", "incomplete"),
        *("name", "id", "roles", "scope", "grant", "revoke", "disabled", "hosts", "graceful"),
        *("uses", "allow_plain", "replace", "lifetime_s", "force", "schedule"),
        *("link", "replaces", "writer", "released", "kind", "writable", "client_address"),
    }
)
_MESSAGES = frozenset({"scope", "grant", "schedule", "link", "replaces"})


def describe(rule: Rule, request: Any) -> dict[str, object]:
    """The volume and the arguments of a request."""
    arguments = {
        field.name: _plain(value)
        for field, value in request.ListFields()
        if field.name in _FIELDS and (field.message_type is None or field.name in _MESSAGES)
    }
    if isinstance(request, ex.PutExportRequest):
        arguments["iqn"] = _plain(request.record.iqn)
        arguments["volumes"] = _plain([lun.volume for lun in request.record.luns])
        arguments["acl"] = _plain(request.record.acl)
        arguments["chap_user"] = _plain(request.record.chap_user)
        if more := request.record.more_accounts:
            arguments["more_chap_users"] = _plain([one.user for one in more])
        arguments["gateways"] = _plain([entry.gateway for entry in request.record.gateways])
    paths = (*rule.reads, *rule.writes)
    return {"volume": paths[0] if paths else "", "arguments": arguments}


def outcome(response: Any) -> dict[str, str]:
    """Which token or certificate a request has created, or whose password it has failed."""
    if isinstance(response, PasswordError) and response.user:
        return {"login_of": response.user}
    if isinstance(response, sec.TokenRecord):
        return {"token_id": response.id}
    if isinstance(response, sec.CertificateResponse):
        issued = describe_certificate(response.certificate)
        return {"issued_to": issued.name, "issued_credential": f"{issued.credential_id:016x}"}
    if isinstance(response, web.LoginResponse):
        return {"login_of": response.login.user, "login_id": response.login.id}
    return {}


def _plain(value: Any) -> object:
    """A value for JSON, of bounded size."""
    if isinstance(value, int):
        return value
    if isinstance(value, str | bytes):
        return str(value)[:TEXT_MAX]
    if isinstance(value, sec.ScopeEntry):
        return {"path": _plain(value.path), "write": value.write}
    if hasattr(value, "DESCRIPTOR"):
        return MessageToDict(value) if value.ByteSize() <= TEXT_MAX else "..."
    return [_plain(item) for item in value[:ITEMS_MAX]]
