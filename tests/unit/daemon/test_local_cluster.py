# SPDX-License-Identifier: BSD-3-Clause
"""A client uses the local socket only if nothing names another cluster."""

import socket
import tempfile
from types import SimpleNamespace

import pytest
from support import pki

from gateway.daemon import local_cluster
from gateway.daemon import run_folder as rf
from gateway.errors import InvalidArgumentError
from gateway.fs import registry
from gateway.proto import fs_pb2
from gateway.rpc.endpoint import Endpoint
from gateway.security import identity

OURS = "11111111-1111-1111"


@pytest.fixture
def local(monkeypatch, tmp_path):
    """A cluster on a Unix socket."""
    with (
        tempfile.TemporaryDirectory(prefix="cg-", dir="/tmp") as base,
        socket.socket(socket.AF_UNIX) as unix,
    ):
        monkeypatch.setenv("COPYGATE_RUN_FOLDER", base)
        monkeypatch.setenv(identity.VARIABLE, identity.NONE)
        with rf.run_folder(tmp_path) as folder:
            unix.bind(folder.endpoint(rf.MDS).path)
            unix.listen()

            def describe(cluster=OURS, *addresses):
                local_cluster.publish(folder.path, local_cluster.About(addresses, cluster))

            describe()
            mds = str(folder.endpoint(rf.MDS))
            yield SimpleNamespace(mds=mds, describe=describe)


def test_identity_decides_whether_the_local_cluster_is_meant(local, tmp_path):
    directory = str(pki.Authority().identity(tmp_path / "id", "alice", ["admin"]).directory)
    with pytest.raises(InvalidArgumentError, match="another cluster"):
        rf.asked_mds(None, directory)
    local.describe(identity.find(directory).principal.cluster[: local_cluster.ID_LENGTH])
    assert rf.asked_mds(None, directory) == local.mds


def test_grpc_address_of_another_server_excludes_the_local_cluster(local):
    with pytest.raises(InvalidArgumentError, match="--mds-grpc"):
        rf.asked_mds(None, grpc="127.0.0.1:7701")
    local.describe(OURS, Endpoint("0.0.0.0", 7701))  # noqa: S104
    assert rf.asked_mds(None, grpc="127.0.0.1:7701") == local.mds


def test_file_service_socket_of_another_local_cluster_is_not_used(local):
    registration = fs_pb2.Registration(addresses=[local.mds.removesuffix("mds") + "fs"])
    local.describe(OURS, Endpoint("127.0.0.1", 7700))
    assert registry.reachable(SimpleNamespace(mds="127.0.0.1:7700"), registration)
    assert not registry.reachable(SimpleNamespace(mds="127.0.0.1:7800"), registration)
