# SPDX-License-Identifier: BSD-3-Clause
"""Backups of the stores of file metadata services, which are made together with that of the MDS."""

import re
from collections.abc import Callable
from functools import partial
from pathlib import Path

from gateway import filestat
from gateway.daemon.folder import exclusive
from gateway.errors import ExistsError, InvalidArgumentError, NotFoundError
from gateway.fs.service.server import COPY, STORE, Settings
from gateway.mds.store import backup, directory

_DIRECTORY = re.compile(r"fs(-[\w.-]+)?")
"""The data directories of `copygate up` and of the units."""


def backups_beside(
    mds: Path, target: Path, keep: int | None
) -> dict[Path, Callable[[], directory.Saved]]:
    """For each service next to the MDS's data directory, a call that backs it up into `target`.
    The call fails for a service of which only backups are left."""
    found: dict[Path, Callable[[], directory.Saved]] = {}
    for folder in filestat.matching(mds.absolute().parent, "fs*"):
        if _DIRECTORY.fullmatch(folder.name) and _may_have_store(folder):
            names = backup.Names(STORE, COPY, f"{folder.name}-")
            found[folder] = partial(directory.back_up, folder, target, keep=keep, names=names)
    for file in filestat.matching(target, "fs-*????????T??????Z.sqlite"):
        if (folder := mds.absolute().parent / file.name.rpartition("-")[0]) not in found:
            found[folder] = partial(_report_loss, folder, target)
    return found


def _report_loss(folder: Path, target: Path) -> directory.Saved:
    raise NotFoundError(
        f"{folder} has no file metadata, although it has earlier backups",
        hint="restore it with `copygate fs serve --restore` (see `copygate manual recovery`); if "
        f"the service has left this machine, move {folder.name}-TIME.sqlite out of {target}",
    )


def _may_have_store(folder: Path) -> bool:
    try:
        return filestat.exists(folder / STORE) or filestat.exists(folder / COPY)
    except OSError:  # its backup reports that
        return True


def restore(file: Path, settings: Settings) -> None:
    """Gives a stopped service without metadata that of a backup, which counts as an old copy."""
    backup.check(file)
    if not backup.is_of_file_service(file):
        raise InvalidArgumentError(
            "the file is not a backup of a file metadata service",
            context={"file": file},
            hint="their names begin with fs-",
        )
    with exclusive(settings.data, "the data directory"):
        if _may_have_store(settings.data) or filestat.exists(settings.data / f"{STORE}-wal"):
            raise ExistsError(
                "the data directory already has metadata",
                context={"folder": settings.data},
                hint="omit --restore, or first move the contents of the directory away",
            )
        if settings.etcd is None:
            backup.copy(file, settings.data / STORE)
        else:
            directory.restore_to_etcd(file, settings.etcd, settings.own_prefix)
