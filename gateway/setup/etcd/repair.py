# SPDX-License-Identifier: BSD-3-Clause
"""Gives a server its member of etcd back, or makes that member the only one."""

import contextlib
import secrets
import shutil
import time
from pathlib import Path

from gateway import cancellation, filestat
from gateway.base.loop import wait
from gateway.errors import BusyError, UnavailableError
from gateway.fs.service import server as file_service
from gateway.mds.store import backup, guard, migration
from gateway.mds.store.leadership import Keys
from gateway.mds.store.origin import Conflict
from gateway.proto import etcd_pb2 as et
from gateway.rpc.etcd import EtcdClient
from gateway.setup import adoption, layout, state, systemd
from gateway.setup.actions import ETCD_BOOTSTRAP, Actions, patiently
from gateway.setup.etcd import client as etcd
from gateway.setup.model import DATA, SERVERS, Cluster, Server

COPIES = {"mds": state.STORES["copy"], "fs": DATA / "fs" / file_service.COPY}
"""Each service's own copy of what it has in etcd."""
START_S = 30


def has_log() -> bool:
    """A failed start creates the other files of the directory."""
    return bool(filestat.matching(state.STORES["etcd"] / "wal", "*.wal"))


def lacks_member(own: Server, cluster: Cluster) -> bool:
    """Whether the server's member has no data, was removed, or has not got its vote back."""
    if not has_log():
        return True
    with contextlib.suppress(UnavailableError):
        members = etcd.list_members([one for one in cluster.servers if one != own])
        needs_vote = len(cluster.servers) == SERVERS
        return not any(m.name == own.member and not (m.is_learner and needs_vote) for m in members)
    return False


def readmit(actions: Actions, own: Server, cluster: Cluster) -> None:
    """A member without its log could vote twice, so it is replaced by a new one."""
    others = [one for one in cluster.servers if one != own]
    members = patiently(lambda: etcd.list_members(others))
    if has_log() and any(one.name == own.member for one in members):
        systemd.systemctl("start", layout.ETCD)
    else:
        _set_aside(actions)
        _start(own, f"INITIAL_CLUSTER={patiently(lambda: _replace_member(own, others))}")
    if len(cluster.servers) == SERVERS:
        patiently(lambda: etcd.promote(own, others))


def _replace_member(own: Server, others: list[Server]) -> str:
    """Returns ETCD_INITIAL_CLUSTER, which lists only the present members."""
    members = _settled_members(own, others)
    for member in members:
        # etcd takes one learner at a time. One that has never started is added again in its turn.
        if own.peer_url in member.peer_urls or not member.name:
            request = et.MemberRequest(id=member.id)
            etcd.call(others, "Cluster/MemberRemove", request, et.MemberChangeResponse)
    addition = et.MemberAddRequest(peer_urls=[own.peer_url], is_learner=True)
    etcd.call(others, "Cluster/MemberAdd", addition, et.MemberChangeResponse)
    names = {member.name for member in members}
    present = [own, *(one for one in others if one.member in names)]
    return ",".join(f"{one.member}={one.peer_url}" for one in present)


def _settled_members(own: Server, others: list[Server]) -> list[et.Member]:
    """Gives another server that is returning at the same moment the time to start its member."""
    deadline = time.monotonic() + START_S
    while True:
        members = etcd.list_members(others)
        is_settled = all(one.name or own.peer_url in one.peer_urls for one in members)
        if is_settled or time.monotonic() > deadline:
            return members
        cancellation.sleep(1)


def _set_aside(actions: Actions) -> None:
    systemd.systemctl("stop", layout.ETCD)
    if has_log():
        actions.notice(f"etcd's former data is kept as {backup.rename(state.STORES['etcd'])}")
    else:
        shutil.rmtree(state.STORES["etcd"], ignore_errors=True)


def _start(own: Server, *variables: str) -> None:
    """With variables that must apply to no later start."""
    ETCD_BOOTSTRAP.write_text("".join(f"ETCD_{one}\n" for one in variables))
    try:
        systemd.systemctl("restart", layout.ETCD)
        patiently(lambda: etcd.probe(own))
    finally:
        ETCD_BOOTSTRAP.unlink()


def _force_alone(own: Server) -> None:
    """etcd can drop entries from its log that its database has applied (its issue 14009), so a new
    member must not replay that log. After a snapshot and a restart, it gets the database."""

    def check_snapshot() -> None:
        if not filestat.matching(state.STORES["etcd"] / "snap", "*.snap"):
            raise UnavailableError("etcd has not saved a snapshot")

    def remove_learners() -> None:  # etcd 3.4 can keep them (its issue 20893)
        for member in etcd.list_members([own]):
            if member.is_learner and member.name != own.member:
                request = et.MemberRequest(id=member.id)
                etcd.call([own], "Cluster/MemberRemove", request, et.MemberChangeResponse)

    _start(own, "FORCE_NEW_CLUSTER=true", "SNAPSHOT_COUNT=1")
    patiently(remove_learners)
    patiently(check_snapshot)
    _start(own)


def restart_alone(actions: Actions, own: Server) -> None:
    """The MDS starts last, so that an interruption leaves a server that does not answer."""
    systemd.systemctl("stop", layout.MDS, layout.FS)
    if has_log():  # the other members then stop as soon as they reach this one
        _force_alone(own)
    else:  # with another ID than the etcd that this server may once have founded
        _set_aside(actions)
        _start(own, "INITIAL_CLUSTER_STATE=new", f"INITIAL_CLUSTER_TOKEN={secrets.token_hex(8)}")
    for table, copy in COPIES.items():
        _restore_if_newer(actions, table, copy)
    _delete_grants()
    systemd.systemctl("start", "--no-block", layout.FS)
    systemd.systemctl("start", layout.MDS)


def _delete_grants() -> None:
    """This member may have missed the last one that was given.

    A metadata server that leads for longer than a lease has checked etcd against its own copy.
    """
    config, prefix = adoption.etcd_of("mds")
    deadline = time.monotonic() + START_S

    def attempt() -> None:
        try:
            wait(migration.delete_grants(config, prefix))
        except BusyError:
            if time.monotonic() < deadline:
                raise

    patiently(attempt)


def _restore_if_newer(actions: Actions, table: str, copy: Path) -> None:
    config, prefix = adoption.etcd_of(table)
    shared = patiently(lambda: stored(table))
    if shared.conflict_with(guard.origin_of_copy(copy)) in (None, Conflict.FOREIGN):
        return
    actions.notice(f"restore {copy} into etcd")
    patiently(lambda: wait(migration.to_etcd(copy, config, prefix, replace=True)))
    if table == "fs":
        actions.notice(adoption.TAKE_OVER)


def stored(table: str) -> guard.Shared:
    """What etcd has of the service with this table."""
    config, prefix = adoption.etcd_of(table)

    async def read() -> guard.Shared:
        client = EtcdClient(config)
        try:
            return await guard.Shared.read(client, Keys(prefix))
        finally:
            await client.close()

    return wait(read())
