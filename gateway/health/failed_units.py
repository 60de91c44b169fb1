# SPDX-License-Identifier: BSD-3-Clause
"""Words the failures of nightly jobs. They are warnings of the status, and alerts of the mail."""

from collections.abc import Iterator

from gateway.health.faults import Problem
from gateway.proto.cluster_pb2 import ClusterStatusResponse


def problems(report: ClusterStatusResponse) -> Iterator[Problem]:
    for one in report.failed_units:
        what = f"the last run of {one.unit} on {one.host} failed ({one.failure})"
        if one.unit == "copygate-backup-share":
            what = f"the backup share is not mounted or not writable on {one.host}"
        yield Problem(
            what,
            f"there, see `journalctl -u {one.unit}`, and then run `systemctl start {one.unit}`",
            serious=False,
            key=f"unit {one.unit} {one.host}",
        )
