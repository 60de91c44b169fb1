# SPDX-License-Identifier: BSD-3-Clause
"""Replaces a member that etcd lists as a voter, although it is a learner in raft.

Releases up to 0.7.0 left such a member when they moved a learner (etcd's issue 21694). No call
shows raft's own list, but raft passes the leadership only to a voter. Each server tries that once.
"""

import contextlib

from gateway import filestat
from gateway.errors import BusyError, UnavailableError
from gateway.proto import etcd_pb2 as et
from gateway.security.identity import replace_file
from gateway.setup import state
from gateway.setup.actions import Actions, session
from gateway.setup.etcd import client as etcd
from gateway.setup.etcd import members, repair
from gateway.setup.model import Cluster, Server
from gateway.setup.restart.turn import Turn
from gateway.setup.step import Step

TRIES = 3


def steps() -> list[Step]:
    local = state.load()
    cluster = local.cluster
    own = cluster.server(local.machine) if cluster and local.machine else None
    if not (cluster and cluster.has_own_etcd and own) or own.is_witness:
        return []
    if not filestat.exists(state.VOTE):
        return [Step("check this server's vote in etcd", _check, own, cluster).replanning()]
    if member_id := state.VOTE.read_text():
        text = "replace this server's member of etcd, which has no vote"
        return [Step(text, _replace, own, cluster, int(member_id))]
    return []


def _check(_actions: Actions, own: Server, cluster: Cluster) -> None:
    member = members.find(own, cluster.servers)
    if member is None or member.is_learner or _can_lead(member, own, cluster):
        replace_file(state.VOTE, b"", 0o600)
    else:
        replace_file(state.VOTE, str(member.id).encode(), 0o600)


def _can_lead(member: et.Member, own: Server, cluster: Cluster) -> bool:
    """Raises UnavailableError if an outage, an election or a backlog could explain a failure."""
    before = [etcd.probe(one) for one in cluster.servers]
    for _ in range(TRIES):
        with contextlib.suppress(UnavailableError):
            members.make_leader(member, cluster.servers)
            return True
    after = {one: etcd.probe(one) for one in cluster.servers}
    terms = {one.raft_term for one in (*before, *after.values())}
    if len(terms) > 1 or after[own].raft_index < max(one.raft_index for one in before):
        raise UnavailableError("etcd is too busy for the check of this server's vote")
    return False


def _replace(actions: Actions, own: Server, cluster: Cluster, member_id: int) -> None:
    """The other members keep their quorum, because this one has never been a part of it."""
    with session("machine") as mds:
        turn = Turn(mds, own.name)
        if not (all(one.is_ready for one in cluster.servers) and turn.take()):
            raise BusyError("another machine is being changed")
        try:
            member = members.find(own, cluster.servers)
            if member is not None and member.id == member_id:
                members.remove(member, [one for one in cluster.servers if one != own])
            repair.readmit(actions, own, cluster)
        finally:
            turn.release()
    replace_file(state.VOTE, b"", 0o600)
