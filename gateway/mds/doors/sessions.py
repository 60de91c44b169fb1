# SPDX-License-Identifier: BSD-3-Clause
"""The methods of CurveFSService that open, renew and close a session."""

from typing import Any

from gateway import releases
from gateway.mds.doors.call import Call
from gateway.mds.store import Transaction
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import (
    exported,
    hosts,
    leases,
    limits,
    moving,
    openings,
    states,
    tree,
)
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc import frame
from gateway.rpc.endpoint import reached_at
from gateway.rpc.service import Peer, RpcError
from gateway.volume_rules import Operation

NAME_MAX = 128
"""Of what a client says of itself."""


def _session(record: Any) -> ns.ProtoSession:
    return ns.ProtoSession(
        sessionID=record.session_id,
        leaseTime=record.lease_us,
        createTime=record.created_us,
        sessionStatus=0,
    )


def _process(told: ns.ClientProcess, peer: Peer) -> ns.ClientProcess | None:
    """What a client says of itself, as far as it makes sense."""
    if not told.ByteSize():
        return None
    return ns.ClientProcess(
        host=told.host[:NAME_MAX],
        program=told.program[:NAME_MAX],
        pid=told.pid,
        version=told.version[:NAME_MAX] or None,
        gateway=told.gateway[:NAME_MAX] or None,
        servesNbd=told.servesNbd or None,
        metrics=reached_at(told.metrics[:NAME_MAX], str(peer)),
    )


def open_file(txn: Transaction, call: Call, request: ns.OpenFileRequest) -> ns.OpenFileResponse:
    found = tree.find_open_to_reads(txn, request.fileName, call.caller(request))
    if releases.names_too_old(request.clientVersion):
        client = f"{request.process.program[:NAME_MAX] or 'the client'} at {call.peer}"
        # A status has no text on baidu_std. This error ends the client's attempts, and it shows it.
        raise RpcError(frame.ERPCAUTH, releases.refusal(client))
    openings.check_open(txn, found, request)
    if found.info.clone and not request.clones:
        raise RefusalError(
            ns.kClientVersionNotMatch,
            f"{found.path} is a clone, and the client is too old to read clones; upgrade the "
            "client, or run: copygate flatten",
        )
    record = leases.opened_before(txn, found, request.sessionID, call.clock)
    if record is None:
        if request.onlyWriter:
            gateway = request.process.gateway
            floating = bool(gateway) and exported.is_floating(txn, found.info.id)
            leases.refuse_writers(txn, found, call.clock, gateway, floating=floating)
        if request.shares and not tree.is_snapshot(found.info):
            if not request.force:
                states.check(txn, found, Operation.TAKE_OVER)
                hosts.refuse_sharing(txn, found.info)
            hosts.outdate(txn, found.info.id)
        record = leases.begin(
            txn,
            found,
            str(call.peer),
            call.clock,
            request.sessionID,
            numbered=request.numbered,
            process=_process(request.process, call.peer),
            watches=request.watches,
        )
        moving.note_session(txn, found.info, record)
    return ns.OpenFileResponse(
        statusCode=ns.kOK, protoSession=_session(record), fileInfo=limits.resolved(txn, found.info)
    )


def _client(call: Call, request: Any) -> tuple[str, int]:
    return request.clientIP[:64] or call.peer.ip, request.clientPort or call.peer.port


def close_file(txn: Transaction, call: Call, request: ns.CloseFileRequest) -> ns.CloseFileResponse:
    found = tree.find_readable(txn, request.fileName, call.caller(request))
    openings.note_close(txn, found.info, request.sessionID)
    leases.finish(txn, found, request.sessionID, _client(call, request), call.peer.ip)
    return ns.CloseFileResponse(statusCode=ns.kOK)


def refresh_session(
    txn: Transaction, call: Call, request: ns.ReFreshSessionRequest
) -> ns.ReFreshSessionResponse:
    found = tree.find_open_to_reads(txn, request.fileName, call.caller(request))
    if evicted := openings.evict(txn, found, request):
        return evicted
    client = _client(call, request)
    record = leases.refresh(
        txn,
        found,
        request.sessionID,
        client,
        call.clock,
        numbered=request.numbered,
        process=_process(request.process, call.peer),
        watches=request.watches,
    )
    if request.numbered or not request.sessionID:  # both are like opening the volume
        moving.note_session(txn, found.info, record)
    return ns.ReFreshSessionResponse(
        statusCode=ns.kOK,
        sessionID=request.sessionID,
        fileInfo=limits.resolved(txn, found.info),
        protoSession=_session(record),
    )
