# SPDX-License-Identifier: BSD-3-Clause
"""Stops a server that returns after the cluster has given it up, and starts it again.

Its identity is revoked, so it cannot ask an MDS. Its certificate for etcd still works.
"""

import contextlib
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from gateway.errors import BusyError, CopygateError, InvalidArgumentError
from gateway.mds.store import Space, backup, seal
from gateway.mds.store.leadership import Keys
from gateway.proto import etcd_pb2 as et
from gateway.proto import security_pb2 as sec
from gateway.setup import addresses, adoption, layout, state, survey
from gateway.setup.actions import Actions
from gateway.setup.draft import Draft
from gateway.setup.etcd import client as etcd
from gateway.setup.from_disks import actions as from_disks_actions
from gateway.setup.model import SERVERS, Applied, Cluster, Facts, Machine, Request, Server
from gateway.setup.observe import observe
from gateway.setup.old_servers import actions
from gateway.setup.reset import actions as reset_actions
from gateway.setup.step import Step


def plan(
    machine: Machine, applied: Applied, cached: Cluster, records: Iterable[Cluster]
) -> list[Step]:
    """Pure. An older record, as after a restore, can lack a server too."""
    for record in records:
        is_former = any(one.uid == machine.uid for one in record.former)
        is_absent = record.server(machine) is None
        if machine.uid in record.giving_up or (
            is_absent and (is_former or record.revision > cached.revision)
        ):
            text = "stop and disable all services: the cluster has given this server up"
            others = tuple(one.name for one in record.servers if one.uid not in record.giving_up)
            stopped = replace(machine, given_up_by=others)
            # The MDS first, because the gateways need it to open the outdated volumes.
            units = tuple(dict.fromkeys((layout.MDS, *reversed(_units(applied)))))
            return [
                Step(text, reset_actions.stop, units),
                Step(stopped.way_back, Actions.save_machine, stopped),
            ]
    return []


def steps() -> list[Step]:
    local = state.load()
    machine, cached = local.machine, local.cluster
    if not (machine and cached and cached.has_own_etcd and cached.server(machine)):
        return []
    if machine.given_up_by or not machine.is_done:
        return []
    return plan(machine, local.applied, cached, _records(machine, cached))


def may_be_survivor(cluster: Cluster | None) -> bool:
    """Whether former servers could have a quorum of their own, and return."""
    return bool(cluster and len(cluster.former) > 1 and len(cluster.servers) < SERVERS)


def _records(machine: Machine, cached: Cluster) -> Iterator[Cluster]:
    """From each other server, because one of them may have been given up too.

    Former servers count only with a later record, which `recover old-servers` gives them.
    """
    addresses_in_use = {one.address for one in cached.servers}
    asked = [one for one in cached.former if one.address not in addresses_in_use]
    asked += [one for one in cached.servers if one.uid != machine.uid]
    with ThreadPoolExecutor(2 * SERVERS) as pool:  # the start of the MDS waits for this
        for server, record in zip(asked, pool.map(_read, asked), strict=True):
            if record and (server in cached.servers or record.revision > cached.revision):
                yield record


def _read(server: Server) -> Cluster | None:
    request = et.RangeRequest(
        key=Keys(adoption.etcd_of("mds")[1]).record(Space.CLUSTER, backup.SETUP_RECORD)
    )
    with contextlib.suppress(CopygateError):
        for found in etcd.call([server], "KV/Range", request, et.RangeResponse).kvs:
            if value := seal.unseal(Space.CLUSTER, backup.SETUP_RECORD, found.value):
                return state.decode(sec.SetupRecord.FromString(value))
    return None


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
    known = (*local.cluster.servers, *local.cluster.former)
    others = [one for one in known if one.name in machine.given_up_by and one.uid != machine.uid]
    if running := " and ".join(survey.running(others)):
        raise BusyError(
            f"the side of {running} still runs", hint=f"turn {running} off, and repeat this command"
        )
    return plan_return(observe(Request(repairs=False), asks_cluster=False), machine)


def plan_return(facts: Facts, machine: Machine) -> list[Step]:
    """Pure. No start waits, because the quorum needs another server that was given up.

    The survivor leaves the configuration first, so that no service asks it if it starts again.
    """
    others, survivor = " and ".join(machine.given_up_by), machine.given_up_by[0]
    loss = (
        f"This returns to the data from before {others} continued without this server, and "
        f"discards all that was written there since. Keep {others} turned off, and any further "
        "machine that has had contact with that side. Run this command on each server that was "
        "given up, then replace the rest, reinstalled and with empty disks."
    )
    draft = Draft(facts, machine)
    draft.add("set the copies of the metadata aside", actions.set_copies_aside)
    if (server := draft.cluster.named(survivor)) and server != draft.server:
        # `machine replace` rebuilds the replicas only of disks that the record still counts.
        gone = replace(server, keeps_disks=True)
        servers = tuple(gone if one == server else one for one in draft.cluster.servers)
        revision = max(facts.now_s, draft.cluster.revision + 1)  # above the survivor's
        draft.cluster = replace(draft.cluster, servers=servers, revision=revision).without(survivor)
    draft.keep_copy()
    draft.write_files()
    for unit in _units(facts.applied):
        draft.add(f"enable and start {unit}", from_disks_actions.launch, unit)
    if (own := draft.server) and not draft.cluster.named(survivor):
        draft.add(f"give up {survivor}", actions.exclude, own, draft.cluster, survivor)
    back = replace(machine, given_up_by=())
    draft.add("record that this server is back", Actions.save_machine, back)
    return [draft.steps[0].confirmed(loss), *draft.steps[1:]]
