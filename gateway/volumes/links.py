# SPDX-License-Identifier: BSD-3-Clause
"""Creates, changes and removes volumes that are linked to Ceph RBD images."""

import shlex
import time

from gateway import cancellation
from gateway.base.session import Session
from gateway.client._requests import delete_request
from gateway.errors import (
    BusyError,
    CopygateError,
    ExistsError,
    InvalidArgumentError,
    OperationCancelledError,
)
from gateway.proto import nameserver2_pb2 as ns
from gateway.records import Volume
from gateway.volumes import namespace
lazy from gateway.volumes import rbd

BUSY_S = 3.0
"""A gateway that keeps trying to open a volume has a session during each attempt."""


def link(session: Session, path: str, image: str, user: str | None, *, replace: bool) -> Volume:
    """Creates or replaces a link, or returns the identical one at the path. Without `user`, a link
    keeps its own."""
    found = namespace.find(session, path)
    old = found.link if found is not None else None
    if replace and old is None:
        raise InvalidArgumentError(
            f"{path} is not a linked volume", hint="omit --replace to create a link"
        )
    request = rbd.look_up(image, user if user is not None else old.user if old else "admin")
    request.fileName = path
    if found is None or old is None:
        return Volume.of(session.call(request).fileInfo)
    if _identity(old) != _identity(request.link):
        state, _ = rbd.inspect(old)
        _check_replacement(path, old, request.link, replace=replace, is_gone=state == rbd.REMOVED)
        is_abandoned = state in (rbd.REMOVED, rbd.TRASHED)
    elif replace and old.user != request.link.user:
        is_abandoned = True  # the image stays, and its next writer fences the last one
    else:
        return Volume.of(session.call(request).fileInfo)
    request.replaces.CopyFrom(old)
    return _replace(session, request, found, is_abandoned=is_abandoned)


def _identity(link: ns.RbdLink) -> tuple[object, ...]:
    snapshot = link.snapshotId if link.HasField("snapshotId") else None
    return link.fsid, link.poolId, link.poolNamespace, link.imageId, snapshot


def _check_replacement(
    path: str, old: ns.RbdLink, new: ns.RbdLink, *, replace: bool, is_gone: bool
) -> None:
    """Only an image that has inherited the name of a removed one needs no confirmation."""
    if not (replace or (is_gone and old.name == new.name)):
        which = "an earlier image that was named " if old.name == new.name else ""
        command = shlex.join(["copygate", "volume", "link", path, f"rbd:{new.name}", "--replace"])
        raise ExistsError(
            f"{path} is linked to {which}rbd:{old.name}",
            hint=f"to give the volume the content of rbd:{new.name} instead, run: {command}",
        )
    # Its readers need no lease, so one that has lost the MDS could not be stopped.
    if old.HasField("snapshotId") and not is_gone:
        raise InvalidArgumentError(
            f"{path} is linked to the snapshot rbd:{old.name}, which must be removed first",
            hint="remove it with `rbd snap rm`, or choose another name for the volume",
        )


def _replace(
    session: Session, request: ns.CreateLinkRequest, volume: Volume, *, is_abandoned: bool
) -> Volume:
    """Unless the old image `is_abandoned`, a gateway that has not closed it is fenced first."""
    path, deadline = request.fileName, time.monotonic() + BUSY_S
    request.fileId = volume.id
    if request.replaces.writer and not is_abandoned:
        request.replaces.ClearField("writer")  # the MDS refuses the request while there is one
        if not (request.usedBy or namespace.clients(session, path)):
            _fence(session, path, volume, force=False)
    while True:
        try:
            return Volume.of(session.call(request).fileInfo)
        except BusyError as error:
            if request.usedBy:
                raise
            if time.monotonic() > deadline:
                error.hint = (
                    "take the disk offline on its hosts, and stop the gateways that serve it"
                )
                raise
        cancellation.sleep(0.1)


def delete(
    session: Session, path: str, volume: Volume, *, permanent: bool, force: bool = False
) -> bool:
    """Fences a gateway that has not closed the volume, and deletes the link.

    Returns False if fencing failed and `force` has overridden that.
    """
    # An older MDS may have recorded snapshots, which have no data.
    request = delete_request(path, if_id=volume.id, with_snapshots=True)
    is_fenced = True
    if permanent:
        request.permanent = True
    try:
        session.call(request)
    except CopygateError as error:
        if error.context.get("code") != "kCommonFileDeleteError":
            raise
        is_fenced = _fence(session, path, volume, force=force)
        session.call(request)
    return is_fenced


def _fence(session: Session, path: str, volume: Volume, *, force: bool) -> bool:
    try:
        with session.core(errors_only=True) as client:
            client.open_volume(path, take_over=False, allow_mixed=bool(volume.rewrite)).close()
    except OperationCancelledError:
        raise
    except CopygateError as error:
        request = ns.UpdateLinkRequest(fileName=path, fileId=volume.id)
        request.released = session.call(request).writer
        if not request.released:  # it is blocklisted, and another Ceph client has the lock
            return True
        if namespace.clients(session, path, writers=True):
            raise
        if not force:
            error.hint = (
                f"the gateway {request.released} must be fenced first; if it has ended, or the "
                f"image is gone, run: copygate volume unlink {path} --force"
            )
            raise
        session.call(request)
        return False
    return True
