# SPDX-License-Identifier: BSD-3-Clause
"""Words the failures of scheduled jobs. They are warnings of the status, and alerts."""

from collections.abc import Iterable, Iterator, Sequence

from gateway.health.faults import Problem
from gateway.proto.cluster_pb2 import ClusterStatusResponse
from gateway.proto.conditions_pb2 import UnitResult

ALERTS = "alerts"
"""The unit of the record that lists the services which accept no alerts. It has no host."""


def problems(report: ClusterStatusResponse) -> Iterator[Problem]:
    for one in report.failed_units:
        if one.unit == ALERTS:
            yield from map(_of_service, one.failure.split(", "))
            continue
        what = f"the last run of {one.unit} on {one.host} failed ({one.failure})"
        if one.unit == "copygate-backup-share":
            what = f"the backup share is not mounted or not writable on {one.host}"
        yield Problem(
            what,
            f"there, see `journalctl -u {one.unit}`, and then run `systemctl start {one.unit}`",
            serious=False,
            key=f"unit {one.unit} {one.host}",
        )


def _of_service(name: str) -> Problem:
    hint = "`journalctl -u copygate-report` on the sending machine says why"
    return Problem(f"alerts cannot be sent by {name}", hint, serious=False, key=alert_key(name))


def alert_key(service: str) -> str:
    """The key of the problem that a service accepts no alerts."""
    return f"{ALERTS} {service}"


def failed_services(keys: Iterable[str]) -> set[str]:
    """The services that the keys of problems name."""
    prefix = alert_key("")
    return {key.removeprefix(prefix) for key in keys if key.startswith(prefix)}


def alert_result(failed: Sequence[str]) -> UnitResult:
    return UnitResult(unit=ALERTS, host="", failure=", ".join(failed) or None)
