# SPDX-License-Identifier: BSD-3-Clause
"""Moving a file system between services: kills at every step, rivals, and stale state."""

import contextlib
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from datetime import timedelta

import pytest
from support.fs_services import Cluster, Mount
from support.waiting import LIMIT_S, wait_until

from gateway.base.progress import Monitor
from gateway.errors import (
    BusyError,
    CopygateError,
    ExistsError,
    FencedError,
    NoSpaceError,
    NotFoundError,
    OperationCancelledError,
    UnavailableError,
)
from gateway.fs import link, manage, moment, registry
from gateway.fs.backup import Backups
from gateway.fs.data import objects
from gateway.fs.layout import ROOT
from gateway.fs.service import moves, placements, systems
from gateway.fs.service.tree import QuotaError
from gateway.health import health
from gateway.library.filesystems import FileSystems
from gateway.mds.store import Space, u64
from gateway.proto import fs_pb2 as pb

Step = pb.MoveStep


@pytest.fixture
def cluster(stack, monkeypatch):
    with Cluster(stack, monkeypatch) as made:
        made.populate()
        made.systems.set("shared", stage="4M")  # so that a move has both kinds of claims
        yield made


def at_step(cluster, number, action):
    """Returns an event that is set once the action has run."""
    steps, done = itertools.count(1), threading.Event()

    def on_step():
        if next(steps) == number:
            action()
            done.set()

    cluster.on_step = on_step
    return done


def each_step(cluster, trial, stride=1):
    """Calls `trial(number, source, target)` until it returns False: the move has fewer steps.
    Then the file system must be whole on one service, and a repeated move must succeed."""
    source, target, content, ends = cluster.a, cluster.b, cluster.a.content(), set()
    for number in itertools.count(1, stride):
        has_happened = trial(number, source, target)
        cluster.on_step = lambda: None
        owner = cluster.owner()
        assert (owner.content(), (source if owner is target else target).content()) == (content, [])
        assert cluster.systems.get("shared").service == owner.name
        assert cluster.systems.move("shared", target.name).service == target.name
        assert cluster.owner() is target
        if not has_happened:
            break
        ends.add(owner is target)
        source, target = target, source
    assert number > 7
    with Mount(cluster.session) as mount:
        assert mount.names() == [b"kept"]
    return ends


def start_move(pool, session, target):
    return pool.submit(FileSystems(session).move, "shared", target.name)


@pytest.mark.timeout(5 * LIMIT_S)
@pytest.mark.parametrize(
    "victims", ["command", "source", "target", "source-target", "command-source-target"]
)
def test_kill_at_every_step_leaves_it_whole_on_one_service(cluster, monkeypatch, victims):
    kill_at_steps(cluster, monkeypatch, victims, stride=1)


def test_kill_of_all_at_every_third_step_leaves_it_whole_on_one_service(cluster, monkeypatch):
    kill_at_steps(cluster, monkeypatch, "command-source-target", stride=3)


def kill_at_steps(cluster, monkeypatch, victims, stride):
    command = cluster.connect()
    if "command" in victims:
        monkeypatch.setattr(objects, "FIRST_PATIENCE", timedelta(0))

    def trial(number, source, target):
        services = [
            one for name, one in (("source", source), ("target", target)) if name in victims
        ]
        sessions = [one.session for one in services] + [command] * ("command" in victims)
        killed = at_step(cluster, number, lambda: cluster.dead.update(sessions))
        with ThreadPoolExecutor() as pool:
            moving = start_move(pool, command, target)
            wait_until(lambda: killed.is_set() or moving.done(), interval=0.002)
            cluster.on_step = lambda: None
            for service in services:
                service.kill()
            records = source.record(), target.record()
            if len(services) == 2:
                assert sum(bool(one and systems.is_held(one)) for one in records) <= 1
            for service in services:
                assert not service.start()
            failure = moving.exception(LIMIT_S)
        assert failure is None or (command in cluster.dead and isinstance(failure, CopygateError))
        cluster.dead.clear()
        with monkeypatch.context() as patch:
            patch.setattr(moves, "SILENCE_S", 0)
            cluster.owner()
        return killed.is_set()

    # A command that lives continues when the service is back.
    assert each_step(cluster, trial, stride) == {True, "command" not in victims}


