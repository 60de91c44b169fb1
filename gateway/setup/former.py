# SPDX-License-Identifier: BSD-3-Clause
"""Stops a server that returns after the cluster has given it up.

Its identity is revoked, so it cannot ask an MDS. Its certificate for etcd still works.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator

from gateway.errors import CopygateError
from gateway.mds.store import Space, backup, seal
from gateway.mds.store.leadership import Keys
from gateway.proto import etcd_pb2 as et
from gateway.proto import security_pb2 as sec
from gateway.setup import adoption, etcd, etcd_repair, layout, state, systemd
from gateway.setup.actions import Actions
from gateway.setup.model import Cluster, Machine
from gateway.setup.step import Step


def plan(machine: Machine, cached: Cluster, records: Iterable[Cluster]) -> list[Step]:
    """Pure. An older record, as after a restore, can lack a server too."""
    for record in records:
        is_former = any(one.uid == machine.uid for one in record.former)
        if record.server(machine) is None and (is_former or record.revision > cached.revision):
            text = "stop and disable all services: the cluster has given this server up"
            return [Step(text, withdraw)]
    return []


def steps() -> list[Step]:
    local = state.load()
    machine, cached = local.machine, local.cluster
    if not (machine and cached and cached.has_own_etcd and cached.server(machine)):
        return []
    return plan(machine, cached, _records(machine, cached))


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


def withdraw(actions: Actions) -> None:
    """The stores are renamed, so that no service starts on them, and the machine can join anew."""
    units = [unit for unit in state.load().applied.units if unit != layout.FOLLOWER]
    systemd.systemctl("disable", "--now", *units)
    for path in (state.STORES["etcd"], *etcd_repair.COPIES.values()):
        backup.rename(path)
    actions.leave()
