# SPDX-License-Identifier: BSD-3-Clause
"""Cluster administration through the library, on four chunkservers with three replicas."""

import io
import threading

import pytest
from support.stack import Stack, hanging
from support.waiting import wait_until

from gateway.api import balance, problems, recovery, rejoin, topology
from gateway.api.copysets import Copysets, Retirement
from gateway.base.results import to_json
from gateway.base.session import Session
from gateway.errors import (
    ConfigError,
    CopygateError,
    InvalidArgumentError,
    NotFoundError,
    OperationCancelledError,
)
from gateway.health import health, scrub


def connect(stack):
    return Session(stack.mds_address, f"127.0.0.1:{stack.grpc_port}")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """The balancer is paused, so only the tests move replicas."""
    stack = Stack(
        tmp_path_factory.mktemp("cluster"),
        replicas=3,
        mds_options=("--copysets", "2"),
        chunkserver_options=("--wal-size", "64M"),
    )
    with stack, connect(stack) as session:
        balance.configure(session, paused=True)
        stack.add_chunkserver()
        yield stack


@pytest.fixture
def session(cluster):
    with connect(cluster) as session:
        wait_until(lambda: health.status(session).healthy, "a healthy cluster")
        yield session


def members(copyset):
    return {member.chunkserver for member in copyset.members}


def test_status_matches_the_command(cluster, session):
    status = health.status(session)
    assert (status.state, status.replicas, status.next) == ("healthy", 3, ())
    assert [server.zone for server in status.chunkservers] == ["z1", "z2", "z3", "z4"]
    assert status.copysets.count == len(Copysets(session).list())
    printed = cluster.copygate_json("status")
    assert list(printed) == list(to_json(status))
    assert printed["cluster"] == status.cluster


def test_paused_balancer_is_only_a_warning(session):
    report = problems.check(session)
    assert report.healthy
    [paused] = [problem for problem in report.problems if "paused" in problem.what]
    assert not paused.serious
    assert paused.hint == "run: copygate cluster balance --resume"


def test_copy_rate_is_set_and_reset_without_resuming_moves(session):
    assert balance.configure(session, copy_rate="8M").copy_rate == 8 << 20
    found = balance.configure(session, copy_rate=0)
    assert (found.copy_rate, found.paused, found.pools[0].replicas) == (None, True, 3)


def test_leadership_is_transferred(session):
    copysets = Copysets(session)
    first = copysets.list()[0]
    target = min(members(first) - {first.leader})
    assert copysets.transfer_leader(first.copyset, target).leader == target
    with pytest.raises(NotFoundError, match="there is no copyset 9-9"):
        copysets.get("9-9")


def test_move_continues_after_its_wait_is_cancelled(cluster, session):
    copysets, cancel, notices = Copysets(session), threading.Event(), []
    name = next(c.copyset for c in copysets.list() if members(c) == {1, 2, 3})
    with hanging(cluster.chunkservers[3]), pytest.raises(OperationCancelledError):
        copysets.move(
            name, 1, 4, wait=True, cancel=cancel, notice=notices.append,
            progress=lambda _: cancel.set(),
        )  # fmt: skip
    assert notices[0].startswith(f"copyset {name}, 1 -> 4: ")
    wait_until(lambda: members(copysets.get(name)) == {2, 3, 4}, "the move")
    wait_until(lambda: not copysets.list(changing=True), "the end of the move")

    progress = []
    retired = copysets.retire(4, wait=True, progress=progress.append)
    assert retired == Retirement(4, retiring=True, copysets=0)
    assert members(copysets.get(name)) == {1, 2, 3}
    assert not copysets.list(chunkserver=4)
    assert progress[-1].done == progress[-1].total > 0
    assert not copysets.cancel_retirement(4).retiring


def test_copyset_with_a_majority_is_not_forced(session):
    copysets = Copysets(session)
    assert not copysets.losses()
    name = copysets.list()[0].copyset
    with pytest.raises(CopygateError, match=r"has a majority|has just started"):
        copysets.force([name])
    assert len(copysets.get(name).members) == 3


def test_scrub_is_waited_for_and_the_wait_can_be_cancelled(cluster, session):
    cancel = threading.Event()
    with hanging(cluster.chunkservers[1]):
        started = scrub.start(session, [2])
        with pytest.raises(OperationCancelledError):
            scrub.wait(session, started, cancel=cancel, progress=lambda _: cancel.set())
    [result] = scrub.wait(session, started)
    assert (result.id, result.scrub.bad_blocks) == (2, 0)
    assert result.scrub.completed_request == started.request


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_topology_saved_on_windows_is_applied(cluster, session, tmp_path, encoding):
    name, file = f"pool-{encoding}", tmp_path / "topology.toml"
    file.write_text(f'[[pool]]\nname = "{name}"\n', encoding=encoding, newline="\r\n")
    planned = topology.apply(session, file, dry_run=True)
    assert name in planned.changes[0]
    assert name not in topology.current(session)
    printed = cluster.copygate_json("topology", "apply", "-", stdin=file.read_bytes())
    assert printed == to_json(planned)
    assert name in topology.current(session)
    assert not topology.apply(session, io.BytesIO(file.read_bytes())).changes


@pytest.mark.parametrize("content", [b"[[pool", b"\xff\x00\xfe\x80\x00"])
def test_invalid_topology_names_its_file(session, tmp_path, content):
    file = tmp_path / "topology.toml"
    file.write_bytes(content)
    with pytest.raises(ConfigError) as caught:
        topology.apply(session, file)
    assert caught.value.context["file"] == file


def test_rejoin_stops_waiting_for_a_running_chunkserver_when_cancelled(cluster, session):
    cancel = threading.Event()
    cancel.set()
    with pytest.raises(OperationCancelledError):
        rejoin.empty(session, cluster.data, data_is_lost=True, cancel=cancel)
    assert (cluster.data / "format").exists()


def test_keeping_data_refuses_a_directory_of_something_else(tmp_path):
    with pytest.raises(InvalidArgumentError, match="not a chunkserver's"):
        rejoin.keep_data(tmp_path)


def test_only_replica_is_deleted_only_if_declared_lost_and_confirmed(stack):
    stack.chunkserver.stop()
    with connect(stack) as session:
        with pytest.raises(InvalidArgumentError, match="only one replica"):
            rejoin.empty(session, stack.data)
        with pytest.raises(OperationCancelledError):
            rejoin.empty(session, stack.data, data_is_lost=True, confirm=lambda _: False)
        assert (stack.data / "format").exists()
        assert rejoin.empty(session, stack.data, data_is_lost=True).replaces
    assert not (stack.data / "format").exists()


def test_rejoin_keeps_data_that_became_necessary_during_the_prompt(tmp_path):
    def lose_the_others(_):
        for server in stack.chunkservers[1:]:
            server.kill()
        wait_until(lambda: Copysets(session).list()[0].state in {"no majority", "leaderless"})
        return True

    stack = Stack(tmp_path, replicas=3, mds_options=("--copysets", "1"))
    with stack, connect(stack) as session:
        stack.chunkserver.stop()
        with pytest.raises(InvalidArgumentError, match="may need"):
            rejoin.empty(session, stack.data, confirm=lose_the_others)
        assert (stack.data / "format").exists()


def test_recovery_reports_its_stage_and_can_be_cancelled(stack):
    cancel, stages = threading.Event(), []

    def notice(stage):
        stages.append(stage)
        cancel.set()

    with connect(stack) as session, pytest.raises(OperationCancelledError):
        recovery.recover_metadata(session, dry_run=True, cancel=cancel, notice=notice)
    assert len(stages) == 1
