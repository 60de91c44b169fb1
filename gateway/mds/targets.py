# SPDX-License-Identifier: BSD-3-Clause
"""Whom Prometheus has to ask: everybody that the metadata server knows to serve metrics, in the
form of Prometheus' HTTP service discovery."""

from collections.abc import Iterable
from typing import Any

from gateway.proto import cluster_pb2 as cl
from gateway.proto import export_pb2 as ex


def describe(
    ours: Iterable[str],
    status: cl.ClusterStatusResponse,
    gateways: Iterable[ex.GatewayReport],
    etcd: Iterable[str] = (),
) -> list[dict[str, Any]]:
    """The list; ``ours`` is where metadata servers serve theirs, ``etcd`` are its members' URLs.
    Those that take TLS are left out: Prometheus needs to be told of certificates."""
    found = {where: {"component": "mds"} for where in ours}
    for url in etcd:
        if not url.startswith("https:"):
            found[url.removeprefix("http://").rstrip("/")] = {"component": "etcd"}
    for server in status.chunkservers:
        where = server.metrics or server.address
        if not where.startswith("unix:") and (server.online or not server.retiring):
            labels = {"chunkserver": str(server.id), "zone": server.zone}
            found.setdefault(where, {"component": "chunkserver"} | labels)
    for report in gateways:
        found.setdefault(report.metrics, {"component": "iscsi", "gateway": report.gateway})
    for service in status.file_services:
        found.setdefault(service.report.metrics, {"component": "fs"})
    for session in status.sessions:
        process = session.process
        found.setdefault(process.metrics, {"component": "nbd", "gateway": process.host})
    return [{"targets": [where], "labels": labels} for where, labels in found.items() if where]
