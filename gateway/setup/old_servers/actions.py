# SPDX-License-Identifier: BSD-3-Clause
"""The steps of `recover old-servers` that separate these servers from the survivor."""

from gateway.base.session import Session
from gateway.errors import UnavailableError
from gateway.mds.store import backup
from gateway.setup import layout, state, survey, systemd
from gateway.setup.actions import Actions, patiently, session
from gateway.setup.etcd.repair import COPIES
from gateway.setup.model import Cluster, Server


def set_copies_aside(_actions: Actions) -> None:
    """The services may have read the survivor's etcd before they stopped. This server's has all."""
    systemd.systemctl("stop", layout.MDS, layout.FS)
    for copy in COPIES.values():
        backup.rename(copy)


def exclude(actions: Actions, own: Server, cluster: Cluster, survivor: str) -> None:
    """This needs the quorum. If the other server is off, a follower does it later."""

    def check_started() -> None:  # so that of two simultaneous commands, one sees the other
        if not survey.running([own]):
            raise UnavailableError("etcd has not started", hint="see: journalctl -u copygate-etcd")

    patiently(check_started)
    others = [one for one in cluster.servers if one != own]
    if not survey.running(others):
        for other in others:
            actions.notice(f"to finish, run on {other.name}: copygate recover old-servers")
        return
    lock_out(actions, cluster, survivor)
    with session("machine") as mds:
        patiently(lambda: _store_if_newer(mds, cluster))


def lock_out(actions: Actions, cluster: Cluster, survivor: str) -> None:
    """The survivor's etcd would otherwise stop the members of these servers again.

    Call it before the record is stored, because the older record shows that it is still due.
    """
    actions.prune_etcd(cluster)
    actions.revoke(survivor)


def _store_if_newer(mds: Session, cluster: Cluster) -> None:
    if (stored := state.fetch(mds)[0].revision) < cluster.revision:
        state.store(mds, cluster, stored)
