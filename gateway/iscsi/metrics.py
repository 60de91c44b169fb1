# SPDX-License-Identifier: BSD-3-Clause
"""What an iSCSI gateway tells Prometheus of its targets; of their volumes each tgtd tells."""

from collections.abc import Mapping

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

from gateway.daemon.metrics import render
from gateway.errors import CopygateError
from gateway.iscsi.target import Target


async def describe(targets: Mapping[str, Target], *, mds_answers: bool) -> str:
    """The targets of a gateway, by iqn, as text for Prometheus."""
    mds = GaugeMetricFamily(
        "copygate_iscsi_mds_reachable",
        "1 if the metadata server is reachable.",
        value=int(mds_answers),
    )
    serving = GaugeMetricFamily(
        "copygate_iscsi_target_serving",
        "1 if the target serves its full configuration.",
        labels=["target"],
    )
    sessions = GaugeMetricFamily(
        "copygate_iscsi_target_connections", "Open initiator connections.", labels=["target"]
    )
    restarts = CounterMetricFamily(
        "copygate_iscsi_target_restarts", "Restarts of the target's tgtd.", labels=["target"]
    )
    for iqn, target in list(targets.items()):
        serving.add_metric([iqn], int(target.serves))
        restarts.add_metric([iqn], target.restarts)
        try:
            sessions.add_metric([iqn], len(await target.sessions()))
        except CopygateError:  # it is being started again, which `restarts` tells
            continue
    return render([mds, serving, sessions, restarts])
