# SPDX-License-Identifier: BSD-3-Clause
"""`setup --rebuild` without a disk, on a server: the end of a rebuild, or a new etcd.

The machines of a rebuild are set up by the ordinary planner, which starts only their metadata
servers and chunkservers while `Cluster.rebuilding` is set.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from gateway.errors import BusyError, ConfigError, InvalidArgumentError
from gateway.health import health
from gateway.health.status import Status
from gateway.setup import plan as ordinary
from gateway.setup import survey
from gateway.setup.actions import patiently, session
from gateway.setup.draft import Draft
from gateway.setup.etcd import repair as etcd_repair
from gateway.setup.from_disks import actions
from gateway.setup.last_server import actions as last_server_actions
from gateway.setup.model import Facts, Request, Server
from gateway.setup.observe import observe
from gateway.setup.step import Step


@dataclass(frozen=True, slots=True)
class Found:
    status: Status | None = None
    """Only during a rebuild."""
    silent: tuple[str, ...] = ()
    """The other servers that accept no connection."""
    with_quorum: tuple[str, ...] = ()
    """The other servers whose member of etcd has a leader."""


def steps() -> list[Step]:
    facts = observe(Request(repairs=False))
    draft, own = _server(facts)
    if draft.cluster.rebuilding:
        with session("machine") as mds:
            status = patiently(lambda: health.status(mds))
        return plan(observe(Request(repairs=False)), Found(status))
    if facts.remote is not None:
        return plan(observe(Request()), Found())
    others = [one for one in draft.cluster.servers if one != own]
    silent = tuple(sorted({one.name for one in others} - {*survey.running(others)}))
    return plan(facts, Found(None, silent, tuple(o.name for o in others if survey.etcd_members(o))))


def plan(facts: Facts, found: Found) -> list[Step]:
    """Pure."""
    draft, own = _server(facts)
    if draft.cluster.rebuilding and found.status is not None:
        _finish(draft, found.status)
    elif facts.remote is None:
        _renew_etcd(draft, own, found)
    else:
        return ordinary.plan(Request(), facts)
    return [*draft.steps[:-1], draft.steps[-1].replanning()]


def _server(facts: Facts) -> tuple[Draft, Server]:
    machine = facts.machine
    draft = Draft(facts, machine) if machine and machine.is_done else None
    if draft is None or draft.server is None:
        raise InvalidArgumentError(
            "this machine is not a server whose setup is complete",
            hint="to rebuild a cluster from its data disks, name them with --disk",
        )
    draft.machine.check_nothing_pending()
    return draft, draft.server


def _finish(draft: Draft, status: Status) -> None:
    cluster = draft.cluster
    if draft.server != cluster.servers[0]:
        raise InvalidArgumentError(f"finish the rebuild on {cluster.servers[0].name}")
    if status.not_fit or status.cluster != cluster.rebuilding:
        text = "recover the metadata from the disks of all machines"
        draft.add(text, actions.recover, cluster.rebuilding)
        return
    if draft.machine.backups:
        draft.add("accept the backup of the file systems, if any", actions.accept_files)
    has_three = status.replicas > 1
    done = replace(cluster, rebuilding="", has_three=has_three, is_replicated=has_three)
    draft.store("let all machines start their gateways", done)


def _renew_etcd(draft: Draft, own: Server, found: Found) -> None:
    if not draft.cluster.has_own_etcd:
        raise ConfigError("this cluster uses an external etcd, which setup does not repair")
    if found.with_quorum:
        raise BusyError(
            f"etcd still has its quorum on {found.with_quorum[0]}",
            hint="start copygate-mds on all servers, then run `copygate setup` here",
        )
    if found.silent:
        raise BusyError(
            f"{found.silent[0]} does not answer, and may have newer metadata",
            hint="start it; if all other servers are lost, use --only-server, with --keep-disks if "
            "their data disks are intact",
        )
    loss = (
        "etcd continues with this server's metadata. Changes that only other servers have are lost."
    )
    text = "restart etcd with this server as its only member"
    draft.steps.append(Step(text, etcd_repair.restart_alone, own).confirmed(loss))
    draft.add("wait for the metadata server", last_server_actions.await_mds)
