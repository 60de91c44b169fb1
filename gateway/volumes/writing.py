# SPDX-License-Identifier: BSD-3-Clause
"""Becoming the writer of a volume."""

from gateway.base.timeouts import STORE_TIMEOUT
from gateway.errors import BusyError, InvalidArgumentError
from gateway.volume_rules import Operation, explain_file_system_data
from gateway.volumes import namespace, permission
from gateway.volumes.names import volume_path
lazy from gateway.base.session import Session
lazy from gateway.core import Client, Volume
lazy from gateway.records import Volume as VolumeRecord

IN_USE_HINT = "stop the client that uses it, or use --take-over to fence that client"


def refuse_in_use(session: Session, name: str, *, take_over: bool) -> None:
    """Raises BusyError if a client has the volume open for writing, unless `take_over`."""
    if not take_over and (writers := namespace.clients(session, name, writers=True)):
        raise BusyError(
            "the volume is in use",
            context={"volume": volume_path(name), "by": ", ".join(writers)},
            hint=IN_USE_HINT,
        )


def refuse_read_only(volume: VolumeRecord, path: str) -> None:
    """Raises InvalidArgumentError for a link to a Ceph snapshot."""
    if volume.link is not None and volume.is_read_only:
        raise InvalidArgumentError(
            f"{path} is linked to the snapshot rbd:{volume.link.name}, which is read-only",
            hint="link the image itself, or a clone from `rbd clone`",
        )


def open_for_writing(
    session: Session,
    client: Client,
    path: str,
    *,
    take_over: bool,
    io_timeout: float | None = float(STORE_TIMEOUT),
    inflight_max: int = 0,
    allow_mixed: bool = False,
) -> Volume:
    """Raises BusyError if another client has the volume open for writing, unless `take_over`."""
    found = namespace.get(session, path)
    refuse_read_only(found, path)
    if not allow_mixed and (reason := explain_file_system_data(path, found.size)):
        raise BusyError(reason)  # the core would report no reason
    if found.rewrite and not allow_mixed:  # or the next error would recommend a takeover
        permission.check(session, path, Operation.OPEN)
    # CurveBS does not refuse the opening.
    refuse_in_use(session, path, take_over=take_over)
    try:
        return client.open_volume(
            path, take_over=take_over, io_timeout=io_timeout, inflight_max=inflight_max,
            allow_mixed=allow_mixed, force=take_over,
        )  # fmt: skip
    except BusyError as error:
        if not take_over:
            refuse_in_use(session, path, take_over=False)  # names the client
            if found.link is None:  # a takeover does not break another Ceph client's lock
                error.hint = IN_USE_HINT
        raise
