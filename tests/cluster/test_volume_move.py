# SPDX-License-Identifier: BSD-3-Clause
"""Moving volumes between pools, and the pools of volumes that are created from other data."""

import io
import random
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import copygate
import pytest
from gateway.proto.iscsi_pb2 import ExportRecord
from support.stack import Stack
from support.tools import COPYGATE, same
from support.waiting import LIMIT_S, wait_until

from gateway.base.session import Session
from gateway.client.mds import MdsClient
from gateway.iscsi.export_records import list_exports
from gateway.proto import export_pb2 as ex
from gateway.transfer import move
from gateway.volumes import space

pytestmark = pytest.mark.timeout(240)

MIB = 1 << 20
SIZE = 48 * MIB
TOPOLOGY = """
[[pool]]
name = "safe"
replicas = 2

[[server]]
name = "node2"
pool = "safe"
zone = "a"

[[server]]
name = "node3"
pool = "safe"
zone = "b"
"""


def _stack(folder):
    return Stack(folder, mds_options=("--copysets", "2"))


def _connect(stack):
    return copygate.connect(stack.mds_address, mds_grpc=f"127.0.0.1:{stack.grpc_port}")


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """The pool "default" with one replica, and the pool "safe" with two."""
    folder = tmp_path_factory.mktemp("move")
    (folder / "topology.toml").write_text(TOPOLOGY)
    with _stack(folder / "site") as stack:
        stack.copygate("topology", "apply", folder / "topology.toml")
        for server in ("node2", "node3"):
            stack.add_chunkserver("--server", server)
        wait_until(lambda: any(c["copyset"].startswith("2-") for c in stack.copysets()), "copysets")
        stack.wait_for_leaders()
        yield stack


@pytest.fixture(scope="module")
def other_site(site, tmp_path_factory):
    """One pool with one replica. Replication would look for gRPC at the port after the MDS's."""
    with _stack(tmp_path_factory.mktemp("other")) as stack, pytest.MonkeyPatch.context() as patch:
        grpc = {one.mds_address: f"127.0.0.1:{one.grpc_port}" for one in (site, stack)}
        patch.setattr(Session, "find_server", lambda session: grpc[session.mds])
        yield stack


@pytest.fixture
def cg(site):
    with _connect(site) as connection:
        yield connection


@pytest.fixture
def core(site):
    with (
        Session(site.mds_address, f"127.0.0.1:{site.grpc_port}") as session,
        session.core() as client,
    ):
        yield client


def _write(cg, name, offset, length, seed=1):
    with cg.volumes.open(name, "r+b") as file:
        file.seek(offset)
        file.write(random.Random(seed).randbytes(length))


def _read(cg, name):
    with cg.volumes.open(name) as file:
        return file.read()


def _stored_in(cg, name, offset=0):
    return cg.volumes.locate(name, offset).copyset.copyset.partition("-")[0]


def _interrupt(cg, name, after=1):
    """Begins a move, and cancels the call when it has copied `after` bytes."""
    cancel = threading.Event()

    def watch(progress):
        if progress.done >= after:
            cancel.set()

    with pytest.raises(copygate.OperationCancelledError):
        cg.volumes.move(name, "safe", progress=watch, cancel=cancel)


def _copy_of(cg, name):
    return next(v.path for v in cg.volumes.list() if v.path.startswith(f"/{name}.move-"))


def _leftovers(cg, name):
    snapshots = [s.path for s in cg.snapshots.list(name) if "@move-" in s.path and not s.deleting]
    return snapshots + [v.path for v in cg.volumes.list() if v.path.startswith(f"/{name}.")]


