# SPDX-License-Identifier: BSD-3-Clause
"""Keeps a backup from being pruned while it is read."""

import hashlib
import logging
import os
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import fields, replace
from datetime import UTC, datetime

from gateway.backup.detached import detached
from gateway.backup.names import new_id
from gateway.backup.records import RESTORE, Backup, Plan
from gateway.backup.repository import Repository
from gateway.errors import CopygateError, NotFoundError, OperationCancelledError

log = logging.getLogger(__name__)

REPEAT_S = 3600
"""A hold is renewed at this interval, because prune discards old ones."""


@contextmanager
def held(
    repository: Repository,
    backup: Backup,
    *,
    holder: str | None = None,
    resuming: bool = False,
    outlasts: Callable[[BaseException], bool] | None = None,
) -> Iterator[None]:
    """Protects the backup's objects: to prune, a hold looks like a backup that builds on them.

    A hold stays after an exception if `outlasts` returns True for it. The next hold of the same
    `holder` replaces it, and until then it does not expire. Raises NotFoundError if the backup is
    marked as deleted, unless the holder is `resuming`.

    The first word of `holder` is the UUID of its cluster. Other clusters do not give its hold up.
    """
    plan = Plan(**{field.name: getattr(backup, field.name) for field in fields(Plan)})
    # Without a volume, because the next backup of that volume would wait for this plan.
    plan = replace(plan, id=_hold_id(backup.id, holder), volume_uuid="", base=backup.id)
    plan = replace(plan, host=socket.gethostname(), pid=os.getpid())
    if holder is not None:
        plan = replace(plan, snapshot_uuid=RESTORE)
    is_locked, keep = True, False
    try:
        try:
            repository.begin(plan)
            if holder is not None:
                repository.claim(plan.id, holder.partition(" ")[0])
        except OperationCancelledError:
            raise
        except CopygateError as error:  # the target may be full or read-only
            log.warning("cannot lock the backup, so do not prune it while it is read: %s", error)
            is_locked = False
        if is_locked and not (resuming or repository.is_kept(backup.id)):
            raise NotFoundError("the backup is being deleted", context={"backup": backup.id})
        with _renewed(repository, plan):
            yield
    except BaseException as error:
        keep = True  # also if a second signal interrupts `outlasts`
        keep = outlasts is not None and outlasts(error)
        raise
    finally:
        if is_locked and not keep:
            with suppress(CopygateError):
                detached(lambda: repository.forget(plan.id))


def release(repository: Repository, holder: str) -> None:
    """Ends the holds that the holder's interrupted restores have left, of whichever backup."""
    with suppress(CopygateError):
        for name, (plan, _) in repository.unfinished().items():
            if plan.is_restore and name == _hold_id(plan.base, holder):
                repository.forget(name)


def _hold_id(backup: str, holder: str | None) -> str:
    if holder is None:
        return new_id(datetime.now(UTC))
    digest = hashlib.sha256(f"{backup} {holder}".encode()).hexdigest()
    return f"{backup.partition('-')[0]}-{digest[:6]}"


@contextmanager
def _renewed(repository: Repository, plan: Plan) -> Iterator[None]:
    over = threading.Event()

    def renew() -> None:
        while not over.wait(REPEAT_S):
            with suppress(CopygateError):
                repository.begin(plan)

    thread = threading.Thread(target=renew, name="hold", daemon=True)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()
