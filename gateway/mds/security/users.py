# SPDX-License-Identifier: BSD-3-Clause
"""The users of a cluster: their records, and an index in memory for checking each request."""

import hashlib
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from gateway.mds.store import Space, Store, Transaction, get_record, parse, put_record
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto import access_pb2
from gateway.proto import security_pb2 as sec


class Grant(NamedTuple):
    """Access to a volume, or to a directory with everything in it."""

    path: str
    write: bool


@dataclass(frozen=True, slots=True)
class User:
    """An enabled user with a credential."""

    name: str
    credential_id: int
    roles: frozenset[str]
    scope: tuple[Grant, ...]
    scope_version: int


class Users:
    """Follows the store. A change is visible here before the request that made it is answered.

    A damaged record counts as absent, so damage never grants access.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._authority: sec.AuthorityRecord | None = None
        self._by_name: dict[bytes, User] = {}
        self._by_credential: dict[int, User] = {}
        self._access_list: access_pb2.AccessList | None = None
        self._watchers: list[Callable[[], None]] = []

    async def load(self) -> None:
        """Call this once, before any request is served."""

        def read(txn: Transaction) -> list[dict[bytes, bytes]]:
            spaces = Space.AUTHORITY, Space.USERS
            return [dict(txn.scan(space, skip_damaged=True)) for space in spaces]

        authority, users = await self._store.run(read)
        self._authority_changed(authority)
        self._users_changed(users)
        self._store.listen(Space.AUTHORITY, self._authority_changed)
        self._store.listen(Space.USERS, self._users_changed)

    def watch(self, callback: Callable[[], None]) -> None:
        """Calls `callback` on the event loop after each change of a user or of the policy."""
        self._watchers.append(callback)

    @property
    def initialised(self) -> bool:
        """Whether the cluster has an authority."""
        return self._authority is not None

    @property
    def authority(self) -> bytes:
        """The authority's certificate. Empty without an authority."""
        return self._authority.certificate if self._authority is not None else b""

    @property
    def ticket_key(self) -> bytes:
        """Empty without an authority."""
        return self._authority.ticket_key if self._authority is not None else b""

    @property
    def allow_plain(self) -> tuple[str, ...]:
        """The lines of allow-plain. Empty without an authority."""
        return tuple(self._authority.allow_plain) if self._authority is not None else ()

    def find(self, credential_id: int) -> User | None:
        """The user that has this credential, unless the user is disabled."""
        return self._by_credential.get(credential_id)

    def access_list(self) -> access_pb2.AccessList | None:
        """What chunkservers enforce; None without an authority.

        The revision is a digest, because a counter would repeat after a restore of the metadata.
        """
        if self._access_list is None and self._authority is not None:
            listed = access_pb2.AccessList(
                revision=0, ticket_key=self.ticket_key, allow_plain=self.allow_plain
            )
            for number, user in sorted(self._by_credential.items()):
                listed.credentials.add(id=number, scope_version=user.scope_version)
            digest = hashlib.sha256(listed.SerializeToString()).digest()
            listed.revision = int.from_bytes(digest[:8], "big") >> 1 | 1
            self._access_list = listed
        return self._access_list

    def _authority_changed(self, changes: Mapping[bytes, bytes | None]) -> None:
        for value in changes.values():
            self._authority = parse(sec.AuthorityRecord, value) if value is not None else None
        self._changed()

    def _users_changed(self, changes: Mapping[bytes, bytes | None]) -> None:
        for key, value in changes.items():
            if former := self._by_name.pop(key, None):
                self._by_credential.pop(former.credential_id, None)
            record = parse(sec.UserRecord, value) if value is not None else None
            if record is not None and is_active(record):
                self._by_name[key] = self._by_credential[record.credential_id] = User(
                    name=record.name,
                    credential_id=record.credential_id,
                    roles=frozenset(record.roles),
                    scope=tuple(Grant(entry.path, entry.write) for entry in record.scope),
                    scope_version=record.scope_version,
                )
        self._changed()

    def _changed(self) -> None:
        self._access_list = None
        for watcher in self._watchers:
            watcher()


def is_active(record: sec.UserRecord) -> bool:
    """Whether the user has a credential that works."""
    return bool(record.credential_id) and not record.disabled


def lookup(txn: Transaction, name: str) -> sec.UserRecord | None:
    return get_record(txn, Space.USERS, name.encode(), sec.UserRecord)


def get(txn: Transaction, name: str) -> sec.UserRecord:
    """Refuses (NOT_FOUND) an unknown name."""
    record = lookup(txn, name)
    if record is None:
        raise ClusterRefusalError("NOT_FOUND", f"there is no user {name[:64]!r}")
    return record


def put(txn: Transaction, record: sec.UserRecord) -> None:
    put_record(txn, Space.USERS, record.name.encode(), record)


def scan(txn: Transaction) -> Iterator[sec.UserRecord]:
    """All users, by name."""
    for _, value in txn.scan(Space.USERS, skip_damaged=True):
        yield parse(sec.UserRecord, value)
