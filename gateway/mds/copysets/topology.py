# SPDX-License-Identifier: BSD-3-Clause
"""Pools and servers as operators declare them, and where chunkservers are.

What is declared holds for the chunkservers that are there, and for those that register later; the
others are where they say. A declaration is compared with what there is: what differs is told, or
done. To declare the same again changes nothing.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial

from gateway.mds.copysets import changes, copysets, pool
from gateway.mds.store import Space, Transaction, get_record, next_ids, parse, put_record, u32
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

COPYSETS_MAX = 1000
POOLS_MAX = 100
STEP = 40
"""Changes that one transaction makes, each of one or two keys."""
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:-]{0,63}")


@dataclass(frozen=True, slots=True)
class Change:
    """One difference between what is declared and what there is."""

    text: str
    """In the imperative, so that it is true of a dry run too.
    Empty: all are there already, and only what registers later is concerned."""
    make: Callable[[], None]


def place(txn: Transaction, record: st.ChunkserverRecord, wanted_pool: str = "") -> None:
    """Puts a chunkserver that registers where it is declared to be. One that has copysets keeps its
    pool. Refuses (NOT_FOUND) an unknown ``wanted_pool``."""
    declared = _server(txn, changes.server_of(record))
    zone, pool_name = _place_of(declared, record.data_directory)
    if zone:
        record.zone = zone
    if not pool_name and not wanted_pool:
        return
    found = pool.find(txn, pool_name or wanted_pool)
    if found is None:
        raise pool.not_found(txn, wanted_pool)
    if found.logical_pool_id != changes.pool_of(record) and not _holds(txn, record.id):
        record.pool = found.logical_pool_id


def _server(txn: Transaction, name: str) -> cl.Topology.Server:
    found = get_record(txn, Space.SERVERS, name.encode(), cl.Topology.Server)
    return found or cl.Topology.Server(name=name)


def _place_of(server: cl.Topology.Server, data: str) -> tuple[str, str]:
    """Zone and pool of the disk with this folder; empty: not declared."""
    disk = next((d for d in server.disks if d.data == data), cl.Topology.Disk(data=data))
    return disk.zone or server.zone, disk.pool or server.pool


def _holds(txn: Transaction, chunkserver_id: int) -> bool:
    return any(chunkserver_id in copysets.chunkservers_of(c) for c in copysets.scan(txn))


def show(txn: Transaction) -> cl.Topology:
    """All pools, and all servers with their disks: what is declared, and what registered."""
    pools = {p.logical_pool_id: p for p in pool.scan(txn)}
    found = cl.Topology(
        pools=[
            cl.Topology.Pool(
                name=pool.name_of(p),
                replicas=p.replicas,
                copysets=p.copysets if p.HasField("copysets") else None,
                scatter_width=p.scatter_width if p.HasField("scatter_width") else None,
            )
            for p in pools.values()
        ]
    )
    servers = {name: _server(txn, name) for name in _declared(txn)}
    present = defaultdict(list)
    for record in _chunkservers(txn):
        present[changes.server_of(record)].append(record)
    for name, there in present.items():
        server = servers.setdefault(name, cl.Topology.Server(name=name))
        if not server.zone:
            server.zone = Counter(map(changes.zone_of, there)).most_common(1)[0][0]
        if not server.pool:
            usual = Counter(map(changes.pool_of, there)).most_common(1)[0][0]
            server.pool = pool.name_of(pools[usual])
        for record in there:
            _add_disk(server, record, pool.name_of(pools[changes.pool_of(record)]))
    found.servers.extend(servers[name] for name in sorted(servers))
    return found


def _add_disk(server: cl.Topology.Server, record: st.ChunkserverRecord, pool_name: str) -> None:
    """If it is elsewhere than the server's others."""
    zone = changes.zone_of(record)
    if _place_of(server, record.data_directory) != (zone, pool_name):
        server.disks.add(
            data=record.data_directory,
            zone=zone if zone != server.zone else None,
            pool=pool_name if pool_name != server.pool else None,
        )


def _declared(txn: Transaction) -> list[str]:
    return [key.decode() for key, _ in txn.scan(Space.SERVERS)]


def _chunkservers(txn: Transaction) -> list[st.ChunkserverRecord]:
    records = (parse(st.ChunkserverRecord, value) for _, value in txn.scan(Space.CHUNKSERVERS))
    return [record for record in records if record.ip and not record.forgotten]


