# SPDX-License-Identifier: BSD-3-Clause
"""Whether the others reach a chunkserver at the address that it names.

One that listens on loopback or a unix socket looks well to an MDS, which only hears from it; but a
client on another machine, and a chunkserver there, would wait for it for ever.
"""

import ipaddress
from collections.abc import Iterable

from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st
from gateway.rpc.endpoint import PORT_MAX, Endpoint, canonical_ip, written
from gateway.rpc.resolve import is_own
from gateway.rpc.service import Peer

MEND = "start it with --allow-remote and its machine's address as --listen or --advertise HOST:PORT"


def check_address(ip: str, port: int) -> None:
    """Refuses (INVALID_ARGUMENT) an address that no client can connect to. A chunkserver resolves
    its own host name and registers the IP address, so that no IO waits for a name lookup."""
    if ip.startswith("unix:/") and port:
        return
    try:
        address = ipaddress.ip_address(ip)
    except ValueError as error:
        raise ClusterRefusalError(
            "INVALID_ARGUMENT", f"{ip[:64]!r} is not an IPv4 or IPv6 address"
        ) from error
    one_link = address.version == 6 and (address.is_link_local or "%" in ip)
    if address.is_unspecified or address.is_multicast or one_link:
        raise ClusterRefusalError(
            "INVALID_ARGUMENT", f"clients cannot reach {ip[:64]}; advertise the real address"
        )
    if ip != canonical_ip(ip):  # addresses are compared as text
        raise ClusterRefusalError(
            "INVALID_ARGUMENT", f"the address {ip} must be written as {canonical_ip(ip)}"
        )
    if not 1 <= port <= PORT_MAX:
        raise ClusterRefusalError("INVALID_ARGUMENT", f"{port} is not a valid port")


def check(
    request: cl.RegisterChunkserverRequest, peer: Peer, others: Iterable[st.ChunkserverRecord]
) -> None:
    """Refuses (INVALID_ARGUMENT) an address that only the chunkserver's own machine reaches, when
    the MDS, or a chunkserver that it knows, is on another one."""
    address = written(request.ip, request.port)
    if not _is_local(request.ip):
        return
    if not _is_here(peer.ip):
        raise ClusterRefusalError(
            "INVALID_ARGUMENT",
            f"the chunkserver of {request.data_directory} advertises {address}, which is "
            f"unreachable from outside its machine ({peer.ip}); {MEND}",
        )
    known = [record for record in others if record.ip and record.port]
    if any(record.uuid == request.uuid for record in known):
        return
    for other in known:
        if not _is_local(other.ip) and not _is_here(other.ip):
            raise ClusterRefusalError(
                "INVALID_ARGUMENT",
                f"the chunkserver of {request.data_directory} advertises {address}, which "
                f"chunkserver {other.id} at {written(other.ip, other.port)} cannot reach; {MEND}",
            )


def _is_local(ip: str) -> bool:
    return ip.startswith("unix:") or Endpoint(host=ip).is_local


def _is_here(ip: str) -> bool:
    """Whether an address is one of this machine's; a unix socket's peer has none."""
    return not ip or _is_local(ip) or is_own(ip)
