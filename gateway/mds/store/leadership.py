# SPDX-License-Identifier: BSD-3-Clause
"""Which metadata server writes to etcd: the one that has made the leader key, which has a lease.

Whatever it writes holds only while that key is the one that it has made. So a server that was
paused, or cut off, and that another has followed, changes nothing any more.
"""

import asyncio
import secrets
import time
from collections.abc import Iterable
from typing import cast

from gateway.errors import AccessError, CopygateError, NoSpaceError, StorageError, UnavailableError
from gateway.mds.store import Space, u64
from gateway.mds.store.journal import JournalError
from gateway.mds.store.refusal import NotLeaderError
from gateway.proto import etcd_pb2 as et
from gateway.rpc.etcd import EtcdClient

TRUSTED = 0.75
"""The share of the lease, counted from when its renewal was asked for, in which we lead."""
TRY_MIN_S = 0.1
RENEWALS = 6
"""Tries to renew a lease in its length."""
RETRY_S = 0.05
INCOMPLETE = b"incomplete"
MOVED = b"moved"
"""Values of the schema key while no server may use the records."""


class Keys:
    """Where things are in etcd: below one prefix."""

    def __init__(self, prefix: str) -> None:
        self.prefix = prefix
        self.all = f"{prefix}/".encode()
        self.leader = self.all + b"leader"
        """Its value is where that server is."""
        self.batch = self.all + b"batch"
        """Its value is the last commit's, another one for each."""
        self.parts = self.all + b"parts"
        """How many parts a large transaction has that is to be carried out; and below it these."""
        self.trial = self.all + b"trial"
        """Is written to see whether there is space."""
        self.schema = self.all + b"schema"
        """In which form the records are."""
        self.records = self.all + b"record/"

    def record(self, space: Space, key: bytes) -> bytes:
        return self.records + bytes((space,)) + key

    def place(self, key: bytes) -> tuple[Space, bytes] | None:
        """The space and key of a record; None for other things. A newer version may have spaces
        that this one does not know."""
        if not key.startswith(self.records):
            return None
        at = len(self.records)
        return cast(Space, key[at]), key[at + 1 :]


