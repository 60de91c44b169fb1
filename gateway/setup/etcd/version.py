# SPDX-License-Identifier: BSD-3-Clause
"""The major and minor versions of etcd, on this machine and on the servers."""

import contextlib
import re
import subprocess
import tempfile
from datetime import UTC, datetime
from pathlib import Path

from gateway.errors import UnavailableError
from gateway.proto import etcd_pb2 as et
from gateway.rpc.etcd_member import STATUS
from gateway.setup.etcd import client as etcd
from gateway.setup.model import Cluster


def installed() -> tuple[int, int] | None:
    with contextlib.suppress(OSError, subprocess.CalledProcessError):
        return _parse(subprocess.check_output(["/usr/bin/etcd", "--version"], text=True))
    return None


def of_servers(cluster: Cluster) -> dict[str, tuple[int, int]]:
    """For a machine that has no certificate for etcd yet. Omits the servers that do not answer."""
    found: dict[str, tuple[int, int]] = {}
    if not (cluster.has_own_etcd and cluster.secrets.etcd_key):
        return found
    with tempfile.TemporaryDirectory(dir="/run", prefix="copygate-setup-") as directory:
        files = Path(directory, "ca.pem"), Path(directory, "client.pem")
        files[0].write_text(cluster.secrets.etcd_certificate)
        files[1].write_text(etcd.issue(cluster.servers[0], cluster.secrets, datetime.now(UTC)))
        for server in cluster.servers:
            with contextlib.suppress(UnavailableError):
                status = etcd.call([server], STATUS, et.StatusRequest(), et.StatusResponse, files)
                if version := _parse(status.version):
                    found[server.name] = version
    return found


def _parse(text: str) -> tuple[int, int] | None:
    found = re.search(r"(\d+)\.(\d+)\.", text)
    return (int(found[1]), int(found[2])) if found else None
