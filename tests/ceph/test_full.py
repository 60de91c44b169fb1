# SPDX-License-Identifier: BSD-3-Clause
# ruff: noqa: F401, F811
"""A full pool refuses writes, and serves everything else."""

import contextlib
import errno
import itertools
import json
import random
import shutil
import signal

import pytest
from interop.conftest import targets
from interop.test_iscsi_fencing import KEY_A, NEW, OLD, _changes, _good, _take_over, make
from support import scsi
from support.ceph import POOL, USER, Ceph
from support.iscsi_service import Iscsi
from support.libnbd import close, connect, nbd
from support.process import Daemon
from support.raw_iscsi import RawSession
from support.tools import run, same
from support.waiting import wait_until

from gateway import core, errors

MIB = 1 << 20
OBJECT = MIB
SIZE = 8 * OBJECT
SMALL = "small"
NO_SPACE = (scsi.DATA_PROTECT, 0x2707)
LAYOUT = ("--object-size", "1M")
STRIPED = (*LAYOUT, "--stripe-unit", "256K", "--stripe-count", "2")


def _set_full(ceph, pool, is_full, ratio):
    commands = [f"osd set-{kind}-ratio {ratio}" for kind in ("nearfull", "backfillfull", "full")]
    ceph.ceph(stdin="\n".join(commands).encode())

    def flags():
        pools = json.loads(ceph.ceph("osd", "pool", "ls", "detail", "--format=json"))
        return next(one["flags_names"] for one in pools if one["pool_name"] == pool).split(",")

    wait_until(lambda: ("full" in flags()) == is_full, "the pool's flag", interval=0.3)


@contextlib.contextmanager
def full(ceph, pool=POOL, ratio=0.00001):
    """Every OSD that holds more than this part of its capacity is full."""
    try:
        _set_full(ceph, pool, True, ratio)
        yield
    finally:
        _set_full(ceph, pool, False, 0.95)


@pytest.fixture
def client(stack):
    with core.Client(stack.mds_address) as client:
        yield client


def _link(stack, name, image, user=USER):
    stack.copygate("volume", "link", name, f"rbd:{image}", "--ceph-user", user)


