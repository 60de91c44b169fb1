# SPDX-License-Identifier: BSD-3-Clause
"""Who may set a password, when it ends, and the limits for wrong ones."""

import asyncio
import hashlib
import secrets
import threading

import argon2
import pytest
import pytest_asyncio
from support.gated import Gated, request_for
from support.waiting import LIMIT_S, eventually

from gateway import errors
from gateway.mds.security import logins, passwords, users
from gateway.mds.store import Space
from gateway.proto import web_pb2 as web

RIGHT, OTHER = "correct horse battery", "another long phrase"
WRONG, LIMITED = logins.WRONG_PASSWORD, logins.TOO_MANY_ATTEMPTS
REAL_HASHER = passwords.HASHER


class CheapHasher(argon2.PasswordHasher):
    """Counts its work, and waits while `proceed` is clear."""

    def __init__(self):
        super().__init__(time_cost=1, memory_cost=8, parallelism=1)
        self.calls, self.proceed = 0, threading.Event()
        self.proceed.set()

    def _enter(self):
        self.calls += 1
        assert self.proceed.wait(LIMIT_S)

    def hash(self, password):
        self._enter()
        return super().hash(password)

    def verify(self, hashed, password):
        self._enter()
        return super().verify(hashed, password)


@pytest.fixture
def hasher(monkeypatch):
    cheap = CheapHasher()
    monkeypatch.setattr(passwords, "HASHER", cheap)
    yield cheap
    cheap.proceed.set()


@pytest_asyncio.fixture
async def gated(mds, hasher, tmp_path, tmp_path_factory):
    async with Gated(mds, tmp_path, tmp_path_factory.mktemp("s") / "g") as made:
        yield made


async def call(gated, method, login=None, **fields):
    client = gated.local.acting_as(login, "alice") if login else gated.local
    return await client.call(request_for(method, **fields))


async def attempt(gated, password=RIGHT, name="admin", address="192.0.2.1"):
    """The secret of the new login, or why there is none."""
    secret, digest = new_secret()
    try:
        fields = {"user": name, "password": password, "client_address": address}
        await call(gated, "LogIn", digest=digest, **fields)
    except errors.AccessError as error:
        return error.message
    return secret


def new_secret():
    secret = "cgw_" + secrets.token_hex()
    return secret, hashlib.sha256(secret.encode()).digest()


async def works(gated, *arguments, **options):
    return (await attempt(gated, *arguments, **options)).startswith("cgw_")


async def login_of(gated, kind):
    if kind == "browser":
        link, (secret, digest) = await login_of(gated, "link"), new_secret()
        await call(gated, "RedeemLink", secret=link, digest=digest)
        return secret
    secret, digest = new_secret()
    parent = await login_of(gated, "browser") if kind == "job" else None
    await call(gated, "CreateLogin", parent, digest=digest, kind=kind, lifetime_s=3600)
    return secret


async def user_with_password(gated, valid_s=86400):
    await gated.initialise()
    identity = await gated.user("ann", "monitor")

    def certify(txn):
        user = users.get(txn, "ann")
        user.expires_s = gated.mds.clock.now_us() // 10**6 + valid_s
        users.put(txn, user)

    await gated.server.store.run(certify)
    await call(gated, "SetPassword", password=RIGHT, credential_id=identity.credential_id)
    return certify


async def test_only_a_new_login_from_a_link_sets_the_first_password(gated):
    old = await login_of(gated, "browser")
    gated.mds.clock.move(passwords.FRESH_S)
    for login in (old, *[await login_of(gated, kind) for kind in ("token", "job", "link")]):
        with pytest.raises(errors.AccessError):
            await call(gated, "SetPassword", login, password=RIGHT, current=RIGHT)
    assert await attempt(gated) == WRONG
    await call(gated, "SetPassword", await login_of(gated, "browser"), password=RIGHT)
    assert await works(gated)


async def test_change_needs_the_password_and_ends_other_browsers(gated):
    await call(gated, "SetPassword", password=RIGHT)
    own, token = await attempt(gated), await login_of(gated, "token")
    others = await attempt(gated), await login_of(gated, "browser")
    for login in (own, token):
        for current in ("", OTHER):
            with pytest.raises(errors.AccessError):
                await call(gated, "SetPassword", login, password=OTHER, current=current)
            with pytest.raises(errors.AccessError):
                await call(gated, "RemovePassword", login, current=current)
    await call(gated, "SetPassword", own, password=OTHER, current=RIGHT)
    for login in others:
        with pytest.raises(errors.AccessError):
            await call(gated, "GetLogin", login)
    assert [await works(gated, one, address="192.0.2.2") for one in (RIGHT, OTHER)] == [False, True]
    await call(gated, "GetLogin", token)
    await call(gated, "RemovePassword", own, current=OTHER)
    assert await attempt(gated, OTHER, address="192.0.2.2") == WRONG