@pytest.mark.timeout(10 * LIMIT_S)
def test_kill_of_the_mds_at_every_step_leaves_it_whole_on_one_service(cluster):
    def trial(number, _, target):
        killed = at_step(cluster, number, cluster.stack.mds.kill)
        with ThreadPoolExecutor() as pool:
            moving = start_move(pool, cluster.session, target)
            wait_until(lambda: killed.is_set() or moving.done(), interval=0.002)
            cluster.on_step = lambda: None
            cluster.stack.mds.kill()
            cluster.stack.mds.start()
            with contextlib.suppress(UnavailableError):
                moving.result(LIMIT_S)
        wait_until(lambda: answers(cluster), interval=0.1)
        return killed.is_set()

    each_step(cluster, trial)


def answers(cluster):
    with contextlib.suppress(UnavailableError):
        return cluster.systems.get("shared")
    return None


def before_call(monkeypatch, number, action):
    """Runs the action before that call of this thread. Returns a list of its result."""
    calls, real, thread, done = (
        itertools.count(1),
        link.BlockingLink.call,
        threading.get_ident(),
        [],
    )

    def call(self, **operation):
        step = operation.get("move", Step())
        spaces = {step.page.space, *(record.space for record in step.records)}
        is_new = spaces <= {0, Space.FS_INODES}  # the other pages are copied in the same way
        if is_new and threading.get_ident() == thread and next(calls) == number:
            done.append(action())
        return real(self, **operation)

    monkeypatch.setattr(link.BlockingLink, "call", call)
    return done


def test_second_move_at_every_step_leaves_it_whole_on_one_service(cluster, monkeypatch):
    third = cluster.add("c")

    def trial(number, source, target):
        rival = (source, target, third)[number % 3].name
        with monkeypatch.context() as patch, contextlib.suppress(UnavailableError, BusyError):
            done = before_call(patch, number, lambda: cluster.systems.move("shared", rival))
            cluster.systems.move("shared", target.name)
        if cluster.owner() is third:
            cluster.systems.move("shared", source.name)
        return bool(done)

    each_step(cluster, trial)
    assert third.content() == []


def test_mount_at_every_step_stops_the_move_or_waits_for_it(cluster, monkeypatch):
    def use(name):
        with Mount(cluster.session) as mount:
            mount.create(name)
            return mount.reserved

    names, given, refused = [b"kept"], [], 0
    for number in itertools.count(1):
        target = cluster.b if cluster.owner() is cluster.a else cluster.a
        with ThreadPoolExecutor() as pool, monkeypatch.context() as patch:
            name = b"%03d" % number
            done = before_call(patch, number, lambda name=name: pool.submit(use, name))
            try:
                cluster.systems.move("shared", target.name)
            except BusyError:
                refused += 1
        if not done:
            break
        names.append(name)
        given.append(done[0].result())
    with Mount(cluster.session) as mount:
        assert mount.names() == sorted(names)
        with pytest.raises(BusyError, match="mounted"):
            cluster.systems.move("shared", "b" if cluster.owner() is cluster.a else "default")
    assert refused < 4 < len(given)
    for earlier, later in itertools.pairwise(given):
        assert earlier.inode_ids.end <= later.inode_ids.start
        assert earlier.addresses.end <= later.addresses.start


@pytest.mark.parametrize("rival", ["backup", "check", "delete", "restore", "set"])
def test_command_at_every_step_stops_the_move_or_follows_it(cluster, monkeypatch, tmp_path, rival):
    backups, library = Backups(cluster.session, str(tmp_path / "backups")), cluster.systems
    backups.create("shared", Monitor())

    def restore():
        with pytest.raises(ExistsError):
            backups.restore("shared", None, manage.Place(), Monitor())

    commands = {
        "backup": lambda: backups.create("shared", Monitor()).files == 2,
        "check": lambda: library.check("shared", deep=True).ok,
        "delete": lambda: library.delete("shared") is None,
        "restore": lambda: restore() is None,
        "set": lambda: library.set("shared", capacity=number << 20),
    }
    for number in itertools.count(1):
        target = cluster.b if cluster.owner() is cluster.a else cluster.a
        with ThreadPoolExecutor() as pool, monkeypatch.context() as patch:

            def begin():
                wait([running := pool.submit(commands[rival])], timeout=0.1)
                return running

            done = before_call(patch, number, begin)
            with contextlib.suppress(BusyError, NotFoundError):
                library.move("shared", target.name)
        if not done:
            break
        assert done[0].result()
        if rival == "delete":
            wait_until(lambda: not (cluster.a.record() or cluster.b.record()))
            assert (cluster.a.content(), cluster.b.content(), library.list()) == ([], [], [])
            cluster.populate()
        found = library.get("shared")
        assert (found.files, found.capacity) == (2, number << 20 if rival == "set" else None)
    assert number > 7


