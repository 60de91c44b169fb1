# SPDX-License-Identifier: BSD-3-Clause
"""Plans `machine remove`, after the steps that this machine itself lacks. Pure."""

from dataclasses import replace

from gateway.errors import BusyError, InvalidArgumentError
from gateway.health.status import Status
from gateway.setup import checks
from gateway.setup.actions import Actions
from gateway.setup.draft import Draft
from gateway.setup.model import Machine, Remote


def plan(draft: Draft, name: str) -> None:
    """Adds the steps to the draft."""
    if draft.server is None:
        raise InvalidArgumentError("run this on one of the first three machines")
    (remote, status), server = draft.remote, draft.cluster.named(name)
    _check(name, draft.machine, remote, status)
    disks = checks.disks_of(name, status)
    for disk in disks:  # all of them first, so that none receives the replicas of another
        draft.add(f"move the replicas off chunkserver {disk.id}", Actions.retire, disk.id)
    if disks:
        draft.add("wait for the replicas", Actions.drain, [disk.id for disk in disks])
    if name not in draft.cluster.leaving:
        leaving = (*draft.cluster.leaving, name)
        draft.store(f"tell {name} to stop", replace(draft.cluster, leaving=leaving))
    draft.add(f"wait until {name} has stopped", Actions.await_stop, server)
    for disk in disks:
        draft.add(f"forget chunkserver {disk.id}", Actions.forget, disk.id)
    rest = draft.cluster.without(name)
    if server is not None and rest.has_own_etcd:
        draft.add(f"remove {name} from etcd", Actions.prune_etcd, rest)
    draft.add(f"revoke the identities of {name}", Actions.revoke, name)
    leaving = tuple(one for one in rest.leaving if one != name)
    draft.store(f"record that {name} is gone", replace(rest, leaving=leaving))
    if server is not None:
        draft.write_files()


def _check(name: str, machine: Machine, remote: Remote, status: Status) -> None:
    checks.check_known(name, remote)
    cluster = remote.cluster
    if name == machine.name:
        raise InvalidArgumentError(
            "a machine cannot remove itself",
            hint="use another machine, or `copygate machine reset`",
        )
    if (server := cluster.named(name)) and (cluster.has_three or server == cluster.servers[0]):
        option = "--witness" if server.is_witness else "--disk DIRECTORY"
        raise BusyError(
            f"{name} has a vote in etcd; without it, one failure would cost the quorum",
            hint=f"turn it off, and run on a new machine: copygate machine replace {name} {option}",
        )
    if name in remote.gateways:
        raise BusyError(
            f"iSCSI exports use the gateway {name}",
            hint=f"for each, run: copygate iscsi unexport VOLUME --gateway {name}",
        )
    checks.check_no_loss(name, [one.id for one in checks.disks_of(name, status)], remote)
    for pool, zones in checks.short_of_zones(name, status):
        raise BusyError(
            f"without {name}, pool {pool.name} has {zones} zones for {pool.replicas} replicas",
            hint="add a machine first, or start those that are down",
        )
