# SPDX-License-Identifier: BSD-3-Clause
"""The passwords of the web interface (decision 83).

A password is a record among the logins, so everything that ends a user's logins ends it too.
"""

import asyncio
import hashlib
import ipaddress
import secrets
import unicodedata
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import argon2

from gateway.mds.security import logins, users
from gateway.mds.security.authority import invalid
from gateway.mds.store import Space, Transaction, parse, put_record
from gateway.mds.store.refusal import DeniedError
from gateway.proto.web_pb2 import LoginRecord
from gateway.rpc.endpoint import host_of

UNSECURED_NAME = "admin"
"""The name to log in with while the cluster has no users."""
LENGTH_MIN = 12
LENGTH_MAX = 256
FRESH_S = 600
"""For this long, a login from a link may replace the password without knowing it."""
ADDRESS_FAILURES_MAX = 10
NAME_FAILURES_MAX = 20
FORGIVEN_MS = 60_000
"""In this time, one failure of each address and of each name is forgotten."""
KNOWN_ADDRESSES_MAX = 8
WAITING_MAX = 8
HASHER = argon2.PasswordHasher(time_cost=3, memory_cost=64 << 10, parallelism=1)


def name_of(txn: Transaction, login: LoginRecord) -> str:
    """The name that a login's user types. Empty if the user cannot have a password."""
    if login.credential_id:
        return login.user
    return "" if txn.count(Space.AUTHORITY) else UNSECURED_NAME


def find(txn: Transaction, name: str, now_s: int) -> LoginRecord | None:
    """The record with its hash. A damaged one counts as absent, so that it can be replaced."""
    for _, value in txn.scan(Space.LOGINS, _key(name), skip_damaged=True):
        record = parse(LoginRecord, value)
        if record.expires_s > now_s and _has_user(txn, record):
            return record
    return None


def expires_s(txn: Transaction, record: LoginRecord) -> int:
    """A password does not outlast its user's newest certificate."""
    user = users.lookup(txn, record.user)
    return record.expires_s if user is None else min(record.expires_s, user.expires_s)


def needs_current(login: LoginRecord | None, now_s: int) -> bool:
    """Whether a caller must know the password to change it. None: the identity itself."""
    if login is None:
        return False
    return login.kind != "browser" or login.from_password or now_s >= login.created_s + FRESH_S


def put(txn: Transaction, record: LoginRecord, hashed: str, address: str) -> None:
    """Stores a password for the user, name and owner in `record`, and completes `record`."""
    if not _has_user(txn, record):
        raise DeniedError(logins.ENDED)
    record.id = secrets.token_hex(8)
    record.expires_s = record.created_s + logins.LIFETIME_MAX_S["token"]
    _check_identity(txn, record, record.created_s)
    _store(txn, record, hashed, [_network_of(address)])


def log_in(
    txn: Transaction, verified: LoginRecord, digest: bytes, address: str, now_s: int
) -> LoginRecord:
    """Creates a browser's login, unless the password has ended since it was verified."""
    record = find(txn, verified.name, now_s)
    if record is None or record.id != verified.id:
        raise logins.PasswordError(logins.WRONG_PASSWORD, verified.user)
    _check_identity(txn, record, now_s)
    _store(txn, record, record.password.hash, [_network_of(address), *record.password.addresses])
    login = LoginRecord(
        kind="browser",
        user=record.user,
        credential_id=record.credential_id or None,
        owner=record.owner,
        created_s=now_s,
        expires_s=now_s + logins.BROWSER_S,
        from_password=True,
    )
    return logins.create(txn, digest, login)


