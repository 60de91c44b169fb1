# SPDX-License-Identifier: BSD-3-Clause
"""Pools: chunkservers that share copysets with each other alone. A volume is bound to one."""

import logging
from collections.abc import Iterator

from gateway.errors import ConfigError
from gateway.mds.store import Space, Transaction, get_record, get_u64, parse, put_record, u32, u64
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto import store_pb2 as st
from gateway.redundancy import REPLICAS_MAX as REPLICAS_MAX  # noqa: PLC0414 - used through this module
from gateway.redundancy import two_replicas_warning

log = logging.getLogger(__name__)

POOL_ID = 1
DEFAULT = "default"
"""The name of the pool that there always is."""
_INITIAL = b"initial_replicas"
"""In Space.CLUSTER: the default pool's number of replicas before it was first changed."""
_FORMER = b"former_replicas"
"""In Space.CLUSTER: bit N is set if the default pool has had N replicas."""


def scan(txn: Transaction) -> Iterator[st.PoolRecord]:
    """All pools."""
    for _, value in txn.scan(Space.POOLS):
        yield parse(st.PoolRecord, value)


def name_of(record: st.PoolRecord) -> str:
    """Volumes know their pool by it; of stores before there were several it has none."""
    return record.name or DEFAULT


def find(txn: Transaction, name: str) -> st.PoolRecord | None:
    """The pool with this name; the default one if it is empty."""
    return next((p for p in scan(txn) if name_of(p) == (name or DEFAULT)), None)


def not_found(txn: Transaction, name: str) -> ClusterRefusalError:
    """The refusal of an unknown pool name."""
    names = ", ".join(map(name_of, scan(txn)))
    return ClusterRefusalError(
        "NOT_FOUND", f"there is no pool {name[:64]!r}; available pools: {names}"
    )


def get(txn: Transaction, pool_id: int) -> st.PoolRecord:
    """One that there is."""
    record = get_record(txn, Space.POOLS, u32(pool_id), st.PoolRecord)
    assert record is not None  # noqa: S101 - settle() comes first, and pools stay
    return record


def replicas(txn: Transaction, pool_id: int = POOL_ID) -> int:
    """Of how many chunkservers a copyset of the pool is."""
    return get(txn, pool_id).replicas


def min_replicas(record: st.PoolRecord) -> int:
    """How many replicas must store a write."""
    return 1 if record.continues_alone else record.replicas // 2 + 1


def gives_grants(record: st.PoolRecord) -> bool:
    """Whether one of two voters may continue alone. So it may on the way down to one replica."""
    return record.has_grants and min_replicas(record) == 1


def may_force(record: st.PoolRecord, voters: int) -> bool:
    """Whether the MDS may force a copyset by itself. With grants, a lost voter may have continued
    alone, or with a third voter that the record lacks."""
    return not record.has_grants or (voters > 2 and not record.continues_alone)


def put(txn: Transaction, record: st.PoolRecord) -> None:
    """Stores a pool."""
    put_record(txn, Space.POOLS, u32(record.logical_pool_id), record)


def set_replicas(txn: Transaction, record: st.PoolRecord, number: int) -> None:
    """Stores another number of replicas. The scheduler then adds or removes them."""
    if record.logical_pool_id == POOL_ID:
        txn.put(Space.CLUSTER, _INITIAL, u64(initial_replicas(txn)))
        _remember(txn, record.replicas)
    record.replicas = number
    put(txn, record)


def initial_replicas(txn: Transaction) -> int:
    """The number of replicas with which the cluster was created."""
    return get_u64(txn, Space.CLUSTER, _INITIAL) or replicas(txn)


def _remember(txn: Transaction, number: int) -> None:
    txn.put(Space.CLUSTER, _FORMER, u64(get_u64(txn, Space.CLUSTER, _FORMER) | 1 << number))


def check_option(txn: Transaction, wanted: int | None) -> None:
    """Raises ConfigError if --replicas is a number that the default pool has never had.

    A former number is accepted, so that a server with its original settings can restart.
    """
    record = get_record(txn, Space.POOLS, u32(POOL_ID), st.PoolRecord)
    if record is None or wanted is None or wanted == record.replicas:
        return
    if not get_u64(txn, Space.CLUSTER, _FORMER) >> wanted & 1:
        initial = initial_replicas(txn)
        now = "" if initial == record.replicas else f" and now has {record.replicas}"
        raise ConfigError(
            f"this cluster was created with {initial} replica{'' if initial == 1 else 's'}{now}, "
            "which --replicas does not change",
            context={"wanted": wanted},
            hint=f"start without --replicas, then run: copygate pool set {DEFAULT} "
            f"--replicas {wanted}",
        )


def settle(txn: Transaction, wanted: int | None) -> int:
    """Creates the default pool of a new cluster, with 1 replica if no number is wanted. Returns the
    pool's number of replicas. Raises ConfigError as check_option() does."""
    check_option(txn, wanted)
    record = get_record(txn, Space.POOLS, u32(POOL_ID), st.PoolRecord)
    if record is None:
        record = st.PoolRecord(logical_pool_id=POOL_ID, replicas=wanted or 1)
        put(txn, record)
        if wanted is not None:  # `copygate mds recover` may find another number on the disks
            _remember(txn, wanted)
    elif wanted not in (None, record.replicas):
        log.warning(
            "ignoring --replicas %d: the number of replicas of pool %s was changed to %d",
            wanted,
            DEFAULT,
            record.replicas,
        )
    if warning := two_replicas_warning(DEFAULT, record.replicas, min_replicas(record)):
        log.warning("%s", warning)
    return record.replicas
