# SPDX-License-Identifier: BSD-3-Clause
"""Recovery of outdated, lost or damaged metadata from the chunkservers."""

from __future__ import annotations

import threading
from dataclasses import dataclass

from gateway.api.progress import Monitor, NoticeCallback
from gateway.api.session import Session

POLL_S = 0.5
SHOWN = 8
"""Copysets that a notice names."""


@dataclass(frozen=True, slots=True)
class Recovery:
    """The changes to the metadata, and what could not be determined, one sentence each."""

    changed: bool
    """False after a dry run."""
    done: tuple[str, ...]
    unknown: tuple[str, ...]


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
    continues without the copysets that have lost their majority. `cluster_uuid` selects the
    cluster that an empty MDS takes over.
    """
    monitor = Monitor(cancel=cancel, notice=notice)
    monitor.check()
    reported = ""
    while True:
        step = session.cluster.recover_metadata(
            look=dry_run, incomplete=incomplete, cluster_uuid=cluster_uuid
        )
        if step.finished:
            return Recovery(not dry_run, tuple(step.done), tuple(step.unknown))
        text = step.stage
        if step.missing:
            text += f"; waiting for the leaders of {', '.join(step.missing[:SHOWN])}"
        if text != reported:
            monitor.notify(text)
        reported = text
        monitor.sleep(POLL_S)
