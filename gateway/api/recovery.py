# SPDX-License-Identifier: BSD-3-Clause
"""Recovery of outdated, lost or damaged metadata from the chunkservers."""

import threading
from dataclasses import dataclass

from gateway import cancellation
from gateway.api.join import Token
from gateway.api.users import UserInfo, Users
from gateway.base.progress import Monitor, NoticeCallback
from gateway.base.session import Session
from gateway.errors import CopygateError
lazy from gateway.api.security import Security

POLL_S = 0.5
SHOWN = 8
"""Copysets that a notice names."""


@dataclass(frozen=True, slots=True)
class UnknownVolume:
    """A volume of which a recovery could not determine everything."""

    id: int
    volume: str
    """Its path. Empty if too little is known to add the volume."""
    unknown: tuple[str, ...]
    """Some of: `name`, `owner`, `size`, `striping`, `block_size`, `parent`, `data`, `snapshots`
    (which were deleted), `changes` (whether it was renamed, resized, deleted or rewritten), and
    `identity` (whether it has the data of another volume with the same ID)."""
    held: bool = False
    """It cannot be used until `Volumes.accept` is called."""


@dataclass(frozen=True, slots=True)
class Recovery:
    """The changes to the metadata, and what could not be determined, one sentence each."""

    changed: bool
    """False after a dry run."""
    done: tuple[str, ...]
    unknown: tuple[str, ...]
    users: tuple[UserInfo, ...] = ()
    """The active users. Without current descriptions, they can include revoked ones."""
    tokens: tuple[Token, ...] = ()
    """The usable tokens, likewise."""
    unknown_volumes: tuple[UnknownVolume, ...] = ()
    """Every volume that `unknown` concerns."""


@cancellation.operation
def recover_metadata(
    session: Session,
    *,
    dry_run: bool = False,
    incomplete: bool = False,
    cluster_uuid: str | None = None,
    cancel: threading.Event | None = None,
    notice: NoticeCallback | None = None,
) -> Recovery:
    """Updates the metadata from the chunkservers, and passes each new stage to `notice`.

    No client can open a volume meanwhile. A cancelled recovery can be started again. `incomplete`
    continues without the copysets that have lost their majority, and without chunkservers that are
    refused or down. If those may have newer descriptions, all volumes are then held.
    `cluster_uuid` selects the cluster that an empty MDS takes over.
    """
    monitor = Monitor(cancel=cancel, notice=notice)
    monitor.check()
    reported = ""
    while True:
        step = session.run(
            lambda mds: mds.recover_metadata(
                look=dry_run, incomplete=incomplete, cluster_uuid=cluster_uuid
            )
        )
        if step.finished:
            volumes = (
                UnknownVolume(v.id, v.path, tuple(v.unknown), v.held) for v in step.unknown_volumes
            )
            done, unknown = tuple(step.done), tuple(step.unknown)
            return Recovery(not dry_run, done, unknown, *_access(session), tuple(volumes))
        text = step.stage
        if step.missing:
            text += (
                f"; waiting for the leaders of {', '.join(step.missing[:SHOWN])}: start every "
                "chunkserver, and check its log if it is running"
            )
        if text != reported:
            monitor.notify(text)
        reported = text
        monitor.sleep(POLL_S)


def _access(session: Session) -> tuple[tuple[UserInfo, ...], tuple[Token, ...]]:
    try:
        active = tuple(user for user in Users(session).list() if user.state == "active")
    except CopygateError:  # no authority
        return (), ()
    try:
        return active, Security(session).list_tokens()
    except CopygateError:  # a plain connection may not list them
        return active, ()
