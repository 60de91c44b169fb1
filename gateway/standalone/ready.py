# SPDX-License-Identifier: BSD-3-Clause
"""The addresses and processes of a single-machine cluster that has started."""

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial

from gateway.base.results import NOT_IN_JSON
from gateway.chunkserver.access import authenticates
from gateway.nbd.nbdkit import nbd_uri
lazy from gateway.mds.server import MdsServer
lazy from gateway.rpc.endpoint import Endpoint
lazy from gateway.standalone.plan import Plan


@dataclass(frozen=True)
class Disk:
    """A chunkserver that serves."""

    address: str
    pid: int | None
    home: object = field(default=None, metadata=NOT_IN_JSON)
    """Of one in this process: where the NBD server lives."""


@dataclass(frozen=True)
class IscsiVolume:
    """Where initiators find a volume."""

    iqn: str
    portals: tuple[str, ...]
    lun: int
    uri: str
    reason: str | None
    """Why the volume is not served; None if it is."""
    restricted: bool = False
    """The target has CHAP or an ACL, or admits only the cluster's users."""


@dataclass(frozen=True)
class Ready:
    """The result of `copygate up --json`."""

    data: str
    mds: str
    mds_grpc: str
    tcp: tuple[str, ...]
    """The addresses that other users can reach without authentication."""
    group: str | None
    replicas: int
    chunkserver: str
    """The address of the first one. Empty with --no-chunkserver."""
    chunkservers: tuple[Disk, ...]
    nbd: str | None
    nbd_of_name: str | None
    """An NBD URI with NAME in place of the volume."""
    volumes: Mapping[str, str | None]
    """The NBD URI of each volume of the plan."""
    iscsi: Mapping[str, IscsiVolume] | None
    read_only: bool
    plugin: str | None
    metrics: str | None
    pid: int
    nbdkit_pid: int | None = None
    seconds: float = 0.0
    """How long the start took."""
    web: str | None = None
    web_login: str | None = None
    """A link that logs one browser in."""


def describe(plan: Plan, mds: MdsServer, disks: list[Disk], endpoint: Endpoint | None) -> Ready:
    """Describes the servers. The caller adds `iscsi`, `nbdkit_pid` and `seconds`."""
    names = [name.lstrip("/") for name, _ in plan.volumes]
    uri = partial(nbd_uri, tls=plan.nbd_tls is not None)
    return Ready(
        data=str(plan.folder),
        mds=mds.address,
        mds_grpc=mds.grpc_address,
        tcp=tuple(
            _over_tcp(plan, mds, disks, None if plan.nbd_tls or not plan.allow_remote else endpoint)
        ),
        group=plan.group,
        replicas=mds.replicas,
        chunkserver=disks[0].address if disks else "",
        chunkservers=tuple(disks),
        nbd=uri(endpoint) if endpoint else None,
        nbd_of_name=uri(endpoint, "NAME") if endpoint else None,
        volumes={name: uri(endpoint, name) if endpoint else None for name in names},
        iscsi=None,
        read_only=plan.read_only,
        plugin=plan.plugin,
        metrics=str(mds.metrics) if mds.metrics is not None else None,
        pid=os.getpid(),
    )


def _over_tcp(plan: Plan, mds: MdsServer, disks: list[Disk], nbd: Endpoint | None) -> list[str]:
    """What others than this user reach without authentication."""
    if authenticates(plan.identity):
        return [str(nbd)] if nbd and not nbd.is_unix else []
    bound = [*mds.addresses, *mds.grpc_addresses, *([nbd] if nbd else [])]
    found = [str(endpoint) for endpoint in bound if not endpoint.is_unix]
    return found + [disk.address for disk in disks if not disk.address.startswith("unix:")]
