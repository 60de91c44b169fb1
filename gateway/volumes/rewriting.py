# SPDX-License-Identifier: BSD-3-Clause
"""Marks a volume while its content is replaced in place, so that the MDS refuses its use."""

import contextlib
import time
from collections.abc import Iterator

from gateway import volume_rules
from gateway.base.timeouts import STORE_TIMEOUT
from gateway.errors import BusyError, CopygateError, UnsupportedError
from gateway.proto.cluster_pb2 import MarkRollbackRequest, MarkRollbackResponse
from gateway.unfinished import RECOVERY
from gateway.volumes import namespace, permission, scanning
from gateway.volumes.writing import open_for_writing
lazy from gateway.base.progress import Monitor
lazy from gateway.base.session import Session
lazy from gateway.core import Volume

POLL_S = 0.2


def check(session: Session, path: str, *, take_over: bool) -> None:
    """Raises BusyError if the volume's state does not permit a rewrite."""
    resumes = bool(namespace.get(session, path).rewrite)
    permission.check(session, path, volume_rules.rewrite(take_over=take_over, resumes=resumes))


def check_reachable(volume: Volume, monitor: Monitor) -> None:
    """Queries every chunk of the volume. Raises if a copyset is lost or does not respond."""
    for _ in scanning.data(volume, monitor):
        pass


@contextlib.contextmanager
def marked(
    session: Session,
    path: str,
    volume: Volume,
    operation: str,
    monitor: Monitor,
    *,
    source: str = "",
    take_over: bool = False,
) -> Iterator[None]:
    """The block rewrites `volume`, which is open with `allow_mixed`. If it fails, the mark stays.

    `source` is the snapshot of a rollback, whose block size the volume gets at the end.
    """
    epoch, was_marked = volume.info().epoch, namespace.get(session, path).rewrite
    begin = MarkRollbackRequest(
        fileName=path, epoch=epoch, source=source, incomplete=True,
        operation=operation, take_over=take_over,
    )  # fmt: skip
    try:
        _begin(session, begin, monitor)
    except BaseException:
        if not was_marked:  # nothing has been written
            with contextlib.suppress(CopygateError):
                session.call(_end(path, epoch))
        raise
    yield
    volume.flush()
    _send(session, _end(path, epoch, source), monitor)


def accept(session: Session, path: str, *, take_over: bool) -> bool:
    """Releases a held volume, or else fences the rewrite and removes its mark. Returns False if
    there is nothing to accept."""
    found = namespace.get(session, path)
    if not found.rewrite:
        return False
    if found.held:
        request = _end(path, found.epoch)
        request.operation = RECOVERY
        session.call(request)
        return True
    with (
        session.core() as client,
        open_for_writing(session, client, path, take_over=take_over, allow_mixed=True) as volume,
    ):
        session.call(_end(path, volume.info().epoch))
    return True


def _end(path: str, epoch: int, source: str = "") -> MarkRollbackRequest:
    return MarkRollbackRequest(fileName=path, epoch=epoch, source=source, incomplete=False)


def _send(session: Session, request: MarkRollbackRequest, monitor: Monitor) -> MarkRollbackResponse:
    try:
        return monitor.persist(lambda: session.call(request), float(STORE_TIMEOUT))
    except UnsupportedError:  # CurveBS has no marks
        return MarkRollbackResponse()


def _begin(session: Session, request: MarkRollbackRequest, monitor: Monitor) -> None:
    """Sets the mark. Returns when no reader and no pending snapshot can get the new data."""
    reply, began = _send(session, request, monitor), time.monotonic()
    # A client that flattens or measures the volume stays, and keeps renewing its lease.
    readers_end = began + reply.readers_ms / 1000
    if reply.readers_ms:
        monitor.notify(f"waiting until the clients that read {request.fileName} have been stopped")
    while reply.snapshot_pending or (reply.readers_ms and time.monotonic() < readers_end):
        if time.monotonic() > readers_end + float(STORE_TIMEOUT):
            raise BusyError(
                "a snapshot of the volume is pending, and could receive the new data",
                context={"volume": request.fileName},
                hint="try again when `copygate snapshot list` shows it as final",
            )
        monitor.sleep(POLL_S)
        reply = _send(session, request, monitor)
