# SPDX-License-Identifier: BSD-3-Clause
"""Tells a target that has lost its backups from a new one, by what the cluster remembers of it."""

import contextlib
import os
from collections.abc import Callable, Iterator

from gateway.backup import about, fs_format
from gateway.backup.names import ours
from gateway.backup.target import Target
from gateway.base.session import Session
from gateway.errors import NotFoundError, StorageError, UnsupportedError
from gateway.proto.conditions_pb2 import BackupTargetRecord
from gateway.volumes.jobs import backup_target

FILE_SYSTEMS = " file systems"
"""Follows the ID of a target that has no backups of volumes."""
UNKNOWN = ""
"""Stands for backups with any ID."""
ROTATED_MAX = 100


@contextlib.contextmanager
def guarded(
    session: Session, url: str, open_target: Callable[[], Target], *, is_new: bool
) -> Iterator[None]:
    """Surrounds a backup. Unless the target `is_new`, raises StorageError first if it
    has none of the contents that the cluster has left there. `open_target` creates nothing."""
    names = {backup_target(url), backup_target(url) if "://" in url else os.path.realpath(url)}
    records = {name: _note(session, name, []) for name in names}
    for known in records.values():
        found = _contents(open_target)
        if known and not (is_new or any(UNKNOWN in (one, *known) or one in known for one in found)):
            raise StorageError(
                "the target lacks the backups that this cluster has written to it",
                context={"target": url},
                hint="check that it is mounted; to start again there, add --new-target once",
            )
    yield
    if content := next(_contents(open_target), UNKNOWN):
        for name, known in records.items():
            others = [one for one in known if one not in (content, content + FILE_SYSTEMS, UNKNOWN)]
            _note(session, name, [*others[-ROTATED_MAX:], content])


def _note(session: Session, name: str, contents: list[str]) -> list[str]:
    name = name.encode(errors="replace").decode()
    with contextlib.suppress(UnsupportedError):  # during a rolling upgrade
        return list(session.call(BackupTargetRecord(target=name, contents=contents)).contents)
    return []


def _contents(open_target: Callable[[], Target]) -> Iterator[str]:
    with contextlib.suppress(NotFoundError):
        target = open_target()
        target_id = str(about.stored(target).get("id", UNKNOWN))
        if any(ours(target, "backups")):
            yield target_id
        if fs_format.has_backups(target):
            yield target_id and target_id + FILE_SYSTEMS
