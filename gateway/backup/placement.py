# SPDX-License-Identifier: BSD-3-Clause
"""The pool, the block size and the owner that a volume had when it was backed up.

It is an object of its own, because earlier releases refuse unknown keys in a backup's record.
"""

import json
from dataclasses import asdict

from gateway.backup.records import Placement
from gateway.backup.repository import Repository
from gateway.errors import NotFoundError, StorageError


def write(
    repository: Repository, backup: str, placement: Placement, block_size: int = 0, owner: str = ""
) -> None:
    """Stores them for a backup that has begun. `block_size` is the logical one."""
    stored = asdict(placement) | {"block_size": block_size, "owner": owner}
    repository.write(f"pools/{backup}", json.dumps(stored).encode())


def read_block_size(repository: Repository, backup: str) -> int | None:
    """0: the volume had none, or an earlier release wrote the backup. None: it is damaged."""
    try:
        return int(json.loads(repository.read(f"pools/{backup}"))["block_size"])
    except NotFoundError, KeyError:
        return 0
    except StorageError, ValueError, TypeError:
        return None


def read_owner(repository: Repository, backup: str) -> str:
    """Empty if an earlier release wrote the backup, or the object is lost or damaged."""
    try:
        return str(json.loads(repository.read(f"pools/{backup}"))["owner"])
    except NotFoundError, StorageError, ValueError, KeyError, TypeError:
        return ""


def read(repository: Repository, backup: str) -> Placement | None:
    """None: an earlier release wrote the backup, or the object is lost or damaged."""
    try:
        stored = json.loads(repository.read(f"pools/{backup}"))
        return Placement(str(stored["pool"]), int(stored["replicas"]))
    except NotFoundError, StorageError, ValueError, KeyError, TypeError:
        return None
