# SPDX-License-Identifier: BSD-3-Clause
"""The object that states a target's format, ID and key. The backups can be used without it."""

import hashlib
import json
import logging
import re
import secrets
from typing import Any

from gateway.backup import encryption
from gateway.backup.fs_format import FsRepository
from gateway.backup.names import ours
from gateway.backup.seal import Seal
from gateway.backup.target import Target
from gateway.errors import AccessError, NotFoundError, StorageError

log = logging.getLogger(__name__)

ABOUT = "copygate-backups.json"
FORMAT = 1
_KEY_HINT = "use the same --key-file setting as for the first backup to this target"


def open_target(
    target: Target, seal: Seal, *, create: bool, no_encryption: bool = False
) -> tuple[str, bool]:
    """Checks the format and the key. Returns the target's ID, and whether the target is new.

    With `create`, ABOUT is written if it is missing or damaged. A new target in S3 needs a key
    or `no_encryption`.
    """
    is_undecided = encryption.is_undecided(
        target.url, has_key=bool(seal.key), no_encryption=no_encryption
    )
    try:
        return _checked(target, seal, _read(target)), False
    except NotFoundError:
        state = "missing"
    except ValueError, KeyError, TypeError:
        state = "damaged"
    known = _id_from_backups(target, seal, state)
    if create and known is None and is_undecided:
        raise encryption.undecided_error(target.url)
    if create and state == "damaged":
        _write(target, seal, known or _id_of_place(target))
    elif create:
        # Of several concurrent creators one wins. If the store cannot tell, all write the same.
        if not target.put_first(ABOUT, _encoded(seal, known or secrets.token_hex(4))):
            _write(target, seal, known or _id_of_place(target))
    elif known is None:
        raise NotFoundError("there are no backups at the target", context={"target": target.url})
    else:
        log.warning("%s is %s at %s; the next backup writes it again", ABOUT, state, target.url)
        return known, False
    return _checked(target, seal, _read(target)), known is None


def stored(target: Target) -> dict[str, Any]:
    """The object's content, which needs no key. Empty if it is missing or damaged."""
    try:
        return _read(target)
    except NotFoundError, ValueError, TypeError:
        return {}


def _read(target: Target) -> dict[str, Any]:
    return dict(json.loads(target.get(ABOUT, first=True)))


def _write(target: Target, seal: Seal, target_id: str) -> None:
    target.put(ABOUT, _encoded(seal, target_id))


def _encoded(seal: Seal, target_id: str) -> bytes:
    return json.dumps({"format": FORMAT, "id": target_id, "key": seal.check}).encode()


def _id_of_place(target: Target) -> str:
    return hashlib.sha256(target.place.encode()).hexdigest()[:8]


def _checked(target: Target, seal: Seal, about: dict[str, Any]) -> str:
    if about["format"] != FORMAT:
        raise StorageError(
            f"the backups have format {about['format']}, but this version reads {FORMAT}",
            context={"target": target.url},
            hint="upgrade Copygate",
        )
    if about["key"] != seal.check:
        wrong = "they were encrypted with another key" if about["key"] else "they are not encrypted"
        if about["key"] and not seal.check:
            wrong = "they are encrypted"
        raise AccessError(
            f"the key does not match the backups: {wrong}",
            context={"target": target.url},
            hint=_KEY_HINT,
        )
    return str(about["id"])


def _id_from_backups(target: Target, seal: Seal, state: str) -> str | None:
    """Recovers the ID from the names of snapshots. None: there are no backups.

    Raises AccessError unless the key opens a backup's record, or else is that of the latest
    backup of a file system.
    """
    records = [found.name for found in ours(target, "backups")]
    files = [] if records else [*FsRepository(target, seal).manifests(None, skip=True).values()]
    opened = bool(files) and files[-1]["key"] == seal.check
    for name in reversed(records):
        try:
            record = seal.open(name, target.get(name))
        except NotFoundError, StorageError:
            continue
        opened = True
        if match := re.search(rb"@backup-([0-9a-f]{8})-", record):
            return match[1].decode()
    if (records or files) and not opened:
        raise AccessError(
            f"the key does not match the backups, and {ABOUT} is {state}",
            context={"target": target.url},
            hint=_KEY_HINT,
        )
    return _id_of_place(target) if opened else None
