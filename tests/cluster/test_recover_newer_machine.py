# SPDX-License-Identifier: BSD-3-Clause
"""A secured cluster gets a chunkserver after the metadata backup, and the backup is restored."""

import threading

import pytest
from support.secured import SecuredStack
from support.stack import SHORT_LEASE_S
from support.waiting import wait_until

from gateway.api.recovery import recover_metadata
from gateway.api.security import Security
from gateway.base.session import Session
from gateway.errors import OperationCancelledError
from gateway.library.connection import Connection

pytestmark = pytest.mark.timeout(600)

NAMES = [f"v{number}" for number in range(12)]


@pytest.fixture
def stack(tmp_path):
    """The MDS is stopped, and half of the volumes have their data on the newer chunkserver."""
    small = ("--wal-size", "32M", "--reserve", "8M")
    with SecuredStack(tmp_path, mds_options=("--copysets", "2"), chunkserver_options=small) as up:
        up.restart_mds(lease_s=SHORT_LEASE_S)  # each recovery waits for a lease
        cluster = Connection(up.session)
        up.copygate("cluster", "balance", "--pause")
        for name in NAMES:
            cluster.volumes.create(name, "64M")
        up.user("dismissed", ["admin"])
        up.token = up.security.create_token()
        up.copygate("mds", "--data", tmp_path / "mds", "backup", tmp_path / "backup")
        up.users.delete("dismissed")
        up.security.revoke_token(up.token.id)
        up.add_chunkserver()
        wait_until(lambda: cluster.status().chunkservers[1].leaders, "copysets on the new one")
        for name in NAMES:
            with cluster.volumes.open(name, "r+b") as disk:
                disk.write(b"a" * 4096)
        up.mds.stop()
        yield up


def restore(stack):
    data, backup = stack.folder / "mds", stack.folder / "backup"
    restored = stack.copygate_json("mds", "--data", data, "restore", backup, "--set-aside")
    stack.mds.start()
    stack.session.close()
    return restored


def recover_until(stack, words):
    cancel = threading.Event()
    with pytest.raises(OperationCancelledError):
        recover_metadata(
            stack.session, cancel=cancel, notice=lambda text: words in text and cancel.set()
        )


def admit(stack):
    directory = stack.identities / stack.chunkservers[1].name
    with Session(stack.mds_address, stack.session.mds_grpc, identity=str(directory)) as machine:
        token = stack.security.create_token().token
        Security(machine).join(token, name=directory.name, replace=True)


def assert_complete(stack):
    cluster = Connection(stack.session)
    for name in NAMES:
        with cluster.volumes.open(name) as disk:
            assert disk.read(4096) == b"a" * 4096
    wait_until(lambda: cluster.status().healthy, "a healthy cluster")


def test_recovery_waits_until_the_refused_machine_has_joined_again(stack):
    again = restore(stack)["valid_again"]
    assert [user["name"] for user in again["users"]] == ["dismissed"]
    assert [token["id"] for token in again["tokens"]] == [stack.token.id]
    recover_until(stack, "join --replace --name chunkserver-2")
    admit(stack)
    result = recover_metadata(stack.session)
    assert "dismissed" not in [user.name for user in result.users]
    assert stack.token.id not in [token.id for token in result.tokens]
    assert not result.unknown_volumes
    assert_complete(stack)


def test_machine_that_is_down_is_awaited_and_recovered_when_it_returns(stack):
    newer = stack.chunkservers[1]
    newer.stop()
    restore(stack)
    recover_until(stack, "waiting for the leaders of 1-3")
    result = recover_metadata(stack.session, incomplete=True)
    assert any("chunkserver 2" in line for line in result.unknown)
    cluster = Connection(stack.session)
    assert not cluster.status().healthy
    admit(stack)
    newer.launch()
    wait_until(lambda: "mds recover" in (cluster.status().not_fit or ""), "the MDS to notice")
    recover_metadata(stack.session)
    assert_complete(stack)
