# SPDX-License-Identifier: BSD-3-Clause
"""What the data of volumes and snapshots really take: the MDS knows only which segments, of 1 GiB
each, a volume has."""

lazy from collections.abc import Iterator, Sequence

from gateway.base.timeouts import STORE_TIMEOUT
from gateway.client._capabilities import Capability
from gateway.errors import CopygateError, OperationCancelledError, UnavailableError
from gateway.volumes import namespace, scanning
from gateway.volumes.scanning import QUIET
from gateway.volumes.snapshots import of_volume
lazy from gateway.base.progress import Monitor
lazy from gateway.base.session import Session
lazy from gateway.core import Client, Volume
lazy from gateway.records import Snapshot

PATIENCE_S = 5.0

Ranges = list[tuple[int, int]]
"""Offsets and lengths, in order."""


def used_bytes(
    session: Session,
    paths: list[str],
    reasons: dict[str, str] | None = None,
    monitor: Monitor = QUIET,
) -> dict[str, int | None]:
    """Path -> the bytes that are written and not trimmed, one replica of them, as the chunkservers
    tell; None where they do not answer, and on CurveBS, whose chunkservers cannot tell. `reasons`
    gets the errors of those volumes. Blocks."""
    found: dict[str, int | None] = dict.fromkeys(paths)
    if not paths or Capability.SERVICES not in session.capabilities:
        return found
    reasons = {} if reasons is None else reasons
    silent: set[bool] = set()  # whether the volumes that timed out are linked
    with session.core(errors_only=True) as client:
        for done, path in enumerate(paths):
            if len(paths) > 1:
                monitor.report("volumes", done, len(paths), "volumes")
            try:
                if silent and _is_linked(session, path) in silent:
                    continue  # it would take as long
                try:
                    found[path] = _used(client, path, monitor)
                except UnavailableError as error:
                    reasons[path] = error.message
                    silent.add(_is_linked(session, path))
            except OperationCancelledError:
                raise
            except UnavailableError:
                break  # the MDS does not respond
            except CopygateError as error:  # it was deleted meanwhile, or cannot be read
                reasons[path] = error.message
    return found


def _is_linked(session: Session, path: str) -> bool:
    return namespace.get(session, path).link is not None


def _used(client: Client, path: str, monitor: Monitor) -> int:
    with client.open_volume(
        path, read_only=True, open_timeout=PATIENCE_S, io_timeout=PATIENCE_S, allow_mixed=True
    ) as volume:
        return sum(e.length for e in scanning.data(volume, monitor) if not e.inherited)


def held_alone(
    session: Session, volume: str, snapshots: Sequence[Snapshot], monitor: Monitor = QUIET
) -> list[int]:
    """The bytes that each of a volume's snapshots, given oldest first, needs alone: what comes back
    when it is deleted, of one replica. Raises CopygateError. Blocks."""
    paths = [snapshot.path for snapshot in snapshots] + [volume]
    found: list[int] = []
    older = 0
    with session.core(errors_only=True) as client:
        opened = client.open_volume(paths[0], read_only=True, allow_mixed=True)
        for snapshot, next_path in zip(snapshots, paths[1:], strict=True):
            monitor.report("snapshots", len(found), len(snapshots), "snapshots")
            following = client.open_volume(next_path, read_only=True, allow_mixed=True)
            own = _data(opened, monitor)
            if older:  # what it does not share with the one before
                own = list(_common(own, scanning.changes(opened, older, snapshot.size, monitor)))
            size = min(snapshot.size, following.info().size)
            own = list(_common(own, scanning.changes(following, snapshot.number, size, monitor)))
            found.append(sum(length for _, length in own))
            opened.close()
            opened, older = following, snapshot.number
        opened.close()
    return found


def unshared(session: Session, path: str, monitor: Monitor) -> int:
    """The bytes of one replica that erasing the volume frees: no snapshot or parent holds them."""
    with (
        session.core(errors_only=True) as client,
        client.open_volume(
            path, read_only=True, io_timeout=float(STORE_TIMEOUT), allow_mixed=True
        ) as volume,
    ):
        return sum(length for _, length in unshared_ranges(session, volume, path, monitor))


def unshared_ranges(session: Session, volume: Volume, path: str, monitor: Monitor) -> Ranges:
    """Where the open volume has data of its own, which can be overwritten without more space."""
    newest = max((s.number for s in of_volume(session, path) if not s.is_being_deleted), default=0)
    size = volume.info().size
    own = _data(volume, monitor)
    return list(_common(own, scanning.changes(volume, newest, size, monitor))) if newest else own


def _data(volume: Volume, monitor: Monitor) -> Ranges:
    return [(e.offset, e.length) for e in scanning.data(volume, monitor) if not e.inherited]


def _common(some: Ranges, others: Ranges) -> Iterator[tuple[int, int]]:
    """What is in both."""
    at = 0
    for offset, length in some:
        while at < len(others) and sum(others[at]) <= offset:
            at += 1
        following = at
        while following < len(others) and others[following][0] < offset + length:
            start = max(offset, others[following][0])
            yield start, min(offset + length, sum(others[following])) - start
            following += 1