class Verifier:
    """Runs Argon2 on one thread, and limits the wrong passwords of all web servers."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._thread = ThreadPoolExecutor(1, "passwords")
        self._waiting = 0
        self._forgiven_ms: dict[tuple[str, str], int] = {}
        """When an address or name has no failures left. Each failure costs a hash, so the speed
        of Argon2 bounds the size."""

    async def hash(self, password: str) -> str:
        """Refuses a password that is too short, too long or cannot be typed."""
        text = _normalise(password)
        if not LENGTH_MIN <= len(text) <= LENGTH_MAX:
            raise invalid(f"a password must have {LENGTH_MIN} to {LENGTH_MAX} characters")
        if any(unicodedata.category(character) == "Cc" for character in text):
            raise invalid("a password cannot contain tabs or other control characters")
        self._check_queue("")
        return await self._run(lambda: HASHER.hash(text))

    async def verify(
        self, record: LoginRecord | None, name: str, password: str, address: str
    ) -> LoginRecord:
        """Returns `record`, or raises PasswordError.

        A name without a record takes the same work and gets the same answers.
        """
        user, network = record.user if record else "", _network_of(address)
        by_address, by_name = ("address", network), ("name", _key(name).hex())
        self._check_queue(user)
        # An attempt counts as a failure until it succeeds, which also limits concurrent ones.
        if not self._count(by_address, ADDRESS_FAILURES_MAX):
            raise logins.PasswordError(logins.TOO_MANY_ATTEMPTS, user)
        is_open = self._count(by_name, NAME_FAILURES_MAX)
        # Strangers who use up a name's attempts do not lock out the user's own addresses.
        may_try = record is not None and (is_open or network in record.password.addresses)
        hashed = record.password.hash if record and may_try else None
        if not await self._run(lambda: _matches(hashed, _normalise(password))) or record is None:
            reason = logins.WRONG_PASSWORD if is_open else logins.TOO_MANY_ATTEMPTS
            raise logins.PasswordError(reason, user)
        for key in (by_address, by_name) if is_open else (by_address,):
            self._forgiven_ms[key] = self._forgiven_ms.get(key, 0) - FORGIVEN_MS
        return record

    def _count(self, key: tuple[str, str], limit: int) -> bool:
        """Adds a failure, unless that would exceed the limit."""
        now_ms = self._now_ms()
        self._forgiven_ms = {one: ms for one, ms in self._forgiven_ms.items() if ms > now_ms}
        forgiven_ms = self._forgiven_ms.get(key, now_ms) + FORGIVEN_MS
        if forgiven_ms > now_ms + limit * FORGIVEN_MS:
            return False
        self._forgiven_ms[key] = forgiven_ms
        return True

    def _check_queue(self, user: str) -> None:
        if self._waiting >= WAITING_MAX:
            raise logins.PasswordError(logins.TOO_MANY_ATTEMPTS, user)

    async def _run[T](self, work: Callable[[], T]) -> T:
        self._waiting += 1
        try:
            return await asyncio.get_running_loop().run_in_executor(self._thread, work)
        finally:
            self._waiting -= 1


def _matches(hashed: str | None, text: str) -> bool:
    if hashed is None:
        HASHER.hash(text)  # takes as long as a comparison
        return False
    try:
        return HASHER.verify(hashed, text)
    except argon2.exceptions.VerifyMismatchError:
        return False


def _normalise(password: str) -> str:
    """Spaces around a password do not count, as in every password file."""
    if len(password) > 4 * LENGTH_MAX:
        return ""
    return unicodedata.normalize("NFKC", password).replace("\ufeff", "").strip()


def _network_of(address: str) -> str:
    """Some proxies add the client's port, and an IPv6 host chooses among a whole /64."""
    for text in (address, host_of(address)):
        try:
            found = ipaddress.ip_address(text)
        except ValueError:
            continue
        if isinstance(found, ipaddress.IPv6Address):
            return str(found.ipv4_mapped or ipaddress.IPv6Network((int(found), 64), strict=False))
        return str(found)
    return address[:64]


def _key(name: str) -> bytes:
    """It is longer than the key of a login, so no secret can name this record."""
    return b"password" + hashlib.sha256(name.encode()).digest()


def _store(txn: Transaction, record: LoginRecord, hashed: str, addresses: list[str]) -> None:
    stored = LoginRecord()
    stored.CopyFrom(record)
    stored.password.hash = hashed
    stored.password.addresses[:] = [*filter(None, dict.fromkeys(addresses))][:KNOWN_ADDRESSES_MAX]
    put_record(txn, Space.LOGINS, _key(record.name), stored)


def _has_user(txn: Transaction, record: LoginRecord) -> bool:
    if not record.credential_id:
        return not txn.count(Space.AUTHORITY)
    user = users.lookup(txn, record.user)
    return user is not None and users.is_active(user) and user.credential_id == record.credential_id


def _check_identity(txn: Transaction, record: LoginRecord, now_s: int) -> None:
    if expires_s(txn, record) <= now_s:
        raise logins.PasswordError(
            f"the certificate of {record.user} has expired, and a password ends with it; get a new "
            f"identity with `copygate user rotate {record.user}`",
            record.user,
        )
