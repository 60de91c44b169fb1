# SPDX-License-Identifier: BSD-3-Clause
"""What a server can find out without a quorum: who answers, and what the others' loss costs."""

import contextlib
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import compress

from gateway.errors import UnavailableError
from gateway.mds.copysets import changes, chunkservers, copysets
from gateway.mds.copysets.liveness import CopysetKey
from gateway.mds.store import Transaction, backup, seal
from gateway.mds.store.view import ViewTransaction
from gateway.mds.volumes import losses
from gateway.rpc.endpoint import Endpoint
from gateway.rpc.sockets import accepts
from gateway.setup.duty import PROBE_S
from gateway.setup.etcd import client as etcd
from gateway.setup.model import DATA, DISK_PORT, ETCD_PORT, MDS_PORT, Server


@dataclass(frozen=True, slots=True)
class Damage:
    """The effect of losing some machines for good."""

    disks: tuple[int, ...] = ()
    """Their chunkservers."""
    copysets: tuple[str, ...] = ()
    """Those that lose their majority, but keep a replica."""
    outdated: tuple[str, ...] = ()
    """The volumes with chunks in these copysets."""
    unreadable: tuple[str, ...] = ()
    """The volumes with chunks of which no replica is left."""


@dataclass(frozen=True, slots=True)
class Peers:
    """The names of other servers."""

    silent: tuple[str, ...] = ()
    """They accept no connection."""
    with_quorum: tuple[str, ...] = ()
    """Their member of etcd has a leader."""


def peers(servers: Sequence[Server]) -> Peers:
    answering = running(servers)
    return Peers(
        tuple(one.name for one in servers if one.name not in answering),
        tuple(one.name for one in servers if one.name in answering and etcd_members(one)),
    )


def damage(txn: Transaction, machines: Collection[str]) -> Damage:
    disks = {
        one.id for one in chunkservers.scan(txn) if one.server in machines and not one.forgotten
    }
    weak: set[CopysetKey] = set()
    gone: set[CopysetKey] = set()
    for record in copysets.scan(txn):
        voters, key = copysets.voters_of(record), (record.logical_pool_id, record.copyset_id)
        left = [one for one in voters if one not in disks]
        if voters and len(left) < copysets.majority(voters):
            has_outdated = any(one not in disks for one in changes.outdated_of(txn, record))
            (weak if left or has_outdated else gone).add(key)
    volumes = losses.describe(txn, losses.owners_at_once(txn, weak | gone))
    return Damage(
        tuple(sorted(disks)),
        tuple(f"{pool}-{number}" for pool, number in sorted(weak)),
        tuple(path for path, keys in volumes if keys & weak),
        tuple(path for path, keys in volumes if keys & gone),
    )


def local_damage(machines: Collection[str]) -> Damage:
    """According to this server's copy of the metadata, which its MDS can be using."""
    with backup.opened(backup.source_of(DATA / "mds")) as db:
        db.execute("BEGIN")
        return damage(seal.SealedTransaction(ViewTransaction(db), seal.Damage()), machines)


def running(servers: Sequence[Server]) -> tuple[str, ...]:
    """The names of those whose MDS, etcd or first disk accepts a connection."""
    probes = [(one, port) for one in servers for port in (MDS_PORT + 1, ETCD_PORT, DISK_PORT)]
    with ThreadPoolExecutor(max(1, len(probes))) as pool:
        found = pool.map(lambda one: accepts(Endpoint(one[0].address, one[1]), PROBE_S), probes)
        return tuple(dict.fromkeys(server.name for server, _ in compress(probes, found)))


def link_is_down(address: str) -> UnavailableError:
    return UnavailableError(
        f"this machine's network link for {address} is down, so the other servers may still serve",
        hint="repair the link, and then see: copygate status",
    )


def etcd_members(server: Server) -> tuple[str, ...]:
    """The names that its member lists. Empty unless that has a leader."""
    with contextlib.suppress(UnavailableError):
        return tuple(one.name for one in etcd.list_members([server]))
    return ()