def leave(cluster, *, load=True):
    """Begins a move to b, as a command that then stalls. Returns its ID."""
    left = cluster.step(cluster.a, Step.LEAVE, peer="b")
    number = left.descriptions[0].file_system.move.id
    cluster.step(cluster.b, Step.ARRIVE, id=number, peer="default")
    for space in systems.LASTING if load else [Space.FS_INODES]:
        page = cluster.step(cluster.a, Step.READ, id=number, page=pb.Dump(space=space))
        cluster.step(cluster.b, Step.LOAD, id=number, records=page.records)
    return number


def test_nothing_changes_a_file_system_while_it_moves(cluster, monkeypatch):
    content, number = cluster.a.content(), leave(cluster)
    monkeypatch.setattr(link, "PATIENCE_S", 0)
    for work in (
        lambda: cluster.systems.delete("shared", force=True),
        lambda: cluster.systems.set("shared", trash=0),
        lambda: cluster.systems.check("shared"),
        lambda: cluster.systems.restore_files("shared", ["/deleted"]),
        lambda: cluster.systems.set("shared", stage="4M"),
    ):
        with pytest.raises(UnavailableError, match="being moved"):
            work()
    for service in ("default", "b"):
        with pytest.raises((ExistsError, UnavailableError)):
            cluster.systems.create("shared", service=service)
    assert [(one.state, one.service) for one in cluster.systems.list()] == [("moving", "default")]
    assert cluster.a.content() == content
    cluster.step(cluster.a, Step.HAND_OVER, id=number)
    assert (cluster.owner(), cluster.b.content()) == (cluster.b, content)


def test_trash_expires_only_on_the_service_that_has_the_file_system(cluster):
    cluster.systems.set("shared", trash=2)
    number, content = leave(cluster), cluster.a.content()
    cluster.populate("clock")  # its trash is younger, so it expires later
    cluster.systems.set("clock", trash=2)
    wait_until(lambda: not cluster.systems.get("clock").trashed_files, interval=0.1)
    assert cluster.b.content() == content
    assert (
        len(cluster.systems.list_trash("clock")) + 1 == cluster.systems.get("shared").trashed_files
    )
    cluster.step(cluster.a, Step.HAND_OVER, id=number)
    wait_until(lambda: not cluster.systems.get("shared").trashed_files, interval=0.1)


def test_move_is_refused_unless_it_is_safe(cluster, monkeypatch):
    with manage.open_link(cluster.session, "shared") as one, moment.capture(one, Monitor()):
        with pytest.raises(BusyError, match="backup"):
            cluster.systems.move("shared", "b")
        assert cluster.systems.get("shared").state == "ready"
    with manage.creating(cluster.session, pb.FileSystem(name="new"), "default"):
        with pytest.raises(BusyError, match="incomplete"):
            cluster.systems.move("new", "b")
        with pytest.raises(ExistsError, match="unfinished"):
            cluster.systems.create("new", service="b")
    for name, service in (("absent", "b"), ("shared", "absent")):
        with pytest.raises(NotFoundError, match="absent"):
            cluster.systems.move(name, service)

    number = leave(cluster, load=False)
    with pytest.raises(UnavailableError, match="lacks records"):
        cluster.step(cluster.a, Step.HAND_OVER, id=number)
    cancel = threading.Event()
    with pytest.raises(OperationCancelledError):
        cluster.systems.move("shared", "b", progress=lambda _: cancel.set(), cancel=cancel)
    assert cluster.a.record().state == pb.FileSystem.READY

    cluster.b.kill()
    monkeypatch.setattr(moves, "ASK_S", 0.1)
    with pytest.raises(UnavailableError, match="cannot use the service b"):
        cluster.systems.move("shared", "b")
    assert cluster.systems.get("shared").state == "ready"


def test_target_that_fills_up_returns_its_space(cluster):
    class Quota:
        def count(self, _):
            pass

        def require(self, *, urgent):
            if not urgent and cluster.b.content():
                raise QuotaError("etcd is nearly full")

    cluster.b.server._serving[0].quota = Quota()
    with pytest.raises(NoSpaceError):
        cluster.systems.move("shared", "b")
    assert (cluster.owner(), cluster.b.content()) == (cluster.a, [])


def test_move_keeps_the_claims_on_the_objects_and_does_not_legitimize_a_copy(cluster):
    cluster.systems.check("shared")
    cluster.systems.move("shared", "b")
    assert not cluster.b.stop() and not cluster.b.start()
    assert cluster.systems.check("shared").ok
    cluster.b.stop()
    cluster.b.copy()()
    assert not cluster.b.start()
    with pytest.raises(FencedError, match="copied or moved"):
        cluster.systems.move("shared", "default")


