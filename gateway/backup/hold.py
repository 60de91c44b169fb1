# SPDX-License-Identifier: BSD-3-Clause
"""Keeps a backup from being pruned while it is read."""

from __future__ import annotations

import logging
import os
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import fields, replace
from datetime import UTC, datetime

from gateway.backup.repository import Backup, Plan, Repository, new_id
from gateway.errors import CopygateError, NotFoundError

log = logging.getLogger(__name__)

REPEAT_S = 3600
"""A hold that nobody has repeated for long is given up, as an interrupted backup is."""


@contextmanager
def held(repository: Repository, backup: Backup) -> Iterator[None]:
    """Meanwhile nobody deletes what the backup needs: for whoever prunes it looks as if another one
    were being built on it. Raises NotFoundError if it is being deleted already."""
    plan = Plan(**{field.name: getattr(backup, field.name) for field in fields(Plan)})
    # Of no volume: the next backup of that would wait for this one.
    plan = replace(plan, id=new_id(datetime.now(UTC)), volume_uuid="", base="")
    plan = replace(plan, host=socket.gethostname(), pid=os.getpid())
    over = threading.Event()

    def repeat() -> None:
        while not over.wait(REPEAT_S):
            with suppress(CopygateError):
                repository.begin(plan)

    try:
        plan = repository.begin_from(plan, [backup.id])
    except CopygateError as error:  # it may be full, or read-only
        log.warning("cannot lock the backup, so do not prune it during the restore: %s", error)
        yield
        return
    try:
        if not plan.base:
            raise NotFoundError("the backup is being deleted", context={"backup": backup.id})
        thread = threading.Thread(target=repeat, name="hold", daemon=True)
        thread.start()
        try:
            yield
        finally:
            over.set()
            thread.join()
    finally:
        with suppress(CopygateError):
            repository.forget(plan.id)
