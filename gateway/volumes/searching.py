# SPDX-License-Identifier: BSD-3-Clause
"""Asks the MDS for a page of volumes, and for the clients of such a page."""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass

from gateway.base.session import Session
from gateway.errors import InvalidArgumentError, UnsupportedError
from gateway.proto.web_pb2 import FindVolumesRequest, ListClientsRequest
from gateway.records import Volume, describe_client

LEVELS = ("ok", "warning", "fault")


@dataclass(frozen=True, slots=True)
class Clients:
    """Who uses a volume."""

    programs: tuple[str, ...]
    """Those that have it open, including iSCSI gateways."""
    initiators: tuple[str, ...]
    """Those that have a session at its iSCSI target."""


@dataclass(frozen=True, slots=True)
class Clone:
    """A volume that needs a snapshot. A `deleted` one has its original path."""

    path: str
    deleted: bool


def find(
    session: Session,
    text: str,
    sort: str,
    offset: int,
    limit: int,
    *,
    deleted: bool = False,
    moving: bool = False,
    level: str | None = None,
    directories: bool = False,
    below: str = "",
) -> tuple[list[Volume], int]:
    """A page of the matches, whose names are their paths, and the number of all matches."""
    if not (0 <= offset < 1 << 32 and 0 <= limit < 1 << 32):
        raise InvalidArgumentError("the offset or the limit is out of range")
    if level not in (None, *LEVELS):
        raise InvalidArgumentError(f"unknown level '{level}'", hint=f"use {', '.join(LEVELS)}")
    if level and deleted:
        raise InvalidArgumentError("a deleted volume has no condition")
    request = FindVolumesRequest(
        search=text or below, sort=sort, offset=offset, limit=limit, below=below,
        deleted=deleted, moving=moving, level=level, directories=directories,
    )  # fmt: skip
    page = session.call(request)
    # During a rolling upgrade, the MDS may ignore `below`.
    found = [Volume.of(info) for info in page.volumes if info.fileName.startswith(below)]
    return found, page.total - (len(page.volumes) - len(found))


def clones(session: Session, path: str) -> dict[int, list[Clone]]:
    """By the number of the volume's snapshot that they need."""
    found: dict[int, list[Clone]] = {}
    with contextlib.suppress(UnsupportedError):
        for volume in session.call(ListClientsRequest(paths=[path], with_clones=True)).volumes:
            for one in volume.clones:
                found.setdefault(one.snapshot, []).append(Clone(one.path, one.deleted))
    return found


def clients(session: Session, paths: Sequence[str]) -> dict[str, Clients]:
    """By path. Omits what is not a volume, and all volumes of CurveBS."""
    with contextlib.suppress(UnsupportedError):
        return {
            one.path: Clients(tuple(map(describe_client, one.clients)), tuple(one.initiators))
            for one in session.call(ListClientsRequest(paths=paths)).volumes
        }
    return {}
