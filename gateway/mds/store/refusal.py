# SPDX-License-Identifier: BSD-3-Clause
"""How the metadata server says no: CurveBS's status code, and a sentence for people."""

from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc import frame
from gateway.rpc.service import RpcError


class RefusalError(Exception):
    """A request that is not granted. The transaction in which it is raised changes nothing."""

    def __init__(self, status: ns.StatusCode.ValueType, detail: str) -> None:
        super().__init__(detail)
        self.status = status
        self.detail = detail


class ClusterRefusalError(Exception):
    """A request of copygate.ClusterService that is not granted: ``code`` is a gRPC status name."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code
        self.detail = detail


class DeniedError(RpcError):
    """The caller's identity, role or scope does not permit the call. On gRPC: UNAUTHENTICATED."""

    def __init__(self, detail: str) -> None:
        super().__init__(frame.ERPCAUTH, detail)


class NotFitError(RpcError):
    """This server must not answer, because its data may be old. On baidu_std an error of the call
    itself: clients take the server for one that is not there, and go on asking."""

    def __init__(self, detail: str) -> None:
        super().__init__(frame.EINTERNAL, detail)


class NotLeaderError(RpcError):
    """Another server leads, or none does. On baidu_std an error of the call itself: clients go on
    to the next server."""

    def __init__(self, leader: str = "", problem: str = "", *, in_doubt: bool = False) -> None:
        """``problem`` is why none does. ``in_doubt``: what was asked for may have been done."""
        who = (  # csrc/volume/mds/mds.c reads the leader from the end of the text
            f"; the leader is {leader}"
            if leader
            else f" and cannot take over: {problem}"
            if problem
            else ""
        )
        text = f"this metadata server is not the leader{who}"
        if in_doubt:
            text = (
                "this metadata server is no longer the leader; the request may or may not have "
                "been applied"
            )
        super().__init__(frame.EINTERNAL, text)
        self.leader = leader
        self.in_doubt = in_doubt


class MisplacedError(NotLeaderError):
    """This server steps down for one that may reach the machine with the only current copies."""
