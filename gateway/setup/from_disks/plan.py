# SPDX-License-Identifier: BSD-3-Clause
"""Plans `recover from-disks --finish`.

The machines of a rebuild are set up by the ordinary planner, which starts only their metadata
servers and chunkservers while `Cluster.rebuilding` is set.
"""

from dataclasses import replace

from gateway.errors import InvalidArgumentError
from gateway.health import health
from gateway.health.status import Status
from gateway.setup import plan as ordinary
from gateway.setup.actions import patiently, session
from gateway.setup.draft import Draft, finished_server
from gateway.setup.from_disks import actions
from gateway.setup.model import Facts, Request
from gateway.setup.observe import observe
from gateway.setup.step import Step


def steps() -> list[Step]:
    facts = observe(Request(repairs=False))
    if not finished_server(facts)[0].cluster.rebuilding:
        return ordinary.plan(Request(repairs=False), facts)
    with session("machine") as mds:
        status = patiently(lambda: health.status(mds))
    return plan(observe(Request(repairs=False)), status)


def plan(facts: Facts, status: Status) -> list[Step]:
    """Pure."""
    draft, _ = finished_server(facts)
    _finish(draft, status)
    return [*draft.steps[:-1], draft.steps[-1].replanning()]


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
