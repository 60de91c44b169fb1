# SPDX-License-Identifier: BSD-3-Clause
"""Failed calls are reported with a plain cause instead of the text of gRPC or asyncio."""

import errno
import socket

import grpc
import grpc.aio
import pytest

from gateway.client.servers import LOOK, Servers
from gateway.errors import UnavailableError
from gateway.rpc.etcd import EtcdClient, EtcdConfig
from gateway.rpc.grpc_errors import cause, server_text
from gateway.rpc.sockets import socket_reason

CONNECT = "failed to connect to all addresses; last error: UNKNOWN: ipv4:127.0.0.1:2379: "
REFUSED = CONNECT + "Failed to connect to remote host: connect: Connection refused (111)"
NO_ETCD = "this metadata server cannot take over: etcd is down (reason: connection refused)"


def failure(code, details):
    return grpc.aio.AioRpcError(
        grpc.StatusCode[code], grpc.aio.Metadata(), grpc.aio.Metadata(), details
    )


def fail_calls(monkeypatch, function, details):
    async def fail(*_, **_options):
        raise failure("UNAVAILABLE", details)

    monkeypatch.setattr(function, fail)


@pytest.mark.parametrize(
    ("code", "details", "expected"),
    [
        ("UNAVAILABLE", REFUSED, "connection refused"),
        ("UNAVAILABLE", CONNECT + "Timeout occurred: FD Shutdown", "connection timed out"),
        ("UNAVAILABLE", CONNECT + "something new", "connection failed"),
        (
            "UNAVAILABLE",
            CONNECT + "Ssl handshake failed: OPENSSL_internal:CERTIFICATE_VERIFY_FAILED",
            "cannot verify the server's TLS certificate",
        ),
        ("UNAVAILABLE", "errors resolving a:1: [field:hostname]", "cannot resolve the host name"),
        ("UNAVAILABLE", "recvmsg:Connection reset by peer", "connection reset"),
        ("UNAVAILABLE", "Socket closed", "connection closed"),
        ("UNAVAILABLE", None, "connection failed"),
        ("CANCELLED", "CANCELLED", "the request was cancelled"),
        ("DEADLINE_EXCEEDED", "Deadline Exceeded", "no response within 5 s"),
        (
            "UNKNOWN",
            "Unexpected <class 'KeyError'>: 1",
            "internal server error; see the server's log",
        ),
        ("PERMISSION_DENIED", "", "request failed: permission denied"),
    ],
)
def test_library_text_is_replaced_by_a_plain_cause(code, details, expected):
    error = failure(code, details)
    assert cause(error, 5.0) == expected
    assert server_text(error) == ""


@pytest.mark.parametrize(
    "details", ["etcdserver: no leader", "etcdserver: request timed out", NO_ETCD]
)
def test_server_text_is_kept(details):
    assert cause(failure("UNAVAILABLE", details)) == details


def test_refusal_is_kept_when_it_begins_like_library_text():
    details = "unix:/run/a is in use"
    assert cause(failure("ALREADY_EXISTS", details)) == details


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (OSError(errno.ECONNREFUSED, "Connect call failed ('::1', 1)"), "connection refused"),
        (OSError(f"Multiple exceptions: [Errno {errno.ECONNREFUSED}] a, b"), "connection refused"),
        (socket.gaierror(socket.EAI_NONAME, "unknown"), "cannot resolve the host name"),
        (TimeoutError(), ""),
    ],
)
def test_socket_reason_has_no_errno(error, expected):
    assert socket_reason(error) == expected


async def test_etcd_client_reports_a_plain_cause(monkeypatch):
    fail_calls(monkeypatch, "gateway.rpc.etcd_member.Member.ask", REFUSED)
    client = EtcdClient(EtcdConfig(("http://127.0.0.1:2379",)))
    with pytest.raises(UnavailableError) as caught:
        await client.try_renew(1, 1.0)
    await client.close()
    assert caught.value.context["reason"] == "connection refused"


@pytest.mark.parametrize(
    ("details", "ending"),
    [(REFUSED, "reason: connection refused)"), (NO_ETCD, f"is unavailable: {NO_ETCD}")],
)
async def test_mds_client_does_not_nest_errors(monkeypatch, details, ending):
    fail_calls(monkeypatch, "gateway.client.servers._try", details)
    servers = Servers("127.0.0.1:6701", 1.0)
    with pytest.raises(UnavailableError) as caught:
        await servers.call(*LOOK)
    await servers.close()
    assert str(caught.value).endswith(ending)
    assert set(caught.value.context) == {"address", "reason"}
