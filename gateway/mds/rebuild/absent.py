# SPDX-License-Identifier: BSD-3-Clause
"""What a recovery must wait for although the store does not know it.

Chunkservers and copysets may be newer than the backup. The other chunkservers remember their IDs
(MdsMark.counters), and a chunkserver with a newer identity shows itself by being refused.
"""

import contextlib
from collections.abc import Iterable
from dataclasses import dataclass, field

from gateway.mds.copysets import changes, copysets, pool
from gateway.mds.copysets.liveness import CopysetKey
from gateway.mds.security import users
from gateway.mds.store import Space, Transaction, get_u64, parse, u32, u64
from gateway.mds.store.seal import DamagedRecordError
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

UNLISTED = b"unlisted/"
"""In Space.CLUSTER, followed by a copyset's key: the last recovery went on without its chunks."""
CHUNKSERVERS = "chunkserver_id"
REFUSED_MAX = 1000
REFUSED_MS = 60_000
"""A refused chunkserver is awaited for so long after its last attempt."""


@dataclass(frozen=True, slots=True)
class Refusal:
    user: str
    ip: str
    when_ms: int


@dataclass(slots=True)
class Absent:
    """In memory: chunkservers repeat all of it with each attempt."""

    counters: dict[str, int] = field(default_factory=dict)
    """The highest that any chunkserver has heard."""
    refused: dict[str, Refusal] = field(default_factory=dict)
    """By disk: the chunkservers with replicas whose identity is not accepted."""

    def hear(self, request: cl.RegisterChunkserverRequest | cl.HeartbeatRequest) -> None:
        """Takes in the request of a chunkserver that has passed the access check."""
        self.refused.pop(request.uuid, None)
        for name, value in request.mds_mark.counters.items():
            self.counters[name] = max(value, self.counters.get(name, 0))

    def note_refusal(self, request: object, refusal: Refusal) -> None:
        """Takes in any request that was denied to a certificate with the role chunkserver."""
        if isinstance(request, cl.HeartbeatRequest):
            has_replicas = bool(request.copysets)
        elif isinstance(request, cl.RegisterChunkserverRequest):
            has_replicas = request.has_replicas
        else:
            return
        if has_replicas and (request.uuid in self.refused or len(self.refused) < REFUSED_MAX):
            self.refused[request.uuid] = refusal

    def is_awaited(self, now_ms: int) -> bool:
        return any(now_ms - one.when_ms < REFUSED_MS for one in list(self.refused.values()))

    def describe_refused(self, txn: Transaction) -> list[str]:
        """Each refused machine, and how to admit it."""
        machines = sorted({(one.user, one.ip) for one in list(self.refused.values())})
        return [
            f"the chunkserver of {name} at {ip} is refused: {_remedy(txn, name)}"
            for name, ip in machines
        ]

    def copysets(self) -> set[CopysetKey]:
        """All that have ever been created. Their IDs are consecutive and never given up."""
        found: set[CopysetKey] = set()
        for name, end in list(self.counters.items()):
            if name != CHUNKSERVERS:
                pool_id = int(name.partition("-")[2] or pool.POOL_ID)
                found.update((pool_id, i) for i in range(1, end))
        return found

    def zones(
        self, txn: Transaction, reported: Iterable[int], leaderless: Iterable[CopysetKey]
    ) -> dict[int, str | None]:
        """The zone of each chunkserver that may have replicas. None: the store does not know it."""
        found: dict[int, str | None] = dict.fromkeys(reported)
        for key in leaderless:
            with contextlib.suppress(DamagedRecordError):
                record = copysets.get(txn, *key)
                members = copysets.chunkservers_of(record) if record else None
                found |= dict.fromkeys(members or self._unknown_chunkservers(txn))
        for _, value in txn.scan(Space.CHUNKSERVERS, skip_damaged=True):
            server = parse(st.ChunkserverRecord, value)
            if server.id in found and server.uuid:
                found[server.id] = changes.zone_of(server)
        return found

    def _unknown_chunkservers(self, txn: Transaction) -> list[int]:
        """Those that have joined after the store's last one, and have not registered again."""
        first = max(1, get_u64(txn, Space.COUNTERS, CHUNKSERVERS.encode()))
        newer = range(first, self.counters.get(CHUNKSERVERS, 0))
        return [i for i in newer if txn.get(Space.CHUNKSERVERS, u32(i)) is None]

    def reserve_chunkservers(self, txn: Transaction) -> list[int]:
        """Keeps the IDs of the chunkservers that the store lacks, and returns the new ones."""
        name, unknown = CHUNKSERVERS.encode(), self._unknown_chunkservers(txn)
        if get_u64(txn, Space.COUNTERS, name) < (end := self.counters.get(CHUNKSERVERS, 0)):
            txn.put(Space.COUNTERS, name, u64(end))
        return unknown


def _remedy(txn: Transaction, name: str) -> str:
    user = users.lookup(txn, name)
    if user is None:
        return (
            "the metadata has no such user; pass a token from `copygate cluster token` to "
            f"`copygate join --replace --name {name}` on that machine"
        )
    if user.disabled:
        return f"the user is disabled; run `copygate user enable {name}`"
    return (
        f"the metadata has another identity for it; pass the token from `copygate user rotate "
        f"{name}` to `copygate join --replace` on that machine"
    )


def unlisted(txn: Transaction) -> frozenset[CopysetKey]:
    found = txn.scan(Space.CLUSTER, UNLISTED, skip_damaged=True)
    return frozenset(copysets.place(key.removeprefix(UNLISTED)) for key, _ in found)


def set_unlisted(txn: Transaction, keys: Iterable[CopysetKey]) -> None:
    for key in unlisted(txn):
        txn.delete(Space.CLUSTER, UNLISTED + copysets.key(*key))
    for key in keys:
        txn.put(Space.CLUSTER, UNLISTED + copysets.key(*key), b"\1")