def now_s() -> float:
    """Goes on while the machine is suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def put(key: bytes, value: bytes, lease: int = 0) -> et.Operation:
    return et.Operation(put=et.PutRequest(key=key, value=value, lease=lease))


def delete(key: bytes, end: bytes = b"") -> et.Operation:
    return et.Operation(delete=et.DeleteRangeRequest(key=key, range_end=end))


def read(key: bytes) -> et.Operation:
    return et.Operation(range=et.RangeRequest(key=key))


def _found(response: et.TxnResponse, index: int) -> et.KeyValue:
    """What read() has found as the index-th operation; an empty one for nothing."""
    kvs = response.responses[index].range.kvs
    return kvs[0] if kvs else et.KeyValue()


class Leadership:
    """The right to write. Commits are made one after the other."""

    def __init__(self, client: EtcdClient, keys: Keys, lease: int, ttl_s: int) -> None:
        self.client = client
        self.keys = keys
        self.revision = 0
        """At which it began."""
        self.lacks_space = False
        """etcd has refused something because it is full."""
        self.full: NoSpaceError | None = None
        """So it did after its history was forgotten."""
        self._lease = lease
        self.ttl_s = ttl_s
        self._until_s = 0.0
        self._token = secrets.token_bytes(8)
        self._commits = 0

    @classmethod
    async def take(
        cls, client: EtcdClient, keys: Keys, address: str, ttl_s: int
    ) -> Leadership | None:
        """Leads from now on, if nobody does. Raises UnavailableError, StorageError, NoSpaceError;
        NotLeaderError if etcd took too long."""
        asked_s = now_s()
        granted = await client.grant(ttl_s)
        self = cls(client, keys, granted.id, granted.ttl)
        self._until_s = asked_s + TRUSTED * granted.ttl
        request = et.TxnRequest(
            compare=[et.Compare(target=et.Compare.CREATE, key=keys.leader, create_revision=0)],
            success=[put(keys.leader, address.encode(), granted.id), put(keys.batch, self._last)],
            failure=[read(keys.leader)],
        )
        try:
            response, _ = await self._decide(request)
        except JournalError as error:
            raise error.failure from error
        if response.succeeded:
            self.revision = response.header.revision
        else:
            leader = _found(response, 0)
            if leader.lease != granted.id:  # else an answer was lost
                await client.revoke(granted.id)
                return None
            self.revision = leader.create_revision
        return self

    @property
    def _last(self) -> bytes:
        """The value of the last commit."""
        return self._token + u64(self._commits)

    @property
    def left_s(self) -> float:
        """For how long it is certain that nobody else leads."""
        return self._until_s - now_s()

    def check(self, *, in_doubt: bool = False) -> None:
        """Raises JournalError unless nobody else can lead yet. ``in_doubt``: see NotLeaderError."""
        if self.left_s <= 0:
            raise JournalError(NotLeaderError(in_doubt=in_doubt), final=True)

    async def renew(self) -> bool:
        """Tries to, once. Raises NotLeaderError when the lease has ended."""
        asked_s = now_s()
        try:
            ttl_s = await self.client.try_renew(self._lease, self.ttl_s / 4)
        except UnavailableError, StorageError, AccessError:
            return False
        if ttl_s <= 0:
            self._until_s = 0
            raise NotLeaderError
        self._until_s = asked_s + TRUSTED * ttl_s
        return True

    async def look_for_space(self) -> None:
        """Whether etcd takes something again, after space was made. Raises UnavailableError."""
        try:
            await self.client.try_txn(et.TxnRequest(success=[put(self.keys.trial, b"")]))
        except NoSpaceError as error:
            self.full = error
        else:
            self.full, self.lacks_space = None, False

    async def resign(self) -> None:
        """Lets another server lead at once, if etcd can be reached."""
        self._until_s = 0
        await self.client.revoke(self._lease)

    @property
    def _holds(self) -> et.Compare:
        """That nobody has led since."""
        return et.Compare(
            target=et.Compare.CREATE, key=self.keys.leader, create_revision=self.revision
        )

    async def fill(self, operations: Iterable[et.Operation]) -> None:
        """Makes changes that others do not depend on: several at a time, in any order, and again as
        long as this server leads. Raises JournalError."""
        request = et.TxnRequest(compare=[self._holds], success=operations)
        response, tried = await self._decide(request)
        if not response.succeeded:
            self._until_s = 0
            self.check(in_doubt=tried)

    async def commit(self, operations: Iterable[et.Operation]) -> int:
        """Makes all changes or none; returns the revision that has them. Raises JournalError.

        A transaction is made only after the one before it, so that it does no harm to ask for it
        again when an answer was lost: it is made once, and what has been made says so.
        """
        keys, before = self.keys, self._last
        self._commits += 1
        request = et.TxnRequest(
            compare=[
                self._holds,
                et.Compare(target=et.Compare.VALUE, key=keys.batch, value=before),
            ],
            success=[*operations, put(keys.batch, self._last)],
            failure=[read(keys.batch)],
        )
        try:
            response, tried = await self._decide(request)
        except JournalError as error:
            self._commits -= not error.final
            raise
        if response.succeeded:
            self.full = None  # a full etcd refuses every commit
            return response.header.revision
        last = _found(response, 0)
        if last.value != self._last:
            self._until_s = 0
        self.check(in_doubt=tried)
        return last.mod_revision

    async def _decide(self, request: et.TxnRequest) -> tuple[et.TxnResponse, bool]:
        """Asks until there is an answer, or until another server may lead. Returns it, and whether
        there was none to an earlier try, which may have made it. Raises JournalError."""
        tried = False
        while True:
            self.check(in_doubt=tried)
            try:
                try_s = max(self.left_s / 2, TRY_MIN_S)
                return await self.client.try_txn(request, try_s), tried
            except UnavailableError:
                tried = True  # so it may have been made, or still be made
            except CopygateError as error:
                self.lacks_space |= isinstance(error, NoSpaceError)
                failure = StorageError(error.message, context=error.context, hint=error.hint)
                raise JournalError(failure, final=tried) from error


async def renew_always(leadership: Leadership) -> None:
    """Raises NotLeaderError when it cannot any more."""
    while leadership.left_s > 0:
        if await leadership.renew():
            await asyncio.sleep(leadership.ttl_s / RENEWALS)
        else:
            await asyncio.sleep(RETRY_S)
    raise NotLeaderError
