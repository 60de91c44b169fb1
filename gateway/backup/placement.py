# SPDX-License-Identifier: BSD-3-Clause
"""The pool that a volume had when it was backed up.

It is an object of its own, because earlier releases refuse unknown keys in a backup's record.
"""

from __future__ import annotations

import json
from dataclasses import asdict

from gateway.backup.records import Placement
from gateway.backup.repository import Repository
from gateway.errors import NotFoundError, StorageError


def write(repository: Repository, backup: str, placement: Placement) -> None:
    """Stores the placement of a backup that has begun."""
    repository.write(f"pools/{backup}", json.dumps(asdict(placement)).encode())


def read(repository: Repository, backup: str) -> Placement | None:
    """None: an earlier release wrote the backup, or the object is lost or damaged."""
    try:
        stored = json.loads(repository.read(f"pools/{backup}"))
        return Placement(str(stored["pool"]), int(stored["replicas"]))
    except (NotFoundError, StorageError, ValueError, KeyError, TypeError):
        return None