def _clone(ceph, tmp_path, *options):
    """Returns a clone and its content. The second half is empty."""
    data = random.Random(1).randbytes(SIZE // 2).ljust(SIZE, b"\0")
    (tmp_path / "parent").write_bytes(data)
    parent = f"{POOL}/parent{random.SystemRandom().getrandbits(40)}"
    ceph.rbd("import", *LAYOUT, tmp_path / "parent", parent)
    ceph.rbd("snap", "create", f"{parent}@base")
    ceph.rbd("clone", "--rbd-default-clone-format=2", *options, f"{parent}@base", f"{parent}-clone")
    return f"{parent}-clone", bytearray(data)


def _exported(ceph, image, tmp_path):
    path = tmp_path / "exported"
    path.unlink(missing_ok=True)
    ceph.rbd("export", image, path)
    return path.read_bytes()


def _accepts(volume, data, offset):
    with contextlib.suppress(errors.NoSpaceError):
        volume.pwrite(data, offset)
        return True
    return False


def _status(stack):
    return json.loads(stack.copygate("status", "--json", status=None).stdout)


def test_full_cluster_fails_writes_and_serves_the_rest(stack, ceph, client, tmp_path):
    image, model = _clone(ceph, tmp_path)
    _link(stack, "disk", image)
    with client.open_volume("/disk") as volume:
        for offset in 0, 5 * OBJECT:
            volume.pwrite(NEW, offset)
            model[offset : offset + 4096] = NEW
        with full(ceph):
            # Ceph itself refuses this one, unless the gateway has noticed already.
            assert not _accepts(volume, NEW, OBJECT)
            with client.open_volume("/disk") as successor:
                assert not _accepts(successor, OLD, 0), "Ceph would accept an overwrite"
                wait_until(lambda: _status(stack)["state"] == "full", "the status")
                successor.trim(OBJECT, 0)
                model[:OBJECT] = bytes(OBJECT)
                successor.trim(SIZE - 5 * OBJECT - 8192, 5 * OBJECT + 8192)
                with pytest.raises(errors.NoSpaceError):
                    successor.trim(OBJECT, 2 * OBJECT)  # hiding the parent's data needs an object
                assert same(successor.pread(SIZE, 0), bytes(model))
            last = client.open_volume("/disk")
        with last:
            wait_until(lambda: _accepts(last, OLD, 7 * OBJECT), "a write")
            model[7 * OBJECT : 7 * OBJECT + 4096] = OLD
            wait_until(lambda: _status(stack)["healthy"], "the status")
    assert "invalid" not in ceph.rbd("info", image)
    ceph.rbd("flatten", image)
    assert same(_exported(ceph, image, tmp_path), bytes(model))


def test_lun_reports_exhausted_space_and_fails_over(make, ceph):
    cluster = make()
    standby = cluster.standby()
    _good(cluster.a, scsi.write16(8192, 2048), OLD * 256)  # enough to be full
    with full(ceph):
        wait_until(lambda: cluster.a.run(scsi.write16(0, 8), OLD).status != scsi.GOOD, "ENOSPC")
        for cdb, data in _changes(0):
            answer = cluster.a.run(cdb, data)
            if cdb == scsi.unmap(len(data)):
                assert answer.status == scsi.GOOD
            else:
                assert (answer.key, answer.code) == NO_SPACE
        expected = OLD + bytes(8192) + OLD * 5
        assert _good(cluster.a, scsi.read16(0, 64), in_length=32768) == expected
        cluster.target.daemon.kill()
        _take_over(standby, 2)
        assert _good(standby, scsi.read16(0, 64), in_length=32768) == expected
    session = cluster.join(cluster.second, "a", KEY_A)
    wait_until(lambda: session.run(scsi.write16(64, 8), NEW).status == scsi.GOOD, "a write")
    assert _good(session, scsi.read16(0, 72), in_length=36864) == expected + NEW


def test_volume_is_linked_exported_and_served_while_full(stack, ceph, tmp_path):
    image, model = _clone(ceph, tmp_path)
    parent = image.removesuffix("-clone")
    with full(ceph):
        for name, linked in {"clone": image, "disk": parent, "base": f"{parent}@base"}.items():
            _link(stack, name, linked)
        refused = stack.copygate("import", f"{tmp_path}/parent", "disk", "--overwrite", status=9)
        assert "ceph df" in refused.stderr
        for name in "clone", "disk", "base":
            stack.copygate("export", name, str(tmp_path / name))
            assert same((tmp_path / name).read_bytes(), bytes(model))
        stack.copygate("volume", "unlink", "base")


def test_nbd_server_restarts_while_full_and_resumes(stack, ceph, gateway):
    handle = connect(gateway.uri)
    handle.pwrite(OLD * 256, 0)
    close(handle)
    with full(ceph):
        gateway.daemon.kill()
        gateway.daemon.start()
        handle = connect(gateway.uri)
        with pytest.raises(nbd.Error) as failure:
            handle.pwrite(NEW, 4 * MIB)
        assert failure.value.errno == "ENOSPC"
        handle.trim(4096, 0)
        assert handle.pread(8192, 0) == bytes(4096) + OLD
        wait_until(lambda: _status(stack)["volume_problems"]["ceph_full"], "the status")
        assert "disk cannot be written" in stack.copygate("status", "--check", status=None).stdout
        assert "Ceph pool full" in stack.copygate("volume", "list").stdout

    def written():
        with contextlib.suppress(nbd.Error):
            return handle.pwrite(NEW, 0) is None

    wait_until(written, "a write")
    assert handle.pread(4096, 4 * MIB) == bytes(4096)
    close(handle)


@pytest.fixture
def manager(ceph, tmp_path):
    """The monitors enforce a quota only if a manager reports the usage. It gets no modules."""
    folder = tmp_path / "manager"
    folder.mkdir()
    key = ceph.ceph("auth", "get-or-create", "mgr.x", "mon", "allow *", "osd", "allow *")
    (folder / "keyring").write_text(key)
    argv = ["ceph-mgr", "-d", "-i", "x", f"--keyring={folder}/keyring", f"--mgr-data={folder}"]
    argv.append(f"--mgr-module-path={folder}")
    daemon = Daemon("mgr.x", argv, tmp_path / "mgr.log", lambda: True, env=ceph.env)
    daemon.start()
    yield
    daemon.kill()


@pytest.mark.usefixtures("manager")
@pytest.mark.parametrize(
    "quota", [("max_bytes", MIB // 2), ("max_objects", 2)], ids=["bytes", "objects"]
)
def test_pool_at_its_quota_refuses_only_its_own_writes(stack, ceph, client, tmp_path, quota):
    pool = ceph.create_pool()
    image, model = _clone(ceph, tmp_path, "--data-pool", pool)
    _link(stack, "disk", image, ceph.create_user(osd="profile rbd"))
    _link(stack, "other", f"{POOL}/{ceph.create_image(SIZE)}")
    with client.open_volume("/disk") as volume, client.open_volume("/other") as other:
        for offset in 0, 6 * OBJECT:
            volume.pwrite(NEW, offset)
            model[offset : offset + len(NEW)] = NEW
        ceph.rbd("snap", "create", f"{image}@before")
        before = bytes(model)
        ceph.ceph("osd", "pool", "set-quota", pool, *quota)
        wait_until(lambda: not _accepts(volume, NEW, 0), "ENOSPC", interval=0.3)
        wait_until(lambda: _status(stack)["state"] == "full", "the status")
        other.pwrite(NEW, 0)
        ceph.rbd("flatten", image, status=errno.ENOSPC)
        volume.trim(OBJECT, 6 * OBJECT)
        model[6 * OBJECT : 7 * OBJECT] = bytes(OBJECT)
        assert same(volume.pread(SIZE, 0), bytes(model))
        ceph.ceph("osd", "pool", "set-quota", pool, quota[0], 0)
        wait_until(lambda: _accepts(volume, NEW, 0), "a write", interval=0.3)
        ceph.rbd("flatten", image)
    assert same(_exported(ceph, image, tmp_path), bytes(model))
    assert same(_exported(ceph, f"{image}@before", tmp_path), before)


@pytest.fixture(scope="module")
def two_osds(tmp_path_factory):
    """Only the pool SMALL is on the second OSD, and it holds 1% of that."""
    with Ceph(tmp_path_factory.mktemp("ceph"), osds=2) as cluster:
        cluster.ceph("osd", "crush", "add-bucket", SMALL, "root")
        cluster.ceph("osd", "crush", "set", "osd.1", "1", f"root={SMALL}")
        cluster.ceph("osd", "crush", "rule", "create-replicated", SMALL, SMALL, "osd")
        cluster.ceph("config", "set", "mon", "mon_allow_pool_size_one", "true")
        cluster.ceph("osd", "pool", "create", SMALL, 1, 1, "replicated", SMALL)
        for pool in POOL, SMALL:
            cluster.ceph("osd", "pool", "set", pool, "size", 1, "--yes-i-really-mean-it")
        cluster.rbd("pool", "init", SMALL)
        cluster.set_capabilities(USER, osd="profile rbd")
        filler = cluster.create_image("160M", "--pool", SMALL)
        cluster.rbd(
            "bench", "--io-type=write", "--io-size=4M", "--io-total=160M", "-p", SMALL, filler
        )
        yield cluster
    shutil.rmtree(cluster.folder)


class TestOneFullPool:
    @pytest.fixture
    def ceph(self, two_osds):
        return two_osds

    def test_only_luns_with_data_in_it_are_refused(self, stack, ceph):
        places = {
            "data": (POOL, "--data-pool", SMALL),
            "header": (SMALL, "--data-pool", POOL),
            "other": (POOL,),
        }
        with contextlib.closing(Iscsi(stack, "g1")) as service:
            service.daemon.start()
            for name, (pool, *options) in places.items():
                _link(stack, name, f"{pool}/{ceph.create_image(SIZE, '-p', pool, *options)}")
            with full(ceph, SMALL, 0.015):
                export = service.export("data")
                for name in "header", "other":
                    service.export_as_is(name, "--iqn", export["iqn"])
                with RawSession(export["portals"][0], export["iqn"]) as session:
                    answer = session.run(scsi.write16(0, 8), NEW)
                    while answer.key == scsi.UNIT_ATTENTION:
                        answer = session.run(scsi.write16(0, 8), NEW)
                    assert (answer.key, answer.code) == NO_SPACE
                    for session.lun in 2, 3:
                        _good(session, scsi.write16(0, 8), NEW)
                        assert _good(session, scsi.read16(0, 8), in_length=4096) == NEW
                listed = wait_until(lambda: _status(stack)["volume_conditions"], "the status")
                assert [one["volume"] for one in listed] == ["/data"]

    @pytest.mark.parametrize("layout", [LAYOUT, STRIPED], ids=["plain", "striped"])
    def test_flatten_that_it_has_failed_can_be_repeated(
        self, stack, ceph, client, tmp_path, layout
    ):
        image, model = _clone(ceph, tmp_path, *layout, "--data-pool", SMALL)
        _link(stack, "disk", image)
        with client.open_volume("/disk") as volume:
            ceph.rbd("snap", "create", f"{image}@before")
            with full(ceph, SMALL, 0.015):
                assert "space" in run("rbd", "flatten", image, env=ceph.env, status=28).stderr
                assert same(volume.pread(SIZE, 0), bytes(model))
        ceph.rbd("flatten", image)
        for name in image, f"{image}@before":
            assert same(_exported(ceph, name, tmp_path), bytes(model))

    def test_trim_frees_space_in_it(self, stack, ceph, client):
        features = ("--image-feature", "layering,exclusive-lock")
        _link(stack, "disk", f"{SMALL}/{ceph.create_image('256M', '-p', SMALL, *features)}")
        with client.open_volume("/disk") as volume:
            volume.write_zeroes(200 * MIB, 0, no_hole=True)
            with full(ceph, SMALL, 0.03):
                wait_until(lambda: not _accepts(volume, NEW, 0), "ENOSPC")
                volume.trim(256 * MIB, 0)
                wait_until(lambda: _accepts(volume, NEW, 0), "free space")


class TestWithoutMonitors:
    @pytest.fixture
    def ceph(self, tmp_path):
        with Ceph(tmp_path / "ceph") as cluster:
            yield cluster

    def test_osd_that_is_about_to_overflow_gets_no_writes(self, stack, ceph, client):
        ceph.ceph("config", "set", "osd", "osd_failsafe_full_ratio", 0.002)
        _set_full(ceph, POOL, False, 0.002)  # 16 MiB
        _link(stack, "disk", f"{POOL}/{ceph.create_image('64M')}")
        with client.open_volume("/disk") as volume:
            ceph.mon.send_signal(signal.SIGSTOP)
            try:
                offsets = itertools.cycle(range(0, 64 * MIB, 4 * MIB))
                wait_until(lambda: not _accepts(volume, OLD * 1024, next(offsets)), "ENOSPC")
                assert volume.pread(4096, 0) == OLD
            finally:
                ceph.mon.send_signal(signal.SIGCONT)
