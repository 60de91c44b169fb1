# SPDX-License-Identifier: BSD-3-Clause
"""Plans `recover etcd`: this server joins etcd again, or restarts it if the quorum is lost."""

from gateway.errors import BusyError, ConfigError
from gateway.setup import plan as ordinary
from gateway.setup import survey, witness
from gateway.setup.draft import finished_server
from gateway.setup.etcd import repair
from gateway.setup.last_server.actions import await_mds
from gateway.setup.model import Facts, Request
from gateway.setup.observe import observe
from gateway.setup.step import Step
from gateway.setup.survey import Peers


def steps() -> list[Step]:
    facts = observe(Request())
    draft, own = finished_server(facts)
    others = [one for one in draft.cluster.servers if one != own]
    return plan(facts, Peers() if facts.remote else survey.peers(others))


def plan(facts: Facts, peers: Peers) -> list[Step]:
    """Pure."""
    draft, own = finished_server(facts)
    if facts.remote is not None:
        return ordinary.plan(Request(), facts)
    witness.check_has_metadata_server(own, draft.cluster)
    if not draft.cluster.has_own_etcd:
        raise ConfigError("this cluster uses an external etcd, which setup does not repair")
    if peers.with_quorum:
        raise BusyError(
            f"etcd still has its quorum on {peers.with_quorum[0]}",
            hint="start copygate-mds on all servers, then repeat this command",
        )
    if peers.silent:
        raise BusyError(
            f"{peers.silent[0]} does not answer, and may have newer metadata",
            hint="start it, or see what is lost: copygate recover",
        )
    loss = (
        "etcd continues with this server's metadata. Changes that only other servers have are lost."
    )
    text = "restart etcd with this server as its only member"
    return [
        Step(text, repair.restart_alone, own).confirmed(loss),
        Step("wait for the metadata server", await_mds).replanning(),
    ]
