# SPDX-License-Identifier: BSD-3-Clause
"""The commands of docs/curvebs.md, against a stand-in for CurveBS."""

import asyncio
import gzip
import io
import json
import os

import pytest
from support.curvebs import GIB, PASSWORD, CurveBS
from support.tools import COPYGATE, run

from gateway.api.images import Images
from gateway.api.snapshots import Snapshots
from gateway.api.volumes import Volumes
from gateway.base.loop import wait
from gateway.base.session import Session
from gateway.errors import AccessError, BusyError, ExistsError, InvalidArgumentError, NotFoundError
from gateway.proto import nameserver2_pb2 as ns


def serve():
    serving = CurveBS().serving()
    yield wait(serving.__aenter__())
    wait(serving.__aexit__(None, None, None))


curve = pytest.fixture(serve, name="curve")
standby = pytest.fixture(serve, name="standby")


@pytest.fixture
def session(curve):
    with Session(curve.address, identity="none") as made:
        Volumes(made).create("a", "10G")
        yield made


def test_volume_commands_work_for_any_owner(session):
    volumes = Volumes(session)
    assert volumes.details("a").clients == ()
    with pytest.raises(InvalidArgumentError, match="kExtentUnitError"):
        volumes.resize("a", "+1M")
    volumes.resize("a", "11G")
    volumes.create_directory("d")
    volumes.rename("a", "d/b")
    volumes.delete("d/b")
    assert volumes.list("d") == []
    volumes.recover("d/b")
    assert [(v.path, v.size) for v in volumes.list("d")] == [("/d/b", 11 * GIB)]


def test_refusals_name_the_volume_and_the_reason(curve, session):
    volumes = Volumes(session)
    with pytest.raises(ExistsError, match="/a already exists"):
        volumes.create("a", "10G")
    with pytest.raises(NotFoundError, match="directory /d does not exist"):
        volumes.create("d/v", "10G")
    with pytest.raises(NotFoundError, match="/b does not exist"):
        volumes.get("b")
    curve.opened.add("/a")
    for call in (lambda: volumes.delete("a"), lambda: volumes.rename("a", "b")):
        with pytest.raises(BusyError, match="/a is in use"):
            call()


def test_address_space_is_not_reported_as_written_data(session):
    with Volumes(session).open("a", "r+b") as file:
        file.write(bytes(range(256)) * 16)
    assert Volumes(session).details("a").used is None


def test_leader_is_found_behind_a_standby(curve, standby):
    async def stand_by():
        standby.front.close()
        await asyncio.sleep(0)

    wait(stand_by())
    with Session(f"{standby.address},{curve.address}", identity="none") as session:
        Volumes(session).create("a", "10G")
    assert "/a" in curve.files


def test_only_root_lists_and_deletes_permanently(curve, session):
    volumes = Volumes(session)
    for call in (volumes.list, volumes.list_deleted, lambda: volumes.delete("a", permanent=True)):
        with pytest.raises(AccessError, match="only the owner root"):
            call()
    curve.segments[curve.files["/a"].id].add(0)
    with Session(curve.address, owner="root", password=PASSWORD, identity="none") as root:
        assert Volumes(root).list()[-1].allocated == GIB
        Volumes(root).delete("a", permanent=True)
    assert set(curve.files) == {"/", "/RecycleBin"}


def test_rename_keeps_an_existing_destination(session):
    other = Volumes(session).create("b", "10G")
    with pytest.raises(ExistsError):
        Volumes(session).rename("a", "b")
    assert Volumes(session).get("b") == other


def test_recovery_by_id_brings_back_no_other_volume(curve, session):
    ids = [Volumes(session).get("a").id]
    Volumes(session).delete("a")
    for name in ("a", "b"):
        ids.append(Volumes(session).create(name, "10G").id)
        Volumes(session).delete(name)
    with pytest.raises(AccessError, match="only the owner root"):
        Volumes(session).recover("a", volume_id=ids[2])
    with Session(curve.address, owner="root", password=PASSWORD, identity="none") as root:
        for wrong in (ids[2], 999):
            with pytest.raises(NotFoundError, match=f"no volume with ID {wrong}"):
                Volumes(root).recover("a", volume_id=wrong)
        assert Volumes(root).recover("a", volume_id=ids[0]).id == ids[0]
    assert Volumes(session).recover("b").id == ids[2]


def test_leftover_snapshot_can_be_deleted(curve, session):
    curve.CreateSnapShot(ns.CreateSnapShotRequest(fileName="/a"), ns.CreateSnapShotResponse())
    with pytest.raises(BusyError, match="kFileUnderSnapShot"):
        Volumes(session).delete("a")
    assert [s.path for s in Snapshots(session).list("a")] == ["/a@1"]
    Snapshots(session).delete("a@1")
    Volumes(session).delete("a")


@pytest.mark.parametrize("name", ["new", "a"])
def test_compressed_stream_is_imported(curve, session, name):
    data = os.urandom(1 << 16)
    Images(session).import_image(io.BytesIO(gzip.compress(data)), name, overwrite=True)
    with Volumes(session).open(name) as file:
        assert file.read(len(data) + 4096) == data + bytes(4096)
    assert not [path for path in curve.files if path.startswith(f"/{name}.part")]


def test_export_needs_a_volume_without_clients(curve, session):
    assert Images(session).export_image("a", io.BytesIO(), format="qcow2").size == 10 << 30
    curve.opened.add("/a")
    with pytest.raises(BusyError, match="in use"):
        Images(session).export_image("a", io.BytesIO(), format="qcow2")


def test_import_keeps_a_volume_that_took_its_name(curve, session):
    def take_name(_):
        if "/a" in curve.files:
            Volumes(session).rename("a", "new")

    before, image = Volumes(session).get("a"), io.BytesIO(gzip.compress(os.urandom(8192)))
    with pytest.raises(ExistsError):
        Images(session).import_image(image, "new", notice=take_name)
    assert Volumes(session).get("new").id == before.id


@pytest.mark.parametrize("line", ["status", "snapshot create a", "user list", "iscsi serve"])
def test_unsupported_command_sends_nothing(curve, line):
    command = [COPYGATE, "--mds", curve.address, "--json", *line.split()]
    done = run(*command, status=None)
    assert done.returncode == 11, done
    assert "CurveBS" in json.loads(done.stdout)["error"]["message"]
    assert curve.calls == []


@pytest.mark.parametrize("line", ["backup create a {}", "backup create a@1 {}"])
def test_refused_backup_leaves_no_target(curve, session, tmp_path, line):
    target = tmp_path / "target"
    done = run(COPYGATE, "--mds", curve.address, *line.format(target).split(), status=None)
    assert done.returncode == 11, done
    assert "CurveBS" in done.stderr
    assert not target.exists()
