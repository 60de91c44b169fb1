# SPDX-License-Identifier: BSD-3-Clause
"""Checks that the backups of file systems can be restored."""

from collections import defaultdict
from contextlib import closing, suppress

from gateway.backup import archive
from gateway.backup.fs_format import DAMAGED, FORMAT, PREFIX, Address, FsRepository, complete
from gateway.backup.operations.results import DamagedObject, Verification
from gateway.backup.store import ArchivedError
from gateway.base.progress import Monitor
from gateway.base.streams import parallel
from gateway.errors import ConfigError, CopygateError, NotFoundError, StorageError, UnsupportedError

_UNREADABLE = (NotFoundError, StorageError, ArchivedError, ConfigError, UnsupportedError)


def verify(
    repository: FsRepository, name: str | None, deep: bool, streams: int, monitor: Monitor
) -> Verification:
    """`name` is a backup's ID, or stands for the latest backup of each file system so named."""
    objects = repository.objects(None)
    backups = sorted(complete(objects.values()))
    if name:
        short = name.lstrip("/").removeprefix(f"{PREFIX}/")
        backups = [*{a.origin: a for a in backups if short in (a.id, a.file_system)}.values()]
    problems: dict[str, str] = {}
    users: dict[str, list[Address]] = defaultdict(list)
    sizes: dict[str, int] = {}
    for address in backups:
        try:
            manifest = repository.manifest(address)
            repository.check_readable(manifest)
            if manifest["format"] == FORMAT:
                repository.needs(address)
            for entry in repository.head(address).shared:
                sizes[entry.name] = entry.stored
                users[entry.name].append(address)
            if count := len(manifest.get("damaged", ())):
                raise StorageError(f"the backup lacks data of {count} files that were damaged")
        except _UNREADABLE as error:
            problems[bad := str(error.context.get("object", address.manifest))] = error.message
            users[bad].append(address)
    present = [objects[part] for part in sizes if part in objects]
    frozen = set() if deep else archive.archived(repository.target, present)

    def problem(part: str) -> str:
        if (found := objects.get(part)) is None:
            return "the object is missing"
        if sizes[part] not in (0, found.size):
            return f"the object has {found.size} bytes, expected {sizes[part]}"
        if deep or part in frozen or part + DAMAGED in objects:
            try:
                repository.read(part)
            except _UNREADABLE as error:
                return error.message
            if part + DAMAGED in objects:
                with suppress(CopygateError):  # the target may be read-only
                    repository.target.delete([part + DAMAGED])
        return ""

    with closing(parallel(problem, sizes, streams)) as texts:
        for count, (part, text) in enumerate(zip(sizes, texts, strict=True), 1):
            if text:
                problems[part] = text
            monitor.report("verify", 100 * count // len(sizes), 100, "percent")
    if problems and not name:  # a prune may have deleted backups meanwhile
        backups = [one for one in backups if repository.target.has(one.manifest)] or backups
    faults = (
        DamagedObject(bad, text, tuple(one.id for one in users[bad] if one in backups))
        for bad, text in problems.items()
    )
    return Verification(
        tuple(one.id for one in backups), tuple(one for one in faults if one.backups), not deep
    )