def test_old_copy_of_the_source_does_not_serve_what_has_left(cluster):
    put_back = cluster.a.copy()
    cluster.systems.move("shared", "b")
    put_back()
    assert "outdated copy" in cluster.a.start()
    assert not cluster.a.start(accept_old_copy=True)
    assert cluster.a.record() is None or not systems.is_held(cluster.a.record())
    assert cluster.owner() is cluster.b


def lose_the_target(cluster):
    """Afterwards the source has its store from before the move. Returns the target's."""
    source, content = cluster.a.copy(), cluster.a.content()
    cluster.systems.move("shared", "b")
    cluster.b.stop()
    target = cluster.b.copy()
    cluster.b.lose()
    source()
    assert cluster.a.content() == content
    return target


def test_old_copy_keeps_what_has_left_until_the_other_service_confirms(
    cluster, caplog, monkeypatch
):
    def records():
        """The root gets the mark that asks for a deep check."""
        return [one for one in cluster.a.content() if one[:2] != (Space.FS_INODES, u64(ROOT))]

    monkeypatch.setattr(placements, "CONFIRM_S", 0.1)
    lose_the_target(cluster)
    content = records()
    for _ in range(2):
        assert "shared has moved to the service b" in cluster.a.start(accept_old_copy=True)
    assert records() == content
    assert not cluster.b.start(replace=True)
    assert "lacks the file system shared" in caplog.text
    assert "has moved to" in str(health.status(cluster.session).warnings)
    assert not cluster.a.start(accept_old_copy=True)
    assert (cluster.owner(), records()) == (cluster.a, content)


@pytest.mark.parametrize("returns", ["store", "mds", "both"])
def test_what_was_given_up_does_not_displace_the_recovered_file_system(cluster, returns):
    put_back = lose_the_target(cluster)
    before = cluster.attributes()
    assert not cluster.b.start(replace=True)
    assert cluster.systems.list() == []
    assert not cluster.a.start(accept_old_copy=True)
    cluster.systems.take_over("shared")
    with Mount(cluster.session) as mount:
        mount.create(b"later")
    cluster.b.kill()
    if returns != "store":
        cluster.forget(before)
        wait_until(lambda: registry.placement(cluster.session, "shared").service != "b")
    if returns != "mds":
        put_back()
        assert "--replace" in cluster.b.start()
        assert not cluster.b.start(accept_old_copy=True)
    assert cluster.owner() is cluster.a
    with Mount(cluster.session) as mount:
        assert mount.names() == [b"kept", b"later"]


def hand_over_and_kill_the_target(cluster):
    """Afterwards only the source knows its decision."""
    number = leave(cluster)

    def on_step():
        if cluster.a.record().move.phase == pb.Move.LEFT:
            cluster.dead.update([cluster.a.session, cluster.b.session, command])

    command, cluster.on_step = cluster.session, on_step
    with pytest.MonkeyPatch.context() as patch, pytest.raises(CopygateError):
        patch.setattr(link, "PATIENCE_S", 0)
        cluster.step(cluster.a, Step.HAND_OVER, id=number)
    cluster.on_step = lambda: None
    cluster.a.kill()
    cluster.b.kill()
    cluster.dead.discard(command)


def test_decided_move_waits_for_the_right_store_of_the_target(cluster):
    content = cluster.a.content()
    hand_over_and_kill_the_target(cluster)
    cluster.a.start()
    wait_until(lambda: registry.placement(cluster.session, "shared").service == "b")
    assert [one.name for one in health.status(cluster.session).file_services if one.needed] == ["b"]

    real, cluster.b.data = cluster.b.data, cluster.b.data.with_name("empty")
    assert "another metadata service" in cluster.b.start()
    cluster.forget()  # as after `mds recover`, so the empty store is admitted
    assert not cluster.b.start()
    wait_until(lambda: "other metadata" in str(health.status(cluster.session).faults), interval=0.1)
    assert cluster.a.content() == content
    cluster.b.stop()
    cluster.b.data = real
    assert not cluster.b.start()
    assert (cluster.owner(), cluster.b.content()) == (cluster.b, content)


