# SPDX-License-Identifier: BSD-3-Clause
"""A controller crashes after each of its calls to the cluster in turn, and a new one repeats the
request. Or it is delayed there, while another controller continues."""

import contextlib
import itertools

import pytest
from support.csi import GIB, creation, mount, session_of
from support.waiting import wait_until

from gateway.base import loop
from gateway.csi import replay
from gateway.csi.catalog import Catalog
from gateway.csi.controller import Controller
from gateway.csi.publications import Publications
from gateway.csi.reaper import Reaper
from gateway.csi.status import AbortedError, PreconditionError
from gateway.errors import CopygateError, FencedError
from gateway.library.connection import Connection
from gateway.proto import csi_pb2 as csi


class Crash(BaseException):
    """No handler of the driver catches it."""


def test_every_request_can_be_repeated_after_a_crash_at_any_point(stack, monkeypatch):
    session, real_wait = session_of(stack), loop.wait
    catalog, cluster = Catalog(session, "kubernetes"), Connection(session)
    Publications(catalog).register("a")
    crashes = []

    def call(survives, method, **fields):
        request = getattr(csi, method.title().replace("_", "") + "Request")(**fields)
        calls = itertools.count(1)

        def crashing_wait(*arguments):
            try:
                return real_wait(*arguments)
            finally:
                if next(calls) == survives:
                    crashes.append(survives)
                    raise Crash

        with monkeypatch.context() as patch:
            patch.setattr(loop, "wait", crashing_wait)
            try:
                return getattr(Controller(catalog, Reaper(catalog)), method)(request)
            except Crash:
                pass
        return getattr(Controller(catalog, Reaper(catalog)), method)(request)

    def is_clean():
        Reaper(catalog).sweep()
        return [key for key, _ in catalog.scan("")] == ["node/a"]

    for n in itertools.count(1):
        source = call(n, "create_volume", **creation("source", iops="100")).volume.volume_id
        assert [limit.rate for limit in cluster.limits.get(source)] == [100]
        place = {"volume_id": source, "node_id": "a"}
        call(n, "controller_publish_volume", **place, volume_capability=mount())
        with session.core() as client, client.open_volume(source, on_write=True) as node:
            Publications(catalog).grant(source, "a")
            node.pwrite(b"data", 0)
            call(n, "controller_unpublish_volume", **place)
            with pytest.raises(FencedError):
                node.pwrite(b"late", 0)
        made = call(n, "create_snapshot", name="snap", source_volume_id=source)
        snapshot = made.snapshot.snapshot_id
        copies = [
            call(n, "create_volume", **creation(name, GIB, **origin)).volume.volume_id
            for name, origin in [("r", {"snapshot": snapshot}), ("c", {"clone": source})]
        ]
        assert len(cluster.volumes.list("kubernetes")) == 3
        assert len(cluster.snapshots.list(source)) == 2
        call(n, "delete_volume", volume_id=source)
        call(n, "delete_snapshot", snapshot_id=snapshot)
        Reaper(catalog).sweep()
        for copy in copies:
            assert (cluster.volumes.get(copy).size, cluster.limits.get(copy)) == (GIB, ())
            with cluster.volumes.open(copy) as file:
                assert file.read(4) == b"data"
            call(n, "delete_volume", volume_id=copy)
        wait_until(is_clean)
        wait_until(lambda: not cluster.volumes.list_deleted())
        assert not cluster.volumes.list("kubernetes")
        if n not in crashes:
            break
    assert n > 10
    session.close()


@contextlib.contextmanager
def interruption(number, action):
    """Runs the action after the call with this number. Yields a list that gets its result."""
    real_wait, calls, results = loop.wait, itertools.count(1), []

    def wait(*arguments):
        result = real_wait(*arguments)
        if next(calls) == number:
            results.append(action())
        return result

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(loop, "wait", wait)
        yield results


@pytest.fixture
def catalog(stack):
    with session_of(stack) as session:
        made = Catalog(session, "kubernetes")
        for node in "ab":
            Publications(made).register(node)
        made.volumes.create("v", "64M")
        yield made


@pytest.mark.parametrize("rightful", ["a", "b"])
@pytest.mark.parametrize("delayed", ["publish", "unpublish"])
def test_delayed_controller_never_fences_the_rightful_node(catalog, delayed, rightful):
    publications = Publications(catalog)

    def publish(node):
        publications.publish("v", node, csi.VolumeCapability(**mount()), read_only=False)

    def other_controller():
        publications.unpublish("v", "a")
        publish(rightful)
        return client.open_volume("v", on_write=True), catalog.volumes.get("v").epoch

    for n in itertools.count(1):
        with catalog.session.core() as client:
            publications.unpublish("v", "")
            if delayed == "unpublish":
                publish("a")
            refusals = contextlib.suppress(AbortedError, PreconditionError)
            with interruption(n, other_controller) as results, refusals:
                publish("a") if delayed == "publish" else publications.unpublish("v", "a")
            if not results:
                break
            [(node, epoch)] = results
            assert catalog.volumes.get("v").epoch == epoch
            publications.grant("v", rightful)
            node.pwrite(b"data", 0)
    assert n > 5


@pytest.mark.parametrize("event", ["crash", "withdrawal"])
def test_interrupted_reader_leaves_no_clone_or_snapshot(catalog, event):
    publications = Publications(catalog)
    readers = csi.VolumeCapability(**mount(mode="MULTI_NODE_READER_ONLY"))

    def prepare(node):
        return replay.create_clone(catalog, "v", node, publications.grant("v", node).token)

    def interrupt():
        happened.append(n)
        if event == "crash":
            raise Crash
        publications.unpublish("v", "")
        Reaper(catalog).sweep()

    def is_clean():
        Reaper(catalog).sweep()
        return all(one.deleting for one in catalog.snapshots.list("v"))

    happened = []
    for n in itertools.count(1):
        for node in "ab":
            publications.publish("v", node, readers, read_only=True)
        with interruption(n, interrupt), contextlib.suppress(Crash, CopygateError):
            prepare("a")
        if event == "crash":
            first, second = (catalog.volumes.get(prepare(node)) for node in "ba")
            assert (first.path != second.path, first.parent) == (True, second.parent)
        publications.unpublish("v", "")
        wait_until(is_clean)
        assert not catalog.volumes.list("kubernetes")
        if n not in happened:
            break
    assert n > 5
