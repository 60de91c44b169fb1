# SPDX-License-Identifier: BSD-3-Clause
"""The users and tokens that a metadata backup makes valid, also if they were revoked since."""

import contextlib
import sqlite3
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from gateway.api.join import Token
from gateway.api.users import UserInfo
from gateway.mds.store import Space, backup, seal
from gateway.proto import security_pb2 as sec


@dataclass(frozen=True, slots=True)
class Access:
    """The active users and the usable tokens."""

    users: tuple[UserInfo, ...] = ()
    tokens: tuple[Token, ...] = ()

    def beyond(self, other: Access) -> Access:
        """The users and tokens that `other` lacks, or has with other rights or fewer uses."""
        known = {(u.credential_id, u.roles, u.scope) for u in other.users}
        uses = {token.id: token.uses_left for token in other.tokens}
        return Access(
            tuple(u for u in self.users if (u.credential_id, u.roles, u.scope) not in known),
            tuple(token for token in self.tokens if token.uses_left > uses.get(token.id, 0)),
        )


def in_backup(file: Path) -> Access:
    """Reads a backup that has been verified. Raises StorageError."""
    with backup.opened(file) as db:
        return _read(db)


def in_directory(folder: Path) -> Access | None:
    """Reads the metadata of a data directory without changing it. None if that is impossible."""
    for file in (folder / backup.STORE, folder / backup.COPY):
        with (
            contextlib.suppress(sqlite3.Error),
            contextlib.closing(
                sqlite3.connect(f"{file.absolute().as_uri()}?mode=ro", uri=True)
            ) as db,
        ):
            return _read(db)
    return None


def _read(db: sqlite3.Connection) -> Access:
    users = (UserInfo.of(sec.UserRecord.FromString(value)) for value in _values(db, Space.USERS))
    tokens = map(sec.TokenRecord.FromString, _values(db, Space.TOKENS))
    return Access(
        tuple(user for user in users if user.state == "active"),
        tuple(Token.of(t) for t in tokens if t.uses_left and t.expires_s > time.time()),
    )


def _values(db: sqlite3.Connection, space: Space) -> Iterator[bytes]:
    rows = db.execute("SELECT key, value FROM kv WHERE space = ? ORDER BY key", (int(space),))
    return filter(None, (seal.unseal(space, key, value) for key, value in rows))
