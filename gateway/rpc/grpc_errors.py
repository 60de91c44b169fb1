# SPDX-License-Identifier: BSD-3-Clause
"""Short, plain causes of failed gRPC calls, for error messages and logs.

The details of a status come either from the server (etcd, the MDS) or from the gRPC library. The
server's text is kept. The library's text is replaced, and can only be recognized by its wording.
"""

import re

import grpc
import grpc.aio

_SERVER_CODES = {
    grpc.StatusCode.INVALID_ARGUMENT,
    grpc.StatusCode.NOT_FOUND,
    grpc.StatusCode.ALREADY_EXISTS,
    grpc.StatusCode.FAILED_PRECONDITION,
    grpc.StatusCode.ABORTED,
    grpc.StatusCode.OUT_OF_RANGE,
    grpc.StatusCode.DATA_LOSS,
}
"""The library never generates these, so their details are the server's, however they begin."""

_LIBRARY = re.compile(
    r"failed to connect|errors resolving|dns resolution|name resolution|empty address list"
    r"|(context )?(deadline exceeded|cancell?ed)|locally cancelled|cancelling all calls"
    r"|(socket|channel|transport|endpoint|connection) (is )?clos|stream removed|end of tcp stream"
    r"|connection (reset|refused|timed out|attempt)|broken pipe|recvmsg|sendmsg|goaway"
    r"|received (rst_stream|http2)|keepalive|ping timeout|too many pings|(ssl|tls) handshake"
    r"|((client|server|grpc): )?(received|sent) message larger|unexpected <class"
    r"|exception (de)?serializing|ipv[46]:|unix:|(unknown|unavailable|internal):"
)
"""How the library's texts begin. A server's text may quote the same words further on."""

_CAUSES = (
    ("unexpected <class", "internal server error; see the server's log"),
    ("serializing", "invalid message"),
    ("message larger", "the message exceeds the size limit"),
    ("errors resolving|(dns|name) resolution|empty address list", "cannot resolve the host name"),
    ("connection refused", "connection refused"),
    ("no such file", "no such file or directory"),
    ("permission denied", "permission denied"),
    ("no route to host", "no route to host"),
    ("network is unreachable", "network is unreachable"),
    ("not in peer certificate|hostname verification", "the TLS certificate is for another host"),
    ("certificate_verify_failed", "cannot verify the server's TLS certificate"),
    ("alert_\\w*(certificate|unknown_ca)", "the server rejected the client's TLS certificate"),
    ("wrong_version_number", "the server does not use TLS"),
    ("(ssl|tls) handshake|ssl routines", "TLS handshake failed"),
    ("http1|http2 header|settings frame as the first", "the server does not speak gRPC"),
    ("timed out|timeout|deadline exceeded", "connection timed out"),
    ("connection reset", "connection reset"),
    ("clos(ed|ing)|removed|end of tcp|broken pipe|goaway|all calls", "connection closed"),
    ("cancell?ed|rst_stream", "the request was cancelled"),
)
"""The first pattern that occurs in the library's text gives the cause."""


def server_text(error: grpc.aio.AioRpcError) -> str:
    """The details that the server wrote; empty if there are none, or the library wrote them."""
    details = error.details() or ""
    if error.code() not in _SERVER_CODES and _LIBRARY.match(details.lower()):
        return ""
    return details


def cause(error: grpc.aio.AioRpcError, timeout_s: float | None = None) -> str:
    """Why the call failed; never empty. ``timeout_s`` is the timeout that the call had."""
    if text := server_text(error):
        return text
    if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
        return "no response in time" if timeout_s is None else f"no response within {timeout_s:g} s"
    details = (error.details() or "").lower()
    for pattern, plain in _CAUSES:
        if re.search(pattern, details):
            return plain
    if error.code() is grpc.StatusCode.UNAVAILABLE:
        return "connection failed"
    if error.code() is grpc.StatusCode.UNKNOWN:
        return "unknown error"
    return "request failed: " + error.code().name.lower().replace("_", " ")
