# SPDX-License-Identifier: BSD-3-Clause
"""Repeats the revocations that a chunkserver's copy shows.

A copy can only take rights away. Otherwise a chunkserver could make itself an administrator.
"""

from collections.abc import Mapping

from gateway.mds.security import unconfirmed
from gateway.mds.store import Space, Transaction, changes, parse, put_record
from gateway.proto import security_pb2 as sec
from gateway.security.scope import allows


def narrow(txn: Transaction, records: Mapping[bytes, bytes]) -> None:
    """Leaves each user and token with the rights that both the store and the copy give it."""
    newer = unconfirmed.changed(txn)
    for space in unconfirmed.SPACES:
        for key, value in list(txn.scan(space)):
            if (name := changes.name_of(space, key)) in newer or records.get(name) == value:
                continue
            if name not in records:
                txn.delete(space, key)
            elif space is Space.USERS:
                user = parse(sec.UserRecord, value)
                _narrow_user(user, parse(sec.UserRecord, records[name]))
                put_record(txn, space, key, user)
            else:
                token, later = parse(sec.TokenRecord, value), parse(sec.TokenRecord, records[name])
                token.uses_left = min(token.uses_left, later.uses_left)
                token.expires_s = min(token.expires_s, later.expires_s)
                put_record(txn, space, key, token)


def _narrow_user(user: sec.UserRecord, later: sec.UserRecord) -> None:
    user.disabled |= later.disabled
    if user.credential_id != later.credential_id:
        user.ClearField("credential_id")
        user.ClearField("joined_with")
    user.roles[:] = [role for role in user.roles if role in later.roles]
    user.hosts[:] = [host for host in user.hosts if host in later.hosts]
    scope = {
        path: write
        for path in sorted({entry.path for entry in (*user.scope, *later.scope)})
        for write in (False, True)
        if allows(user.scope, path, write=write) and allows(later.scope, path, write=write)
    }
    del user.scope[:]
    user.scope.extend(sec.ScopeEntry(path=path, write=write) for path, write in scope.items())
    # Tickets for the later scope become void if they allow more.
    is_narrower = scope != {entry.path: entry.write for entry in later.scope}
    user.scope_version = max(user.scope_version, later.scope_version) + is_narrower