def compare(txn: Transaction, wanted: cl.Topology) -> Iterator[Change]:
    """What has to change so that all is as declared; what is not named stays as it is.

    Refuses (INVALID_ARGUMENT) what makes no sense, (FAILED_PRECONDITION) what cannot be now.
    """
    there = {pool.name_of(p): p for p in pool.scan(txn)}
    _check(wanted, there)
    for new in wanted.pools:
        yield from _compare_pool(txn, new, there)
    declared, present = set(_declared(txn)), {server.name: server for server in show(txn).servers}
    for server in wanted.servers:
        if server.name not in declared or server != _server(txn, server.name):
            what = "redeclare" if server.name in declared else "declare"
            text = f"{what} server {server.name}{_tell(server)}"
            make = partial(put_record, txn, Space.SERVERS, server.name.encode(), server)
            yield Change("" if server == present.get(server.name) else text, make)
    yield from _compare_chunkservers(txn, wanted, there)


def _tell(server: cl.Topology.Server) -> str:
    parts = [f"zone {server.zone}"] if server.zone else []
    parts += [f"pool {server.pool}"] if server.pool else []
    parts += [f"{len(server.disks)} disks with their own settings"] if server.disks else []
    return f": {', '.join(parts)}" if parts else ""


def _refuse(text: str) -> ClusterRefusalError:
    return ClusterRefusalError("INVALID_ARGUMENT", text)


def _check(wanted: cl.Topology, there: Mapping[str, st.PoolRecord]) -> None:
    pools = [p.name for p in wanted.pools]
    _check_names("pool", pools)
    _check_names("server", [s.name for s in wanted.servers])
    if len(there.keys() | set(pools)) > POOLS_MAX:
        raise _refuse(f"there can be at most {POOLS_MAX} pools")
    for declared in wanted.pools:
        for what, named, value, least, most in (
            ("replicas", declared.HasField("replicas"), declared.replicas, 1, pool.REPLICAS_MAX),
            ("copysets", declared.HasField("copysets"), declared.copysets, 1, COPYSETS_MAX),
            ("scatter-width", True, declared.scatter_width, 0, COPYSETS_MAX),
        ):
            if named and not least <= value <= most:
                raise _refuse(
                    f"pool {declared.name}: {what} must be between {least} and {most}, not {value}"
                )
    known = there.keys() | set(pools)
    for server in wanted.servers:
        _check_folders(server)
        for name in (server.pool, *(disk.pool for disk in server.disks)):
            if name and name not in known:
                raise _refuse(
                    f"server {server.name}: there is no pool {name!r}; declare it, or use one of "
                    f"{', '.join(sorted(known))}"
                )


def _check_names(kind: str, names: list[str]) -> None:
    for name, count in Counter(names).items():
        if count > 1:
            raise _refuse(f"{kind} {name} is declared {count} times")
        if not _NAME.fullmatch(name):
            raise _refuse(
                f"{name[:80]!r} is not a valid {kind} name: use at most 64 letters, digits and "
                "the characters . _ : -, starting with a letter or digit"
            )


def _check_folders(server: cl.Topology.Server) -> None:
    for data, count in Counter(disk.data for disk in server.disks).items():
        if not data.startswith("/") or count > 1:
            why = f"is declared {count} times" if count > 1 else "is not an absolute path"
            raise _refuse(f"server {server.name}: the disk {data!r} {why}")


def _compare_pool(
    txn: Transaction, declared: cl.Topology.Pool, there: Mapping[str, st.PoolRecord]
) -> Iterator[Change]:
    record = there.get(declared.name)
    if record is None:
        replicas = declared.replicas or pool.replicas(txn)
        yield Change(
            f"create pool {declared.name} with {replicas} replicas",
            partial(_make_pool, txn, declared, replicas),
        )
        return
    if declared.HasField("replicas") and declared.replicas != record.replicas:
        raise _refuse(
            f"pool {declared.name} has {record.replicas} replicas, not {declared.replicas}; "
            f"correct the file, or run: copygate pool set {declared.name} "
            f"--replicas {declared.replicas}"
        )
    for field, title, named in (
        ("copysets", "copysets", declared.HasField("copysets")),
        ("scatter_width", "scatter-width", declared.HasField("scatter_width")),
    ):
        before, after = getattr(record, field), getattr(declared, field)
        if named and before != after:
            make = partial(_set_pool, txn, record.logical_pool_id, field, after)
            text = f"pool {declared.name}: change {title} from {before or 'default'} to {after}"
            yield Change(text, make)


