# SPDX-License-Identifier: BSD-3-Clause
"""The requests on snapshots that several features make."""

import contextlib
import time
from collections.abc import Iterator, Sequence
from functools import partial
from uuid import UUID

from gateway.base.progress import Monitor
from gateway.base.session import Session
from gateway.client._capabilities import Capability
from gateway.client._requests import delete_snapshot_request
from gateway.errors import (
    AccessError,
    BusyError,
    CopygateError,
    InvalidArgumentError,
    NoSpaceError,
    NotFoundError,
    UnsupportedError,
)
from gateway.records import Snapshot
from gateway.unfinished import temporary_name
from gateway.volume_rules import INCONSISTENT
from gateway.volumes import namespace
from gateway.volumes.names import MARK, volume_path

WRITER_S = 60.0
"""How long a copy waits for a silent writer. The lease of a dead one lasts up to 25 s, and begins
again when the MDS restarts."""
POLL_S = 0.2
RETRY_S = 15.0
"""Between attempts to pause several writers. Each attempt delays the writes of those that live."""
_REFUSALS = (AccessError, BusyError, InvalidArgumentError, NoSpaceError, UnsupportedError)


def create(session: Session, name: str) -> Snapshot:
    """Creates "volume@name". Without a name, the snapshot's number becomes its name."""
    return session.run(lambda mds: mds.create_snapshot(name))


def create_group(session: Session, names: Sequence[str]) -> list[Snapshot]:
    """Creates snapshots at one point in time, or none. Of several, none is pending."""
    return list(session.run(lambda mds: mds.create_snapshots(names)))


def create_patiently(session: Session, names: Sequence[str], monitor: Monitor) -> list[Snapshot]:
    """As `create_group`, but outlasts the lease of a dead client that cannot be paused."""
    deadline = time.monotonic() + WRITER_S
    while True:
        try:
            return create_group(session, names)
        except BusyError as error:
            if INCONSISTENT not in error.message or time.monotonic() > deadline:
                raise
            monitor.notify(f"still waiting: {error.message}")
        monitor.sleep(RETRY_S)


def await_final(session: Session, snapshot: Snapshot, monitor: Monitor) -> Snapshot:
    """Returns the snapshot when it can no longer change. Raises BusyError if it stays pending."""
    deadline = time.monotonic() + WRITER_S
    if snapshot.is_pending:
        monitor.notify(f"waiting until the writer confirms {snapshot.path}, or its lease expires")
    while snapshot.is_pending:
        if time.monotonic() > deadline:
            raise BusyError(
                "the snapshot is pending: it may still receive writes from a client",
                context={"snapshot": snapshot.path},
                hint="the volume's writer does not respond; see `copygate volume info`",
            )
        monitor.sleep(POLL_S)
        again = partial(find, session, snapshot.path, if_uuid=str(UUID(bytes=snapshot.uuid)))
        snapshot = monitor.persist(again, WRITER_S)
    return snapshot


@contextlib.contextmanager
def temporary(session: Session, path: str, monitor: Monitor) -> Iterator[Snapshot | CopygateError]:
    """Yields a final snapshot for the caller to open without delay, or the refusal to take one.

    If this process does not delete the snapshot, the MDS does.
    """
    name, refusal = f"{path}{MARK}{temporary_name()}", None
    try:
        try:
            [taken] = create_patiently(session, [name], monitor)
        except _REFUSALS as error:
            refusal = error
        yield refusal or await_final(session, taken, monitor)
    finally:
        if refusal is None:
            with contextlib.suppress(CopygateError):
                delete(session, name)


def of_volume(session: Session, name: str) -> list[Snapshot]:
    """A volume's snapshots, oldest first, including those that are being deleted."""
    return list(session.run(lambda mds: mds.list_snapshots(name)))


def delete(session: Session, name: str, *, if_uuid: str | None = None) -> None:
    """Deletes "volume@name", but with `if_uuid` only that snapshot."""
    if if_uuid is None:
        session.run(lambda mds: mds.delete_snapshot(name))
    else:
        found = find(session, name, if_uuid=if_uuid)
        session.call(delete_snapshot_request(found.path, found.uuid))


def find(session: Session, name: str, *, if_uuid: str | None = None) -> Snapshot:
    """The snapshot "volume@name". Raises NotFoundError if it does not have `if_uuid`."""
    path = volume_path(name)
    volume, mark, own = path.rpartition(MARK)
    if not mark:
        raise InvalidArgumentError(
            "expected a snapshot, not a volume",
            context={"path": path},
            hint=f"specify the snapshot as {path}@NAME",
        )
    session.capabilities.require(Capability.SNAPSHOTS, "this use of a snapshot")
    found = [s for s in of_volume(session, volume) if s.name == own and not s.is_being_deleted]
    if not found:
        namespace.get(session, path)  # raises the MDS's own error, unless it was just created
        raise NotFoundError(f"snapshot {path} does not exist")
    if if_uuid is not None and found[0].uuid != _uuid_bytes(if_uuid):
        raise NotFoundError(
            f"{path} is no longer the snapshot with UUID {if_uuid}",
            hint="it was replaced by another snapshot; check it again",
        )
    return found[0]


def _uuid_bytes(text: str) -> bytes:
    try:
        return UUID(text).bytes
    except ValueError:
        raise InvalidArgumentError(
            f"{text[:64]!r} is not a UUID", hint="see: copygate snapshot list --json"
        ) from None
