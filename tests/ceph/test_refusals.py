# SPDX-License-Identifier: BSD-3-Clause
"""Features that need Copygate's own store refuse a linked volume."""

import pytest
from support.process import tcp_accepts
from support.waiting import wait_until

from gateway.base.session import Session
from gateway.csi.catalog import Catalog
from gateway.errors import InvalidArgumentError
from gateway.fs.data import volume
from gateway.proto import fs_pb2


def test_commands_name_the_alternative(stack, tmp_path):
    stack.add_chunkserver()
    stack.wait_for_leaders()
    stack.create_volume("v", "8M")
    stack.copygate("volume", "create", "own", "8M")
    target = tmp_path / "backups"
    job = ("backup", "run", "--target", target, "--all-volumes")
    assert "/v is linked" in stack.copygate(*job, status=1).stderr
    stack.copygate(*job, "--exclude", "v")
    for command, advice in {
        "volume resize v 1G": "rbd resize",
        "volume resize v 1M": "rbd resize",
        "volume move v --pool default": "rbd migration",
        "volume locate v 0": "ceph osd map",
        "snapshot create v@s": "rbd snap",
        "snapshot schedule v --every 1h --keep 1d": "rbd snap",
        "snapshot rollback v@s": "rbd snap rollback",
        "clone v@s c": "rbd clone",
        "flatten v": "rbd flatten",
        f"backup create v {target}": "rbd export",
        f"backup restore {target} own v": "copygate import",
    }.items():
        assert advice in stack.copygate(*command.split(), status=2).stderr, command


def test_replication_refuses_either_end(stack, stack_factory):
    other = stack_factory()
    other.mds.stop()
    other.grpc_ports[0] = other.mds_port + 1  # where --to expects it
    other.mds.argv += ["--grpc-listen", f"127.0.0.1:{other.grpc_port}"]
    other.mds.launch()
    wait_until(lambda: tcp_accepts(other.grpc_port), "the MDS")
    stack.create_volume("v", "8M")
    stack.copygate("volume", "create", "own", "8M")
    other.copygate("volume", "create", "replicas", "--folder")
    other.create_volume("replicas/own", "8M")
    for name in ("v", "own"):
        refused = stack.copygate("replicate", name, "--to", other.mds_address, status=2)
        assert "rbd mirror" in refused.stderr


def test_csi_and_file_systems_refuse_a_link(stack):
    for directory in ("filesystems", "filesystems/f"):
        stack.copygate("volume", "create", directory, "--folder")
    stack.create_volume("filesystems/f/data-1", "8M")
    with Session(stack.mds_address, f"127.0.0.1:{stack.grpc_port}") as session:
        with pytest.raises(InvalidArgumentError, match="ceph-csi"):
            Catalog(session, "kubernetes").volume("filesystems/f/data-1")
        with pytest.raises(InvalidArgumentError, match="CephFS"):
            volume.create(session, fs_pb2.FileSystem(name="f", uuid="1"))
