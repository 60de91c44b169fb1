# SPDX-License-Identifier: BSD-3-Clause
"""Checks that backups can be restored."""

from functools import partial

from gateway.backup import read
from gateway.backup.fs_format import FsRepository
from gateway.backup.operations import fs_verify
from gateway.backup.operations.find import find
from gateway.backup.operations.results import DamagedObject, Verification
from gateway.backup.repository import Repository
from gateway.backup.seal import Seal
from gateway.backup.target import Target
from gateway.base.progress import Monitor
from gateway.errors import NotFoundError


def verify(
    target: Target,
    key: bytes | None,
    name: str | None,
    *,
    deep: bool,
    streams: int,
    monitor: Monitor,
) -> Verification:
    """Verifies one backup, or all of them if `name` is None. A volume's name has priority."""
    files = partial(fs_verify.verify, FsRepository(target, Seal(key)), name, deep, streams, monitor)
    repository = Repository(target, key)
    try:
        volumes = _of_volumes(repository, name, deep, streams, monitor)
    except NotFoundError:
        if (found := files()).backups:
            return found
        raise
    if name:
        return volumes
    found = files()
    return Verification(volumes.backups + found.backups, volumes.faults + found.faults, not deep)


def _of_volumes(
    repository: Repository, name: str | None, deep: bool, streams: int, monitor: Monitor
) -> Verification:
    def report(done: int) -> None:
        monitor.report("verify", done, 100, "percent")

    ids = repository.ids()
    if name:
        # find() does not see a backup whose record is damaged.
        ids = [name if name in ids else find(repository, name).id]
    faults = read.verify(repository, ids, deep=deep, streams=streams, report=report)
    if faults and not name:  # a prune may have deleted backups meanwhile
        # If all are gone, the target itself was lost or unmounted.
        ids = sorted(set(ids).intersection(repository.ids())) or ids
    left = set(ids)
    found = (
        DamagedObject(f.object, f.problem, tuple(b for b in f.backups if b in left)) for f in faults
    )
    return Verification(tuple(ids), tuple(one for one in found if one.backups), not deep)
