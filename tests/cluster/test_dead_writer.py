# SPDX-License-Identifier: BSD-3-Clause
"""Copies of a volume outlast the lease of a writer that has just died."""

import functools

import copygate
import pytest
from support import libnbd
from support.stack import hanging

from gateway.base.session import Session
from gateway.client.mds import MdsClient
from gateway.volumes import snapshots

DATA = b"x" * 4096


@pytest.fixture
def cluster(stack, monkeypatch):
    """The MDS answers long before a lease expires, as it does with the real limits."""
    create = functools.partialmethod(MdsClient.create_snapshots, wait_s=0)
    monkeypatch.setattr(MdsClient, "create_snapshots", create)
    stack.create_volume("v", "8M")
    with copygate.connect(stack.mds_address, mds_grpc=f"127.0.0.1:{stack.grpc_port}") as made:
        yield made


def writer(stack, *options):
    gateway = stack.gateway("v", options=options)
    client = libnbd.connect(gateway.uri)
    client.pwrite(DATA, 0)
    return gateway.daemon, client


@pytest.mark.parametrize("writers", [1, 2])
def test_backup_waits_for_the_lease_of_a_dead_writer(
    stack, cluster, tmp_path, monkeypatch, writers
):
    stack.restart_mds(lease_s=4)
    monkeypatch.setattr(snapshots, "RETRY_S", 0.5)
    daemons = [writer(stack, *["--shared"] * (writers - 1)) for _ in range(writers)]
    backups = cluster.backups(tmp_path / "backups")
    daemons[0][0].kill()
    backups.restore(backups.create("v").id, "restored")
    with cluster.volumes.open("restored") as file:
        assert file.read(len(DATA)) == DATA


@pytest.mark.usefixtures("long_lease")
def test_wait_for_a_writer_ends_and_leaves_no_snapshot(
    stack, stack_factory, cluster, tmp_path, monkeypatch
):
    other = stack_factory()
    grpc = {one.mds_address: f"127.0.0.1:{one.grpc_port}" for one in (stack, other)}
    monkeypatch.setattr(Session, "find_server", lambda session: grpc[session.mds])
    daemon, _client = writer(stack)
    copies = (
        cluster.backups(tmp_path / "backups").create,
        functools.partial(cluster.replication.replicate, to=other.mds_address),
    )

    def interrupt(text):
        if "confirms" in text:
            raise KeyboardInterrupt

    with hanging(daemon):
        monkeypatch.setattr(snapshots, "WRITER_S", 0.3)
        for copy in copies:
            with pytest.raises(KeyboardInterrupt):
                copy("v", notice=interrupt)
            with pytest.raises(copygate.BusyError, match="pending"):
                copy("v")
    assert all(one.deleting for one in cluster.snapshots.list("v"))