def test_move_leaves_out_the_snapshot_of_a_running_export(cg):
    cg.volumes.create("copied", SIZE)
    _write(cg, "copied", 0, 2 * MIB)
    before, image, carried = _read(cg, "copied"), io.BytesIO(), []

    def begin_move(progress):
        if progress.step == "export" and not progress.done:
            _write(cg, "copied", MIB, MIB, seed=2)
            with pytest.raises(copygate.BusyError):
                cg.volumes.move("copied", "safe")
            carried.extend(s.name for s in cg.snapshots.list(_copy_of(cg, "copied")))

    cg.images.export_image("copied", image, progress=begin_move)
    assert same(image.getvalue(), before)
    assert not [name for name in carried if name.startswith("export-")]
    after = _read(cg, "copied")
    cg.volumes.move("copied", "safe")
    assert same(_read(cg, "copied"), after)


def test_move_keeps_data_snapshots_and_identity(site, cg, core):
    cg.volumes.create("a", SIZE, stripe_unit="64K", stripe_count=4)
    _write(cg, "a", 0, 3 * MIB)
    cg.snapshots.create("a@one")
    cg.snapshots.protect("a@one")
    _write(cg, "a", MIB + 512, 5000, seed=2)
    cg.snapshots.create("a@gone")
    cg.volumes.resize("a", SIZE + MIB)
    with core.open_volume("a") as volume:
        volume.trim(MIB, 2 * MIB)
    _write(cg, "a", SIZE, 4096, seed=3)
    cg.snapshots.create("a@two")
    cg.snapshots.delete("a@gone")
    _write(cg, "a", 20 * MIB, 8192, seed=4)
    site.copygate("snapshot", "schedule", "a", "--every", "1d", "--keep", "7d")
    wait_until(lambda: len([s for s in cg.snapshots.list("a") if not s.deleting]) == 3, "auto")
    snapshots = [s for s in cg.snapshots.list("a") if not s.deleting]
    names = ["a", *(s.path for s in snapshots)]
    before, data = cg.volumes.get("a"), [_read(cg, name) for name in names]
    schedule, seen = site.copygate_json("snapshot", "schedule", "a"), []

    moved = cg.volumes.move("a", "safe", progress=seen.append)

    assert (moved.previous_pool, moved.pool, moved.snapshots) == ("default", "safe", 3)
    assert 3 * MIB <= moved.copied < 4 * MIB
    assert seen[-1].done == seen[-1].total == moved.copied
    after = cg.volumes.get("a")
    assert after == replace(before, pool="safe", id=after.id, epoch=after.epoch)
    assert _stored_in(cg, "a") == "2"
    assert [s for s in cg.snapshots.list("a") if not s.deleting] == snapshots
    assert site.copygate_json("snapshot", "schedule", "a") == schedule
    assert not _leftovers(cg, "a")
    wait_until(lambda: not cg.volumes.list_deleted(), "the purge of the old data")
    wait_until(lambda: len(cg.snapshots.list("a")) == 3, "the deletion of the move's snapshot")
    assert [_read(cg, name) for name in names] == data
    _write(cg, "a", 0, 2 * MIB, seed=5)
    assert [_read(cg, name) for name in names[1:]] == data[1:]
    assert "already in pool safe" in site.copygate("volume", "move", "a", "--pool", "safe").stdout
    assert " safe " in site.copygate("volume", "list").stdout


