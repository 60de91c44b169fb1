# SPDX-License-Identifier: BSD-3-Clause
"""Changes to the members of a running etcd. As in `etcd`, a refused call can be repeated."""

from collections.abc import Sequence

from gateway.errors import NotFoundError, UnavailableError
from gateway.proto import etcd_pb2 as et
from gateway.setup.etcd import client as etcd
from gateway.setup.model import Cluster, Server


def find(server: Server, through: Sequence[Server]) -> et.Member | None:
    """A member that has never started has no name yet."""
    for member in etcd.list_members(through):
        if member.name == server.member or (
            not member.name and server.peer_url in member.peer_urls
        ):
            return member
    return None


def isolate(own: Server, cluster: Cluster) -> None:
    """Removes all other members, also unknown ones. This one keeps every committed change."""
    member = _require(own, [own])
    make_leader(member, cluster.servers)
    running = {one.member for one in cluster.servers if _answers(one)}
    # Those that are down first, or the rest would lack a majority.
    for other in sorted(etcd.list_members([own]), key=lambda one: one.name in running):
        if other.id != member.id:
            remove(other, [own])


def _answers(server: Server) -> bool:
    try:
        etcd.probe(server)
    except UnavailableError:
        return False
    return True


def leave(own: Server, others: Sequence[Server]) -> None:
    """A leader that removes itself could stop before the others have learned the result."""
    if (member := find(own, others)) is None:
        return
    if not member.is_learner:
        make_leader(_require(others[0], others), (*others, own))
    remove(member, others)


def set_address(own: Server, others: Sequence[Server]) -> bool:
    """Returns whether the member is a voter. Otherwise the caller must admit it again.

    After an update, etcd would list a learner as a voter without giving it a vote (its issue
    21694). So a learner is removed instead.
    """
    through = (*others, own)
    if (member := find(own, through)) is None:
        return False
    if list(member.peer_urls) != [own.peer_url]:
        if member.is_learner:
            remove(member, others)
        else:
            request = et.MemberUpdateRequest(id=member.id, peer_urls=[own.peer_url])
            etcd.call(through, "Cluster/MemberUpdate", request, et.MemberChangeResponse)
    return not member.is_learner


def _require(server: Server, through: Sequence[Server]) -> et.Member:
    if (member := find(server, through)) is None:
        raise NotFoundError(f"{server.name} is not a member of etcd", hint="see: copygate status")
    return member


def make_leader(member: et.Member, servers: Sequence[Server]) -> None:
    """Only the present leader accepts the call."""
    request = et.MemberRequest(id=member.id)
    etcd.call(servers, "Maintenance/MoveLeader", request, et.MemberChangeResponse)


def remove(member: et.Member, through: Sequence[Server]) -> None:
    request = et.MemberRequest(id=member.id)
    etcd.call(through, "Cluster/MemberRemove", request, et.MemberChangeResponse)