def _make_pool(txn: Transaction, declared: cl.Topology.Pool, replicas: int) -> None:
    record = st.PoolRecord(
        logical_pool_id=next_ids(txn, "pool_id", first=pool.POOL_ID + 1)[0],
        replicas=replicas,
        name=declared.name,
    )
    if declared.copysets:
        record.copysets = declared.copysets
    if declared.scatter_width:
        record.scatter_width = declared.scatter_width
    pool.put(txn, record)


def _set_pool(txn: Transaction, pool_id: int, field: str, value: int) -> None:
    record = pool.get(txn, pool_id)
    setattr(record, field, value)
    pool.put(txn, record)


def _compare_chunkservers(
    txn: Transaction, wanted: cl.Topology, there: Mapping[str, st.PoolRecord]
) -> Iterator[Change]:
    """Those that are elsewhere than their servers are declared to be."""
    servers = {server.name: server for server in wanted.servers}
    names = {p.logical_pool_id: name for name, p in there.items()}
    everyone = _chunkservers(txn)
    zones = {record.id: changes.zone_of(record) for record in everyone}
    moved = {}
    for record in everyone:
        server = servers.get(changes.server_of(record))
        if server is None:
            continue
        zone, pool_name = _place_of(server, record.data_directory)
        before = zones[record.id], names[changes.pool_of(record)]
        after = zone or before[0], pool_name or before[1]
        if before != after:
            moved[record.id] = before, after
            zones[record.id] = after[0]
    if moved:
        _check_moved(txn, moved, zones)
    for chunkserver_id, (before, after) in moved.items():
        parts = [
            f"change {what} from {old} to {new}"
            for what, old, new in zip(("zone", "pool"), before, after, strict=True)
            if old != new
        ]
        yield Change(
            f"chunkserver {chunkserver_id}: {', '.join(parts)}",
            partial(_put_place, txn, chunkserver_id, *after),
        )


Place = tuple[str, str]
"""Zone and pool."""


def _check_moved(
    txn: Transaction, moved: Mapping[int, tuple[Place, Place]], zones: Mapping[int, str]
) -> None:
    """A chunkserver that has replicas keeps its pool, and gets no zone where another one of the
    same copyset is."""
    for record in copysets.scan(txn):
        members = copysets.chunkservers_of(record)
        for chunkserver_id in moved.keys() & set(members):
            before, after = moved[chunkserver_id]
            empty_it = f"empty it first: copygate retire {chunkserver_id} --wait"
            if before[1] != after[1]:
                raise ClusterRefusalError(
                    "FAILED_PRECONDITION",
                    f"chunkserver {chunkserver_id} has copysets of pool {before[1]} and cannot "
                    f"move to pool {after[1]}; {empty_it}",
                )
            other = next(
                (i for i in members if i != chunkserver_id and zones.get(i) == after[0]), None
            )
            if other is not None:
                raise ClusterRefusalError(
                    "FAILED_PRECONDITION",
                    f"chunkserver {chunkserver_id} cannot move to zone {after[0]}: it shares "
                    f"copyset {copysets.name(record)} with chunkserver {other} in that zone; "
                    f"{empty_it}",
                )


def _put_place(txn: Transaction, chunkserver_id: int, zone: str, pool_name: str) -> None:
    key = u32(chunkserver_id)
    record = get_record(txn, Space.CHUNKSERVERS, key, st.ChunkserverRecord)
    found = pool.find(txn, pool_name)
    assert record is not None  # noqa: S101 - it was compared in this transaction
    assert found is not None  # noqa: S101 - it was checked, or made before
    record.zone = zone
    record.pool = found.logical_pool_id
    put_record(txn, Space.CHUNKSERVERS, key, record)


def apply(txn: Transaction, wanted: cl.Topology) -> list[str]:
    """Makes some of the changes, and tells which; to be repeated until there are none."""
    found = list(compare(txn, wanted))[:STEP]
    for change in found:
        change.make()
    return [change.text for change in found]