def test_move_loses_no_write_of_a_client_that_closes_later(cg, core):
    cg.volumes.create("busy", SIZE)
    model, chance, waiting = bytearray(SIZE), random.Random(7), threading.Event()
    with ThreadPoolExecutor(1) as pool:
        with core.open_volume("busy") as volume:

            def write():
                at, data = chance.randrange(SIZE // 4096) * 4096, chance.randbytes(4096)
                volume.pwrite(data, at)
                model[at : at + 4096] = data

            write()
            with pytest.raises(copygate.BusyError, match="is open at"):
                cg.volumes.move("busy", "safe")
            assert cg.volumes.get("busy").moving_to == "safe"
            moving = pool.submit(
                cg.volumes.move, "busy", "safe", wait=True,
                notice=lambda text: "waiting to switch" in text and waiting.set(),
            )  # fmt: skip
            while not waiting.wait(0.002) and not moving.done():
                write()
            write()
        assert moving.result(LIMIT_S).resumed
    assert _read(cg, "busy") == model


@pytest.mark.parametrize("how", ["shared", "on_write"])
def test_write_just_before_the_switch_is_moved(cg, core, monkeypatch, how):
    cg.volumes.create(how, SIZE)
    _write(cg, how, 0, 4096)
    call, late = move.Move._call, [b"late" * 1024]

    def write_first(self, method, **fields):
        if method == "FinishMove" and late:
            with core.open_volume(how, **{how: True}) as volume:
                volume.pwrite(late.pop(), 0)
        call(self, method, **fields)

    monkeypatch.setattr(move.Move, "_call", write_first)
    cg.volumes.move(how, "safe")
    assert _read(cg, how)[:4096] == b"late" * 1024


def test_move_resumes_after_each_step_while_the_volume_changes(cg, monkeypatch):
    cg.volumes.create("steps", SIZE)
    _write(cg, "steps", 0, MIB)
    cg.snapshots.create("steps@first")
    call, chance, seen = move.Move._call, random.Random(3), set()
    expected = {"steps@first": _read(cg, "steps")}

    def fail_once_after_each(self, method, **fields):
        call(self, method, **fields)
        if method not in seen:
            seen.add(method)
            raise SystemExit

    monkeypatch.setattr(move.Move, "_call", fail_once_after_each)
    for turn in range(6):
        with pytest.raises(SystemExit):
            cg.volumes.move("steps", "safe")
        _write(cg, "steps", chance.randrange(2 * MIB), 20_000, seed=turn)
        expected[cg.snapshots.create(f"steps@s{turn}").path] = _read(cg, "steps")
        if turn % 2:
            oldest = next(iter(expected))
            cg.snapshots.delete(oldest)
            del expected[oldest]
    assert "FinishMove" in seen
    assert cg.volumes.get("steps").pool == "safe"
    assert {name: _read(cg, name) for name in expected} == expected
    assert not _leftovers(cg, "steps")


def _kill_move(site, cg, name, has_got_far_enough):
    """Fills a new volume and kills its move. Returns the data."""
    cg.volumes.create(name, SIZE)
    _write(cg, name, 0, SIZE)
    data = _read(cg, name)
    where = ("--mds", site.mds_address, "--mds-grpc", f"127.0.0.1:{site.grpc_port}")
    command = [COPYGATE, *where, "volume", "move", name, "--pool", "safe", "--rate", "4M"]
    with subprocess.Popen(command, env=site.env) as process:
        try:
            wait_until(lambda: cg.volumes.get(name).moving_to, "the move", interval=0.01)
            copy = _copy_of(cg, name)
            wait_until(
                lambda: has_got_far_enough(copy), "the moment to kill the move", interval=0.01
            )
        finally:
            process.send_signal(signal.SIGKILL)
    return data


def test_killed_move_is_waited_for_although_the_mds_renews_its_lease(site, cg):
    """A kill just after the open leaves a long poll that renews the lease five seconds later."""
    data = _kill_move(site, cg, "early", lambda copy: cg.volumes.get(copy).allocated)
    assert site.copygate_json("volume", "move", "early", "--pool", "safe")["resumed"]
    assert _read(cg, "early") == data
    assert not _leftovers(cg, "early")


def test_killed_move_resumes_at_its_checkpoint(site, cg):
    data = _kill_move(site, cg, "killed", lambda copy: cg.volumes.used(copy)[copy] >= 20 * MIB)
    assert "default (moving to safe)" in site.copygate("volume", "info", "killed").stdout
    done = site.copygate_json("volume", "move", "killed", "--pool", "safe")
    assert done["resumed"]
    assert done["copied"] < SIZE
    assert _read(cg, "killed") == data


def test_cancelled_call_resumes_at_its_checkpoint(cg, monkeypatch):
    monkeypatch.setattr(move, "CHECKPOINT_S", 0)
    cg.volumes.create("paused", SIZE)
    _write(cg, "paused", 0, 4 * MIB)
    data = _read(cg, "paused")
    _interrupt(cg, "paused", after=3 * MIB)
    cg.volumes.rename("paused", "renamed")
    cg.volumes.resize("renamed", "+1M")
    assert cg.volumes.move("renamed", "safe").copied == MIB
    assert _read(cg, "renamed") == data + bytes(MIB)


def test_foreign_write_to_the_copy_is_overwritten(cg, monkeypatch):
    monkeypatch.setattr(move, "CHECKPOINT_S", 0)
    cg.volumes.create("foreign", SIZE)
    _write(cg, "foreign", 0, 4 * MIB)
    data = _read(cg, "foreign")
    _interrupt(cg, "foreign", after=2 * MIB)
    for offset in (0, 30 * MIB):
        _write(cg, _copy_of(cg, "foreign"), offset, 4096, seed=9)
    cg.volumes.move("foreign", "safe")
    assert _read(cg, "foreign") == data


def test_cancelled_move_leaves_nothing(site, cg):
    cg.volumes.create("undo", SIZE)
    _write(cg, "undo", 0, 2 * MIB)
    _interrupt(cg, "undo")
    with pytest.raises(copygate.BusyError, match="--cancel"):
        cg.volumes.delete("undo", with_snapshots=True)
    with pytest.raises(copygate.BusyError, match="being moved to pool safe"):
        cg.volumes.move("undo", "default")
    with pytest.raises(copygate.InvalidArgumentError, match="incomplete copy"):
        cg.volumes.move(_copy_of(cg, "undo"), "default")
    assert "stays in pool default" in site.copygate("volume", "move", "undo", "--cancel").stdout
    assert cg.volumes.cancel_move("undo").moving_to is None
    assert not _leftovers(cg, "undo")
    with pytest.raises(copygate.NotFoundError, match="available pools: default, safe"):
        cg.volumes.move("undo", "none")
    cg.volumes.delete("undo")
    cg.volumes.recover("undo")


def test_cancel_stops_a_running_move_and_deletes_its_snapshot(cg):
    cg.volumes.create("stopped", SIZE)
    _write(cg, "stopped", 0, 2 * MIB)
    cancelled = []
    with ThreadPoolExecutor(1) as pool:

        def cancel_once(_):
            if not cancelled:
                cancelled.append(pool.submit(cg.volumes.cancel_move, "stopped"))
                wait_until(lambda: not cg.volumes.get("stopped").moving_to, "the cancellation")

        with pytest.raises(copygate.NotFoundError, match="was cancelled"):
            cg.volumes.move("stopped", "safe", progress=cancel_once)
    assert cancelled[0].result().pool == "default"
    assert not _leftovers(cg, "stopped")


def test_move_continues_when_all_copied_snapshots_were_deleted(cg, core):
    cg.volumes.create("rebased", SIZE)
    _write(cg, "rebased", 0, 2 * MIB)
    cg.snapshots.create("rebased@old")
    _write(cg, "rebased", 4 * MIB, MIB, seed=2)
    _interrupt(cg, "rebased", after=3 * MIB)
    cg.snapshots.delete("rebased@old")
    with core.open_volume("rebased") as volume:
        volume.trim(MIB, 0)
    data = _read(cg, "rebased")
    assert cg.volumes.move("rebased", "safe").snapshots == 0
    assert _read(cg, "rebased") == data


def test_export_and_lack_of_space_are_refused_before_any_copy(site, cg, monkeypatch):
    cg.volumes.create("refused", SIZE)
    _write(cg, "refused", 0, MIB)
    record = ExportRecord(iqn="iqn.2026-01.test:refused", luns=[{"lun": 1, "volume": "/refused"}])
    with Session(site.mds_address, f"127.0.0.1:{site.grpc_port}") as session:
        revision = session.call(ex.PutExportRequest(record=record, expected_revision=0)).revision
        with pytest.raises(copygate.BusyError, match="exported over iSCSI"):
            cg.volumes.move("refused", "safe")
        session.call(ex.DeleteExportRequest(iqn=record.iqn, expected_revision=revision))
    monkeypatch.setattr(space, "free_bytes", lambda _, pool: MIB // 2)
    with pytest.raises(copygate.NoSpaceError, match="pool safe: 1 MiB needed"):
        cg.volumes.move("refused", "safe")
    assert not _leftovers(cg, "refused")


def test_floating_address_returns_after_a_move_unless_a_portal_is_given(site, cg):
    def export_after_move(pool, **options):
        cg.exports.delete("floats")
        cg.volumes.move("floats", pool)
        return cg.exports.create("floats", **options)

    cg.volumes.create("floats", SIZE)
    record = ExportRecord(iqn="iqn.2026-01.test:floats", floating="192.0.2.50/24", anyone=True)
    record.luns.add(lun=1, volume="/floats")
    record.gateways.add(gateway="a", group=1, portals=["192.0.2.50:3260"], address="192.0.2.1")
    with Session(site.mds_address, f"127.0.0.1:{site.grpc_port}") as session:
        session.call(ex.PutExportRequest(record=record, expected_revision=0))
    assert export_after_move("safe").floating == record.floating
    with pytest.raises(copygate.InvalidArgumentError, match="floating address"):
        export_after_move("default", portals=["127.0.0.1:3261"], as_before=True)
    fixed = cg.exports.create("floats", portals=["127.0.0.1:3261"])
    assert (fixed.iqn, fixed.floating) == (record.iqn, None)
    assert cg.exports.connect_script("floats", "linux").portals == ("127.0.0.1:3261",)
    cg.exports.delete("floats")


def test_clone_moves_with_inherited_data_and_its_parent_only_afterwards(cg):
    cg.volumes.create("parent", SIZE)
    _write(cg, "parent", 0, 2 * MIB)
    cg.snapshots.create("parent@base")
    cg.clones.create("parent@base", "child")
    _write(cg, "child", 4096, 4096, seed=2)
    cg.snapshots.create("child@early")
    _write(cg, "child", MIB, 4096, seed=3)
    data = [_read(cg, name) for name in ("child", "child@early")]
    with pytest.raises(copygate.BusyError, match="needed by /child"):
        cg.volumes.move("parent", "safe")
    assert not _leftovers(cg, "parent")
    cg.volumes.move("child", "safe")
    assert cg.volumes.get("child").parent is None
    wait_until(lambda: not cg.volumes.list_deleted(), "the purge of the old clone")
    cg.volumes.delete("parent", permanent=True, with_snapshots=True)
    assert [_read(cg, name) for name in ("child", "child@early")] == data


def test_backups_stay_incremental_and_restore_to_the_same_pool(site, cg, tmp_path):
    backups = cg.backups(str(tmp_path / "target"))
    cg.volumes.create("saved", SIZE)
    _write(cg, "saved", 0, 4 * MIB)
    backups.create("saved")
    _write(cg, "saved", 8 * MIB, 4096, seed=2)
    cg.volumes.move("saved", "safe")
    _write(cg, "saved", 9 * MIB, 4096, seed=3)
    second = site.copygate_json("backup", "create", "saved", tmp_path / "target")
    assert second["read"] == 8192
    data = _read(cg, "saved")
    cg.volumes.delete("saved", permanent=True, with_snapshots=True)
    backups.restore("saved", "restored")
    assert (cg.volumes.get("restored").pool, _stored_in(cg, "restored")) == ("safe", "2")
    assert _read(cg, "restored") == data
    site.copygate("backup", "restore", tmp_path / "target", "saved", "cheap", "--pool", "default")
    assert cg.volumes.get("cheap").pool == "default"


def test_replication_continues_after_a_move_and_warns_of_fewer_replicas(site, other_site, cg):
    cg.volumes.create("sent", SIZE, pool="safe")
    _write(cg, "sent", 0, 2 * MIB)
    to, warnings = other_site.mds_address, []
    cg.replication.replicate("sent", to, notice=warnings.append)
    assert "gets only 1 replica" in warnings[0]
    _write(cg, "sent", MIB, 4096, seed=2)
    cg.volumes.move("sent", "default")
    sent = cg.replication.replicate("sent", to)
    assert sent.copied == 4096
    with _connect(other_site) as there:
        assert _read(there, f"{sent.replica}@{sent.state}") == _read(cg, "sent")


def test_replica_and_promoted_volume_take_a_pool(site, other_site, cg):
    with _connect(other_site) as there:
        there.volumes.create("remote", SIZE)
        _write(there, "remote", 0, MIB)
        there.replication.replicate("remote", site.mds_address, pool="safe")
        assert cg.volumes.get("/replicas/remote").pool == "safe"
        with pytest.raises(copygate.InvalidArgumentError, match="already exists in pool safe"):
            there.replication.replicate("remote", site.mds_address, pool="default")
        cg.volumes.move("/replicas/remote", "default")
        _write(there, "remote", 0, 4096, seed=2)
        assert there.replication.replicate("remote", site.mds_address).copied == 4096
        site.copygate("promote", "remote", "--pool", "safe")
        assert cg.volumes.get("remote").pool == "safe"
        assert _read(cg, "remote") == _read(there, "remote")


def test_import_and_clone_take_a_pool(site, cg, tmp_path):
    data = random.Random(1).randbytes(2 * MIB)
    (tmp_path / "disk.raw").write_bytes(data)
    site.copygate("import", tmp_path / "disk.raw", "image", "--pool", "safe")
    assert _stored_in(cg, "image") == "2"
    with pytest.raises(copygate.InvalidArgumentError, match="already exists in pool safe"):
        cg.images.import_image(io.BytesIO(data), "image", overwrite=True, pool="default")
    cg.snapshots.create("image@base")
    assert cg.clones.create("image@base", "same").pool == "safe"
    site.copygate("clone", "image@base", "across", "--pool", "default")
    _write(cg, "across", 100, 10)
    assert _stored_in(cg, "across") == "1"
    expected = data[:100] + random.Random(1).randbytes(10) + data[110:]
    assert _read(cg, "across") == expected
    cg.clones.flatten("across")
    assert _read(cg, "across") == expected


def test_moved_volume_keeps_its_own_limits_and_gets_the_new_pools_defaults(cg):
    cg.volumes.create("limited", SIZE)
    own = cg.limits.set("limited", iops=5000)
    defaults = cg.limits.set_pool("safe", bandwidth="1G")
    cg.volumes.move("limited", "safe")
    found = cg.limits.get("limited")
    cg.limits.set_pool("safe", clear=True)
    assert found == own + defaults


def _export_record(site, name):
    with Session(site.mds_address, f"127.0.0.1:{site.grpc_port}") as session:
        entries = list_exports(session)[1]
        iqn = next(e.record.iqn for e in entries if e.record.luns[0].volume == f"/{name}")
        return session.call(ex.GetExportRequest(iqn=iqn)).export.record


def test_new_export_keeps_the_block_size_and_after_a_move_all_settings(site, cg):
    cg.volumes.create("lun", SIZE)
    settings = {
        "iqn": "iqn.2026-01.test:lun", "lun": 7, "portals": ["127.0.0.1:3999"], "timeout": 77,
        "acl": ["iqn.2026-01.test:host"], "chap": ("alice", "twelve-or-more"), "read_only": True,
    }  # fmt: skip
    cg.exports.create("lun", block_size=4096, **settings)
    before = _export_record(site, "lun")
    cg.exports.delete("lun")
    cg.volumes.move("lun", "safe")
    cg.exports.create("lun")
    assert _export_record(site, "lun") == before
    cg.exports.delete("lun")
    cg.exports.create("lun")
    plain = _export_record(site, "lun")
    assert (plain.luns[0].block_size, plain.chap_user) == (4096, "")
    cg.exports.delete("lun")
    cg.exports.create("lun", block_size=512)
    assert _export_record(site, "lun").luns[0].block_size == 512
    cg.exports.delete("lun")


def test_moved_clone_keeps_the_block_size_of_its_parent(site, cg):
    cg.volumes.create("4kn", SIZE)
    cg.exports.create("4kn", block_size=4096)
    cg.exports.delete("4kn")
    cg.clones.create(cg.snapshots.create("4kn@s").path, "4kn-clone")
    cg.volumes.move("4kn-clone", "safe")
    cg.exports.create("4kn-clone")
    assert _export_record(site, "4kn-clone").luns[0].block_size == 4096
    cg.exports.delete("4kn-clone")


@pytest.mark.parametrize("lost", ["CopySnapshot", "FinishMove"])
def test_move_resumes_when_an_answer_is_lost(cg, monkeypatch, lost):
    name, step, losses = f"lost-{lost}", MdsClient._call, [lost]
    cg.volumes.create(name, MIB)
    _write(cg, name, 0, MIB)

    async def lose_answer(client, request, **options):
        state = await step(client, request, **options)
        if options.get("method") in losses:
            losses.clear()
            raise copygate.UnavailableError("the answer was lost")
        return state

    monkeypatch.setattr(MdsClient, "_call", lose_answer)
    assert cg.volumes.move(name, "safe", wait=True).snapshots == 0
    assert (losses, cg.volumes.get(name).pool) == ([], "safe")
    assert _read(cg, name) == random.Random(1).randbytes(MIB)


def test_waiting_move_survives_a_restart_of_the_mds(site, cg):
    cg.volumes.create("restart", MIB)
    notices, cancel = [], threading.Event()
    with ThreadPoolExecutor(1) as pool:
        try:
            with cg.volumes.open("restart", "r+b") as file:
                file.write(b"before")
                options = {"wait": True, "notice": notices.append, "cancel": cancel}
                moved = pool.submit(cg.volumes.move, "restart", "safe", **options)
                wait_until(lambda: notices)
                site.mds.kill()
                wait_until(lambda: moved.done() or "still waiting" in notices[-1])
                site.mds.start()
                file.write(b" and after")
            assert moved.result(LIMIT_S).pool == "safe"
        finally:
            cancel.set()
    assert _read(cg, "restart").rstrip(b"\0") == b"before and after"


def test_data_volume_of_a_file_system_can_move(cg):
    for directory in ("filesystems", "filesystems/a"):
        cg.volumes.create_directory(directory)
    name = cg.volumes.create("filesystems/a/data-0123abcd", 1 << 50).path
    cg.volumes.move(name, "safe")
    assert cg.volumes.get(name).pool == "safe"
    cg.volumes.delete(name, permanent=True, force=True)


def test_almost_empty_volume_of_one_pib_costs_only_its_data(cg, core, tmp_path):
    """A step for each stripe unit would never end."""
    name, size, places = "huge", 1 << 50, (0, (1 << 49) - 4096, (1 << 50) - 8192)
    cg.volumes.create(name, size, stripe_unit="4M", stripe_count=4)
    for offset in places:
        _write(cg, name, offset, 8192)
    cg.snapshots.create(f"{name}@s")
    _write(cg, name, 1 << 45, 4096)
    assert cg.snapshots.diff(f"{name}@s").changed == 4096
    cg.snapshots.rollback(f"{name}@s", keep_current=False)
    assert cg.volumes.move(name, "safe").copied == 3 * 8192
    clone = cg.clones.create(f"{name}@s", f"{name}-clone")
    assert cg.volumes.used(name, clone.path) == {f"/{name}": 3 * 8192, clone.path: 0}
    assert cg.images.export_image(clone.path, tmp_path / "disk.qcow2").data_bytes == 3 * 8192
    cg.images.import_image(tmp_path / "disk.qcow2", name, overwrite=True)
    with core.open_volume(name, read_only=True) as volume:
        found = [e for e in volume.block_status(size, 0) if not e.hole]
        assert volume.stats().requests < 2000
        assert [(e.offset, e.length) for e in found] == [(offset, 8192) for offset in places]
        assert {volume.pread(8192, offset) for offset in places} == {
            random.Random(1).randbytes(8192)
        }
