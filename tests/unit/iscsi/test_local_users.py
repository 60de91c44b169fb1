# SPDX-License-Identifier: BSD-3-Clause
"""The user at the other end of a loopback connection."""

import os
import socket

import pytest

from gateway.daemon import local_cluster
from gateway.iscsi import addresses
from gateway.iscsi.local_users import LocalUsers
from gateway.rpc.endpoint import Endpoint


def test_user_of_a_closed_socket_is_not_known():
    with socket.create_server(("127.0.0.1", 0)) as server:
        with socket.create_connection(server.getsockname()) as client:
            ends = server.getsockname(), client.getsockname()
            assert addresses.peer_uid(*ends) == os.geteuid()
        assert "not known" in LocalUsers().refusal(*ends)


@pytest.mark.parametrize(("port", "mode"), [(6700, 0o660), (6700, 0o600), (6800, 0o660)])
def test_group_of_the_clusters_socket_is_admitted_also_while_it_is_gone(
    tmp_path, monkeypatch, port, mode
):
    monkeypatch.setenv("COPYGATE_RUN_FOLDER", str(tmp_path))
    monkeypatch.setattr(addresses, "peer_uid", lambda *_: 1)
    monkeypatch.setattr(os, "getgrouplist", lambda *_: [os.getegid()])
    (folder := tmp_path / "cluster").mkdir()
    local_cluster.publish(folder, local_cluster.About((Endpoint(host="127.0.0.1", port=port),)))
    (folder / "mds").touch()
    (folder / "mds").chmod(mode)
    users = LocalUsers("127.0.0.1:6700,127.0.0.2:6700")
    users.learn()
    (folder / "mds").unlink()
    users.learn()
    is_admitted = users.refusal(("127.0.0.1", 1), ("127.0.0.1", 2)) is None
    assert is_admitted == ((port, mode) == (6700, 0o660))
