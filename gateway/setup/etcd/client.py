# SPDX-License-Identifier: BSD-3-Clause
"""The members and certificates of the etcd that setup runs."""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

import grpc.aio
from cryptography import x509
from google.protobuf.message import Message

from gateway.base.loop import wait
from gateway.errors import UnavailableError
from gateway.proto import etcd_pb2 as et
from gateway.rpc.etcd_config import EtcdConfig
from gateway.rpc.etcd_member import STATUS, Member
from gateway.rpc.grpc_errors import cause
from gateway.security import certificates
from gateway.setup.layout import ETCD_CA, ETCD_PEM
from gateway.setup.model import SERVERS, Cluster, Secrets, Server

LIFETIME = timedelta(days=3 * 365)
RENEW_AFTER = timedelta(days=365)


def new_authority() -> Secrets:
    """Not the cluster's own authority, whose every client etcd would accept."""
    authority = certificates.Authority.create("etcd of Copygate", datetime.now(UTC))
    return Secrets(authority.certificate.decode(), authority.key.decode())


def issue(server: Server, secrets: Secrets, now: datetime, sources: Sequence[str] = ()) -> str:
    """A certificate and its key, for the member and for its machine's clients.

    etcd accepts a peer only from an address in its certificate, so that also lists `sources`.
    """
    authority = certificates.Authority(secrets.etcd_certificate.encode(), secrets.etcd_key.encode())
    # Of the roles, only a gateway's certificate has addresses.
    subject = certificates.Subject(
        server.name, frozenset({"gateway"}), 1, (server.address, *sources)
    )
    key = certificates.new_key()
    issued = authority.issue(subject, certificates.signing_request(key), now, LIFETIME)
    return (issued + key).decode()


def is_due(pem: str | None, position: int, now: datetime, sources: Sequence[str] = ()) -> bool:
    """A renewal restarts the MDS, so each server's is a week after that of the one before."""
    try:
        start, _ = certificates.validity((pem or "").encode())
        extensions = x509.load_pem_x509_certificate((pem or "").encode()).extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except ValueError, x509.ExtensionNotFound:
        return True
    if not set(sources) <= set(map(str, names.get_values_for_type(x509.IPAddress))):
        return True
    return not start <= now < start + RENEW_AFTER + timedelta(weeks=position)


def admit(own: Server, cluster: Cluster) -> str:
    """Adds a server as a learner, unless it is a member. Returns ETCD_INITIAL_CLUSTER.

    All functions here raise UnavailableError while etcd refuses, and can then be repeated.
    """
    others = [one for one in cluster.servers if one != own]
    members = prune(cluster, others)
    if not any(own.peer_url in member.peer_urls for member in members):
        for other in others:  # etcd takes one learner at a time
            if len(cluster.servers) == SERVERS:
                promote(other, others)
        request = et.MemberAddRequest(peer_urls=[own.peer_url], is_learner=True)
        call(others, "Cluster/MemberAdd", request, et.MemberChangeResponse)
    return ",".join(f"{one.member}={one.peer_url}" for one in cluster.servers)


def prune(cluster: Cluster, through: Sequence[Server]) -> list[et.Member]:
    """Removes the members of former servers, and returns the others."""
    members, urls = list_members(through), {one.peer_url for one in cluster.servers}
    for member in list(members):
        is_unstarted = not member.name and urls.isdisjoint(member.peer_urls)
        if any(
            member.name == one.member or (is_unstarted and one.peer_url in member.peer_urls)
            for one in cluster.former
        ):
            request = et.MemberRequest(id=member.id)
            call(through, "Cluster/MemberRemove", request, et.MemberChangeResponse)
            members.remove(member)
    return members


def promote(server: Server, through: Sequence[Server]) -> None:
    """etcd would also give a vote to a learner that has just died, and then lack its quorum."""
    probe(server)
    for member in list_members(through):
        if member.is_learner and server.peer_url in member.peer_urls:
            request = et.MemberRequest(id=member.id)
            call(through, "Cluster/MemberPromote", request, et.MemberChangeResponse)


def probe(server: Server) -> et.StatusResponse:
    """Checks that a member answers and has a leader."""
    return call([server], STATUS, et.StatusRequest(), et.StatusResponse)


def list_members(through: Sequence[Server]) -> list[et.Member]:
    request = et.MemberListRequest()
    return list(call(through, "Cluster/MemberList", request, et.MemberListResponse).members)


def call[M: Message](
    servers: Sequence[Server],
    method: str,
    request: Message,
    kind: type[M],
    files: tuple[Path, Path] = (Path(ETCD_CA), Path(ETCD_PEM)),
) -> M:
    """Returns the first answer. `files` has the authority, and the certificate with its key."""

    async def ask(url: str) -> M:
        member = Member(url, EtcdConfig((url,), files[0], files[1], files[1]))
        try:
            return await member.ask(method, request, kind)
        finally:
            await member.close()

    problems = []
    for server in servers:
        try:
            return wait(ask(server.etcd_url))
        except grpc.aio.AioRpcError as error:
            problems.append(f"{server.name}: {cause(error)}")
    raise UnavailableError(
        f"etcd refuses {method.partition('/')[2]} ({'; '.join(problems)})",
        hint="open the TCP ports 6702 and 6703, see `journalctl -u copygate-etcd`, "
        "then run `copygate setup` again",
    )
