# SPDX-License-Identifier: BSD-3-Clause
"""Selects a backup by its ID or by the name of its volume."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gateway.api.names import volume_path
from gateway.errors import InvalidArgumentError, NotFoundError

if TYPE_CHECKING:
    from gateway.backup.repository import Backup, Repository


def find(repository: Repository, name: str) -> Backup:
    """A backup by its own name, or the last one of a volume."""
    found = [b for b in repository.backups() if name == b.id or volume_path(name) == b.volume]
    if not found:
        raise NotFoundError(
            f"no backup has the ID or volume name {name}",
            context={"target": repository.target.url},
            hint="see `copygate backup list`",
        )
    # A new volume may have the name of an old one. But where backups of several come in turn they
    # are of different clusters, and the last of all need not be what is meant.
    first = next(i for i, b in enumerate(found) if b.volume_uuid == found[-1].volume_uuid)
    last = {b.volume_uuid: f"{b.id} from {b.host}" for b in found[first:]}
    if len(last) > 1:
        raise InvalidArgumentError(
            f"{len(last)} different volumes were backed up as {volume_path(name)}",
            context={"target": repository.target.url},
            hint=f"specify a backup ID; the latest of each volume: {', '.join(last.values())}",
        )
    return found[-1]
