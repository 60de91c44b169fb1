# SPDX-License-Identifier: BSD-3-Clause
"""Waits until the gateways enforce a change of an export."""

import time
from collections.abc import Iterable
from dataclasses import dataclass

from gateway import cancellation
from gateway.api.export_state import is_running
from gateway.base.session import Session
from gateway.proto.export_pb2 import GatewayReport

PATIENCE_S = 20.0
"""Longer than a gateway that has died still counts as running."""
POLL_S = 0.1


@dataclass(frozen=True, slots=True)
class Unconfirmed:
    """A gateway that may still serve the export as it was before the change."""

    gateway: str
    running: bool
    """If not, it is dead or cannot reach the MDS."""


def has_applied(report: GatewayReport, iqn: str, revision: int) -> bool:
    """Whether the gateway enforces the target's record of that revision of all exports."""
    is_pending = any(target.iqn == iqn and target.changing for target in report.targets)
    return report.stopped or (report.withdrawing < revision <= report.revision and not is_pending)


def _can_confirm(report: GatewayReport | None) -> bool:
    return report is not None and is_running(report) and report.HasField("revision")


def wait(
    session: Session, iqn: str, revision: int, gateways: Iterable[str], *, repeated: bool = False
) -> tuple[Unconfirmed, ...]:
    """Returns those of the gateways that have not confirmed the change. If it is `repeated`, any
    target that a gateway still removes may be its own, because `revision` can be a later one."""
    names, deadline = sorted(set(gateways)), time.monotonic() + PATIENCE_S
    while names:
        reports = {one.gateway: one for one in session.run(lambda mds: mds.list_gateways())}
        missing = tuple(
            Unconfirmed(name, running=_can_confirm(reports.get(name)))
            for name in names
            if name not in reports
            or not has_applied(reports[name], iqn, revision)
            or (repeated and reports[name].withdrawing)
        )
        if not any(one.running for one in missing) or time.monotonic() > deadline:
            return missing
        cancellation.sleep(POLL_S)
    return ()