async def test_spellings_of_one_text_are_one_password(gated):
    await call(gated, "SetPassword", password=" cafe\u0301 \uff21 long  one ")  # noqa: S106
    assert await works(gated, "caf\u00e9 A long  one", name=" admin ")
    assert not await works(gated, "caf\u00e9 A long one")
    for unfit in ("x" * 11 + " ", "x" * 257, "x" * 5000, "twelve\tletters"):
        with pytest.raises(errors.InvalidArgumentError):
            await call(gated, "SetPassword", password=unfit)
    await call(gated, "SetPassword", password="\U0001f511" * 256)
    assert not await works(gated, "\U0001f511" * 255)


async def test_first_authority_ends_the_shared_password(gated):
    await call(gated, "SetPassword", password=RIGHT)
    await gated.initialise()
    assert await attempt(gated) == WRONG
    with pytest.raises(errors.AccessError, match="identity"):
        await call(gated, "SetPassword", password=RIGHT)


async def test_password_works_only_while_the_certificate_is_valid(gated):
    renew = await user_with_password(gated, valid_s=100)
    gated.mds.clock.move(60)
    await gated.server.store.run(renew)
    gated.mds.clock.move(60)
    assert await works(gated, name="ann")
    gated.mds.clock.move(60)
    assert "expired" in await attempt(gated, name="ann")
    assert await attempt(gated, OTHER, name="ann") == WRONG


async def test_password_that_ends_during_the_hashing_gives_no_login(gated, hasher):
    await user_with_password(gated)
    hasher.proceed.clear()
    waiting = asyncio.ensure_future(attempt(gated, name="ann"))
    await eventually(lambda: hasher.calls == 2, "the comparison")
    await gated.change("ann", disabled=True)
    await gated.change("ann", disabled=False)
    hasher.proceed.set()
    assert await waiting == WRONG


async def test_login_that_ends_during_the_hashing_sets_no_password(gated, hasher):
    login = await login_of(gated, "browser")
    hasher.proceed.clear()
    waiting = asyncio.ensure_future(call(gated, "SetPassword", login, password=RIGHT))
    await eventually(lambda: hasher.calls, "the hashing")
    await call(gated, "RevokeLogin", id=(await call(gated, "GetLogin", login)).login.id)
    hasher.proceed.set()
    with pytest.raises(errors.AccessError):
        await waiting


@pytest.mark.parametrize("form", ["2001:db8::{}", "192.0.2.7:{}", "[::ffff:192.0.2.7]:{}"])
async def test_address_is_limited_until_time_passes(gated, form):
    await call(gated, "SetPassword", password=RIGHT)
    for number in range(1, passwords.ADDRESS_FAILURES_MAX + 1):
        assert await works(gated, address=form.format(number))
        assert await attempt(gated, name=f"u{number}", address=form.format(number)) == WRONG
    assert await attempt(gated, address=form.format(99)) == LIMITED
    assert await works(gated)
    gated.mds.clock.move(passwords.FORGIVEN_MS / 1000)
    assert await works(gated, address=form.format(99))


async def test_limit_of_a_name_spares_its_addresses_and_hides_whether_it_exists(gated, hasher):
    await call(gated, "SetPassword", password=RIGHT)
    assert await works(gated)
    seen = []
    for name in ("admin", "absent"):
        hasher.calls = 0
        addresses = [f"198.51.100.{n}" for n in range(passwords.NAME_FAILURES_MAX)]
        answers = [await attempt(gated, OTHER, name, one) for one in (*addresses, "192.0.2.1")]
        seen.append((answers, await attempt(gated, RIGHT, name, "192.0.2.9"), hasher.calls))
    assert seen[0] == seen[1]
    assert seen[0][:2] == ([WRONG] * passwords.NAME_FAILURES_MAX + [LIMITED], LIMITED)
    assert await works(gated)
    gated.mds.clock.move(passwords.FORGIVEN_MS / 1000)
    assert await works(gated, address="192.0.2.9")


async def test_hashing_is_bounded_and_blocks_no_other_call(gated, hasher):
    hasher.proceed.clear()
    count = passwords.WAITING_MAX + 1
    calls = [asyncio.ensure_future(attempt(gated, address=f"192.0.2.{n}")) for n in range(count)]
    assert await next(asyncio.as_completed(calls)) == LIMITED
    await login_of(gated, "token")
    assert hasher.calls <= 1
    hasher.proceed.set()
    assert (await asyncio.gather(*calls)).count(WRONG) == passwords.WAITING_MAX


async def test_hash_is_stored_and_never_returned(gated, monkeypatch):
    monkeypatch.setattr(passwords, "HASHER", REAL_HASHER)
    responses = [await call(gated, "SetPassword", password=RIGHT)]
    [(_, stored)] = await gated.server.store.run(lambda txn: list(txn.scan(Space.LOGINS)))
    assert b"$argon2id$v=19$m=65536,t=3,p=1$" in stored
    assert RIGHT.encode() not in stored
    login = await attempt(gated)
    responses += [await call(gated, "GetLogin", login), await call(gated, "ListLogins")]
    password_id = web.LoginRecord.FromString(stored).id
    responses.append(await call(gated, "RevokeLogin", id=password_id))
    assert not any(b"argon2" in one.SerializeToString() for one in responses)
    assert not (await call(gated, "ListLogins")).logins
