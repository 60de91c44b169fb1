# SPDX-License-Identifier: BSD-3-Clause
"""Checks that backups can be restored."""

from gateway.backup import read
from gateway.backup.operations.find import find
from gateway.backup.operations.results import DamagedObject, Verification
from gateway.backup.repository import Repository
from gateway.base.progress import Monitor


def verify(
    repository: Repository, name: str | None, *, deep: bool, streams: int, monitor: Monitor
) -> Verification:
    """Verifies one backup, or all of them if `name` is None."""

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
