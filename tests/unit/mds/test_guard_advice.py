# SPDX-License-Identifier: BSD-3-Clause
"""The remedy for a conflict with etcd fits the service whose copy it is."""

from pathlib import Path
from unittest import mock

from gateway.fs.service import server
from gateway.mds.store import backup, guard


def test_only_the_mds_advises_mds_restore():
    def hint(name):
        etcd, keys = mock.Mock(options=list), mock.Mock(prefix="p")
        origin, file = mock.Mock(cluster="c"), Path(f"/data/{name}.kept-1")
        shared = guard.Shared(origin, None, 1)
        return guard.explain(
            guard.Conflict.FOREIGN, origin, shared, file, etcd=etcd, keys=keys
        ).hint

    assert "copygate mds " in hint(backup.COPY)
    assert "copygate mds " not in hint(server.COPY)
    assert f"/data/{server.COPY}.kept-1" in hint(server.COPY)
