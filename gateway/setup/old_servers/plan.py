# SPDX-License-Identifier: BSD-3-Clause
"""Stops a server that returns after the cluster has given it up, and starts it again.

Its identity is revoked, so it cannot ask an MDS. Its certificate for etcd still works.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator
from dataclasses import replace

from gateway.errors import CopygateError, InvalidArgumentError
from gateway.mds.store import Space, backup, seal
from gateway.mds.store.leadership import Keys
from gateway.proto import etcd_pb2 as et
from gateway.proto import security_pb2 as sec
from gateway.setup import addresses, adoption, layout, state, survey
from gateway.setup.actions import Actions
from gateway.setup.etcd import client as etcd
from gateway.setup.from_disks import actions as from_disks_actions
from gateway.setup.model import Applied, Cluster, Machine
from gateway.setup.reset import actions as reset_actions
from gateway.setup.step import Step


def plan(
    machine: Machine, applied: Applied, cached: Cluster, records: Iterable[Cluster]
) -> list[Step]:
    """Pure. An older record, as after a restore, can lack a server too."""
    for record in records:
        is_former = any(one.uid == machine.uid for one in record.former)
        if record.server(machine) is None and (is_former or record.revision > cached.revision):
            text = "stop and disable all services: the cluster has given this server up"
            stopped = replace(machine, given_up_by=tuple(one.name for one in record.servers))
            return [
                Step(text, reset_actions.stop, tuple(reversed(_units(applied)))),
                Step(stopped.way_back, Actions.save_machine, stopped),
            ]
    return []


def steps() -> list[Step]:
    local = state.load()
    machine, cached = local.machine, local.cluster
    if not (machine and cached and cached.has_own_etcd and cached.server(machine)):
        return []
    return (
        []
        if machine.given_up_by
        else plan(machine, local.applied, cached, _records(machine, cached))
    )


def _records(machine: Machine, cached: Cluster) -> Iterator[Cluster]:
    """From each other server, because one of them may have been given up too."""
    request = et.RangeRequest(
        key=Keys(adoption.etcd_of("mds")[1]).record(Space.CLUSTER, backup.SETUP_RECORD)
    )
    for other in (one for one in cached.servers if one.uid != machine.uid):
        with contextlib.suppress(CopygateError):
            for found in etcd.call([other], "KV/Range", request, et.RangeResponse).kvs:
                if value := seal.unseal(Space.CLUSTER, backup.SETUP_RECORD, found.value):
                    yield state.decode(sec.SetupRecord.FromString(value))


def _units(applied: Applied) -> list[str]:
    return [unit for unit in applied.units if unit != layout.FOLLOWER]


def return_steps() -> list[Step]:
    local = state.load()
    if (machine := local.machine) is None or local.cluster is None:
        raise InvalidArgumentError("this machine is in no cluster", hint="see: copygate recover")
    if not machine.given_up_by:
        return []
    replace(machine, given_up_by=()).check_nothing_pending()
    if not addresses.has_link(machine.address):
        raise survey.link_is_down(machine.address)
    if survey.running([one for one in local.cluster.servers if one.name in machine.given_up_by]):
        machine.check_nothing_pending()
    return plan_return(machine, local.applied)


def plan_return(machine: Machine, applied: Applied) -> list[Step]:
    """Pure. No start waits, because the quorum needs another server that was given up."""
    others = " and ".join(machine.given_up_by)
    loss = (
        f"This returns to the data from before {others} continued without this server, and "
        f"discards all that was written there since. Keep {others} turned off. Run this command on "
        "each server that was given up, then replace the rest as `copygate status` advises, "
        "reinstalled and with empty disks."
    )
    starts = (Step(f"enable and start {u}", from_disks_actions.launch, u) for u in _units(applied))
    back = replace(machine, given_up_by=())
    first, *rest = *starts, Step("record that this server is back", Actions.save_machine, back)
    return [first.confirmed(loss), *rest]