@pytest.mark.parametrize("has_served", [False, True])
def test_source_keeps_its_copy_if_the_store_of_the_target_is_lost(cluster, has_served):
    content = cluster.a.content()
    hand_over_and_kill_the_target(cluster)
    cluster.a.start()
    wait_until(lambda: registry.placement(cluster.session, "shared").service == "b")
    cluster.a.kill()
    if has_served:
        cluster.b.start()
        with Mount(cluster.session) as mount:
            mount.create(b"lost")
    put_back = cluster.b.copy()
    cluster.b.lose()
    assert not cluster.b.start(replace=True)
    assert not cluster.a.start()
    wait_until(lambda: not (record := cluster.a.record()) or not record.move.phase)
    assert cluster.a.content() == content
    wait_until(lambda: registry.placement(cluster.session, "shared").service == "default")
    if has_served:
        with pytest.raises(FencedError, match="does not match its volume"):
            cluster.systems.check("shared")
        cluster.systems.take_over("shared")
    put_back()
    assert "--replace" in cluster.b.start()
    assert not cluster.b.start(accept_old_copy=True)
    assert cluster.owner() is cluster.a
    with Mount(cluster.session) as mount:
        assert mount.names() == [b"kept"]


def test_target_takes_over_although_the_source_has_died_since(cluster):
    hand_over_and_kill_the_target(cluster)
    cluster.a.start()
    wait_until(lambda: registry.placement(cluster.session, "shared").service == "b")
    cluster.a.kill()
    cluster.b.start()
    with Mount(cluster.session) as mount:
        assert mount.names() == [b"kept"]
    cluster.systems.delete("shared")
    cluster.a.start()  # it must not bring the file system back
    wait_until(lambda: cluster.a.record() is None and not registry.placements(cluster.session))
    assert cluster.systems.list() == []


def test_leftovers_are_removed_when_the_peer_was_replaced(cluster):
    leave(cluster)
    cluster.a.lose()
    assert not cluster.a.start(replace=True)
    wait_until(lambda: cluster.b.record() is None)
    assert cluster.systems.create("shared", service="b").service == "b"


@pytest.mark.parametrize("is_restored", [True, False])
def test_mds_that_has_lost_the_move_learns_it_again(cluster, is_restored):
    before = cluster.attributes() if is_restored else None
    cluster.systems.move("shared", "b")
    with Mount(cluster.session) as mount:
        cluster.b.kill()
        cluster.forget(before)
        cluster.b.start()
        cluster.forget(before)
        mount.create(b"later")
        wait_until(lambda: registry.placement(cluster.session, "shared").service == "b")
    with pytest.raises(ExistsError):
        cluster.systems.create("shared", service="default")
    assert cluster.owner() is cluster.b


@pytest.mark.parametrize("keeps", ["source", "target"])
@pytest.mark.parametrize("is_running", [True, False], ids=["running", "stopped"])
def test_source_that_was_restored_with_the_mds_waits_for_a_decision(cluster, is_running, keeps):
    """Both copies have changed, because nothing knew of the move while the target was down."""
    cluster.a.stop()
    put_back, before = cluster.a.copy(), cluster.attributes()
    cluster.a.start()
    cluster.systems.move("shared", "b")
    with Mount(cluster.session) as mount:
        mount.create(b"target")
    cluster.b.kill()
    put_back()
    cluster.forget(before)
    assert not cluster.a.start()
    cluster.systems.take_over("shared")
    with Mount(cluster.session) as mount:
        mount.create(b"source")
    content = cluster.a.content()
    if is_running:
        cluster.b.start()
        wait_until(lambda: "outdated copy" in cluster.a.server.reporter.report.problem)
        cluster.a.stop()
    else:
        cluster.a.stop()
        cluster.b.start()
    assert "shared has moved to the service b" in cluster.a.start()
    assert cluster.a.content() == content

    if keeps == "source":
        cluster.b.lose()
        assert not cluster.b.start(replace=True)
    else:
        cluster.systems.take_over("shared")
    assert not cluster.a.start(accept_old_copy=keeps == "target")
    assert cluster.owner() is (cluster.a if keeps == "source" else cluster.b)
    cluster.systems.take_over("shared")
    with Mount(cluster.session) as mount:
        assert mount.names() == [b"kept", keeps.encode()]


def test_name_that_two_services_have_is_reported_and_neither_is_lost(cluster):
    """The MDS has lost the placement while its service was down."""
    first = cluster.systems.get("shared").uuid
    cluster.a.kill()
    cluster.forget()
    wait_until(lambda: registry.find(cluster.session, "", "b"))
    second = cluster.systems.create("shared", service="b").uuid
    cluster.a.start()
    wait_until(lambda: "another file system" in str(health.status(cluster.session).faults))
    assert cluster.systems.get("shared").uuid == second
    cluster.systems.delete("shared")
    wait_until(lambda: registry.placement(cluster.session, "shared").uuid == first)
    assert cluster.systems.get("shared").uuid == first
