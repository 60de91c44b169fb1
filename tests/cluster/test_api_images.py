# SPDX-License-Identifier: BSD-3-Clause
"""Import and export on a real cluster, through the library and through the commands."""

import contextlib
import gzip
import io
import json
import os
import pty
import shlex
import stat
import subprocess
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support import image_snapshots, mounts
from support.images import MIB, convert, make_disk, pipe_through, write
from support.stack import Stack
from support.tools import COPYGATE, run, same
from support.waiting import LIMIT_S, wait_until

from gateway.api.images import Images
from gateway.api.volumes import Volumes
from gateway.base.session import Session
from gateway.errors import (
    BusyError,
    ExistsError,
    InvalidArgumentError,
    NoSpaceError,
    OperationCancelledError,
)
from gateway.volumes import namespace

DISK = make_disk(6 * MIB + 512)
OLD = b"\xee" * (8 * MIB)
needs_mounts = pytest.mark.skipif(mounts.missing() is not None, reason=str(mounts.missing()))


class Site:
    """A cluster with DISK in the volume "disk"."""

    def __init__(self, stack: Stack, session: Session) -> None:
        self.session = session
        self.images = Images(session)
        self.env = {"COPYGATE_MDS": session.mds, "COPYGATE_MDS_GRPC": session.grpc_address}
        self.env |= stack.env
        self.images.import_image(io.BytesIO(DISK), "disk")

    def volume_with(self, content: bytes) -> str:
        name = uuid.uuid4().hex
        self.images.import_image(io.BytesIO(content), name, format="raw")
        return name

    def holds(self, name: str, content: bytes) -> bool:
        with self.session.core() as client, client.open_volume(name, read_only=True) as volume:
            return same(volume.pread(volume.info().size, 0), content)

    def names(self, prefix: str) -> list[str]:
        found = [*Volumes(self.session).list("/"), *Volumes(self.session).list_deleted()]
        return [name for item in found if prefix in (name := item.path.lstrip("/"))]

    def shell(self, script: str, folder: Path, status: int = 0):
        prelude = f'cd {shlex.quote(str(folder))}; copygate() {{ {COPYGATE} "$@"; }}; '
        return run("bash", "-eo", "pipefail", "-c", prelude + script, env=self.env, status=status)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with (
        Stack(tmp_path_factory.mktemp("images")) as stack,
        Session(stack.mds_address, f"127.0.0.1:{stack.grpc_port}") as session,
    ):
        yield Site(stack, session)


@pytest.fixture
def name():
    return uuid.uuid4().hex


def cancel_at(step: str, done: int = 1) -> dict:
    """The arguments that cancel an operation when a step has come so far."""
    event = threading.Event()

    def progress(now):
        if now.step == step and now.done >= done:
            event.set()

    return {"progress": progress, "cancel": event}


@pytest.mark.parametrize(
    ("file", "wanted", "driver", "program"),
    [
        ("a.2024", None, "raw", None),
        ("A.QCOW2", None, "qcow2", None),
        ("a.qcow", None, "qcow", None),
        ("a.qed", None, "qed", None),
        ("a,b.Vhdx", None, "vhdx", None),
        ("a.vhd", None, "vpc", None),
        ("a.vmdk", None, "vmdk", None),
        ("a.vdi", None, "vdi", None),
        ("a.hds", None, "parallels", None),
        ("a.raw.gz", None, "raw", "gzip"),
        ("a.img.XZ", "raw", "raw", "xz"),
        ("a", "raw.zst", "raw", "zstd"),
        ("a.bz2", None, "raw", "bzip2"),
        ("a.vhdx.zst", None, "vhdx", "zstd"),
    ],
)
def test_format_makes_a_round_trip(site, name, tmp_path, file, wanted, driver, program):  # noqa: PLR0917
    path = tmp_path / file
    exported = site.images.export_image("disk", path, format=wanted)
    assert list(tmp_path.iterdir()) == [path]
    plain = pipe_through(path.read_bytes(), program, "-dc") if program else path.read_bytes()
    assert b".part" not in plain
    run("qemu-img", "convert", "-f", driver, write(tmp_path / "plain", plain), tmp_path / "raw")
    assert same((tmp_path / "raw").read_bytes(), DISK)
    imported = site.images.import_image(path, name)
    assert site.holds(name, DISK)
    assert (imported.size, imported.created, imported.compression) == (len(DISK), True, program)
    assert imported.format == exported.format
    assert site.images.export_image(name, os.devnull).data_bytes < 300_000


def test_checkpoint_is_imported_and_its_parent_only_on_request(site, name, tmp_path):
    disk, volume = make_disk(), site.volume_with(OLD)
    base = convert(disk, tmp_path / "disk.vhdx", "vhdx", "-o", "block_size=1M")
    checkpoint = image_snapshots.avhdx(image_snapshots.make_4kn(base), disk, 4096, 1)
    with pytest.raises(InvalidArgumentError, match=checkpoint.name):
        site.images.import_image(base, volume, overwrite=True)
    assert site.holds(volume, OLD)
    site.images.import_image(checkpoint, volume, overwrite=True, allow_backing_file=True)
    assert site.holds(volume, image_snapshots.changed(disk, 4096, 1).ljust(len(OLD), b"\0"))
    assert namespace.get(site.session, volume).block_size == 4096
    site.shell(f"copygate import disk.vhdx {name} --as-is", tmp_path)
    assert site.holds(name, disk)


def test_container_pads_an_odd_size_and_reports_it(site, tmp_path):
    notices, odd = [], DISK[:5001]
    site.images.export_image(site.volume_with(odd), tmp_path / "a.vhd", notice=notices.append)
    run("qemu-img", "convert", tmp_path / "a.vhd", tmp_path / "raw")
    assert (tmp_path / "raw").read_bytes() == odd.ljust(5120, b"\0")
    assert notices == ["vhd counts in sectors, so 119 zero bytes are appended"]


def test_new_volume_grows_to_the_exact_size_of_a_stream(site):
    content = make_disk(MIB) * 70 + bytes(3 * MIB + 1)
    assert site.holds(site.volume_with(content), content)


def test_file_objects_are_used_through_their_methods(site, name, tmp_path):
    with gzip.open(tmp_path / "a", "wb") as file:
        site.images.export_image("disk", file)
    with gzip.open(tmp_path / "a") as file:
        site.images.import_image(file, name, format="raw")
    assert site.holds(name, DISK)


@pytest.mark.parametrize("kind", ["raw", "qcow2", "stream"])
def test_overwriting_leaves_no_old_data(site, tmp_path, kind):
    name = site.volume_with(OLD)
    image = io.BytesIO(DISK) if kind == "stream" else convert(DISK, tmp_path / "a", kind)
    with pytest.raises(ExistsError):
        site.images.import_image(image, name)
    assert not site.images.import_image(image, name, overwrite=True).created
    assert site.holds(name, DISK.ljust(len(OLD), b"\0"))
    assert site.names(name) == [name]


def test_bad_image_changes_nothing(site, name, tmp_path):
    existing = site.volume_with(OLD)
    vmdk = convert(DISK, tmp_path / "a", "vmdk", "-o", "subformat=streamOptimized").read_bytes()
    middle = len(vmdk.rstrip(b"\0")) - 20_000
    damaged = (pipe_through(DISK, "zstd")[:-2], vmdk[:middle] + bytes(99) + vmdk[middle + 99 :])
    for content in damaged:
        for volume in (name, existing):
            with pytest.raises(InvalidArgumentError, match="damaged"):
                site.images.import_image(write(tmp_path / "a", content), volume, overwrite=True)
    for image in (io.BytesIO(DISK * 2), write(tmp_path / "a", DISK * 2)):
        with pytest.raises(InvalidArgumentError, match="larger than the volume"):
            site.images.import_image(image, existing, overwrite=True)
    assert site.holds(existing, OLD)
    assert site.names(name) + site.names(existing) == [existing]


def test_volume_in_use_is_overwritten_only_with_take_over(site):
    name = site.volume_with(OLD)
    with site.session.core() as client, client.open_volume(name):
        with pytest.raises(BusyError):
            site.images.import_image(io.BytesIO(DISK), name, overwrite=True)
        site.images.import_image(io.BytesIO(DISK), name, overwrite=True, take_over=True)
    assert site.holds(name, DISK.ljust(len(OLD), b"\0"))


def test_cancelled_import_leaves_no_volume(site, name, tmp_path):
    for image, step in ((write(tmp_path / "a", DISK), "import"), (io.BytesIO(DISK), "read")):
        with pytest.raises(OperationCancelledError):
            site.images.import_image(image, name, **cancel_at(step, MIB // 4))
        assert site.names(name) == []


def test_interrupted_overwrite_leaves_no_boot_sector(site, tmp_path):
    name, notices, image = site.volume_with(OLD), [], write(tmp_path / "a", DISK)
    with pytest.raises(OperationCancelledError):
        site.images.import_image(
            image, name, overwrite=True, notice=notices.append, **cancel_at("import")
        )
    out = io.BytesIO()
    assert Volumes(site.session).accept(name)
    site.images.export_image(name, out)
    assert same(out.getvalue()[:MIB], bytes(MIB))
    [notice] = notices
    assert notice.startswith(f"/{name} is partly overwritten; repeat the import")


def test_killed_import_leaves_only_a_part(site, name):
    with subprocess.Popen(
        [COPYGATE, "import", "-", name], stdin=subprocess.PIPE, env=site.env
    ) as process:
        process.stdin.write(DISK)
        process.stdin.flush()
        wait_until(lambda: site.names(name), "the temporary volume")
        process.kill()
    [left] = site.names(name)
    assert left.startswith(f"{name}.part-")


def test_fifo_carries_an_image_and_waiting_can_be_cancelled(site, name, tmp_path):
    fifo, cancelled = tmp_path / "fifo", threading.Event()
    os.mkfifo(fifo)
    cancelled.set()
    with pytest.raises(OperationCancelledError):
        site.images.import_image(fifo, name, cancel=cancelled)
    with ThreadPoolExecutor(1) as pool:
        importing = pool.submit(site.images.import_image, fifo, name)
        site.images.export_image("disk", fifo, format="qcow2")
        assert importing.result(LIMIT_S).format == "qcow2"
    assert site.holds(name, DISK)
    assert fifo.is_fifo()


def test_export_replaces_a_file_atomically_and_keeps_links(site, tmp_path):
    old, link = write(tmp_path / "old", b"old"), tmp_path / "link"
    old.chmod(0o600)
    link.symlink_to("old")
    with pytest.raises(ExistsError):
        site.images.export_image("disk", link)
    with pytest.raises(OperationCancelledError):
        site.images.export_image("disk", link, overwrite=True, **cancel_at("export"))
    assert old.read_bytes() == b"old"
    site.images.export_image("disk", link, overwrite=True)
    assert link.is_symlink()
    assert same(old.read_bytes(), DISK)
    assert stat.S_IMODE(old.stat().st_mode) == 0o600
    assert old.stat().st_blocks * 512 < MIB
    assert sorted(tmp_path.iterdir()) == [link, old]


def test_export_keeps_a_file_that_appears_meanwhile(site, tmp_path):
    with pytest.raises(ExistsError):
        site.images.export_image(
            "disk", tmp_path / "a", progress=lambda _: write(tmp_path / "a", b"x")
        )
    assert (tmp_path / "a").read_bytes() == b"x"


def test_misleading_suffix_is_refused_or_reported(site, tmp_path):
    for file in ("a.ova", "a.ZIP", "a.tar.gz", "a.dmg", "a.raw.lz4"):
        with pytest.raises(InvalidArgumentError, match="cannot write"):
            site.images.export_image("disk", tmp_path / file)
    with pytest.raises(InvalidArgumentError, match="suffix means gzip"):
        site.images.export_image("disk", tmp_path / "a.gz", format="raw.xz")
    assert not list(tmp_path.iterdir())
    notices = []
    site.images.export_image("disk", tmp_path / "a.vdi", format="raw", notice=notices.append)
    assert notices == ["a.vdi is written as raw, despite its suffix"]


@contextlib.contextmanager
def loop_device(file: Path):
    device = run("losetup", "--find", "--show", file).stdout.strip()
    try:
        yield Path(device)
    finally:
        run("losetup", "--detach", device)


@needs_mounts
def test_block_device_is_written_only_if_free_and_large_enough(site, name, tmp_path):
    with loop_device(write(tmp_path / "a", OLD)) as device:
        with pytest.raises(ExistsError):
            site.images.export_image("disk", device)
        with pytest.raises(NoSpaceError, match="too small"):
            site.images.export_image(site.volume_with(DISK * 2), device, overwrite=True)
        with os.fdopen(os.open(device, os.O_EXCL), "rb"), pytest.raises(BusyError):
            site.images.export_image("disk", device, overwrite=True)
        assert same(device.read_bytes(), OLD)
        site.images.export_image("disk", device, overwrite=True)
        site.images.import_image(device, name)
    assert same((tmp_path / "a").read_bytes(), DISK + OLD[len(DISK) :])
    assert site.holds(name, DISK + OLD[len(DISK) :])


@needs_mounts
def test_full_disk_is_reported_and_loses_nothing(site, name, tmp_path, monkeypatch):
    small, noise = tmp_path / "small", os.urandom(MIB)
    source, qcow2 = site.volume_with(noise), convert(noise, tmp_path / "in", "qcow2")
    small.mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=1040k", "tmpfs", small)
    try:
        for file in ("a.raw", "a.qcow2", "a.vhdx", "a.raw.gz"):
            old = write(small / file, bytes(20_000 if "raw" in file else 1))
            with pytest.raises(NoSpaceError):
                site.images.export_image(source, old, overwrite=True)
            assert list(small.iterdir()) == [old]
            assert not any(old.read_bytes())
            old.unlink()
        write(small / "filler", bytes(20_000))
        monkeypatch.setenv("TMPDIR", str(small))
        with pytest.raises(NoSpaceError, match="temporary copy"):
            site.images.import_image(io.BytesIO(qcow2.read_bytes()), name)
    finally:
        run("umount", small)


def test_commands_use_standard_input_and_output(site, name, tmp_path):
    done = site.shell(
        f"""copygate export disk - --format RAW.ZST | copygate import - {name}-pipe --json
        copygate export disk - >sparse
        copygate export disk /dev/stdout >>sparse
        copygate export disk ./- >&2
        copygate import /dev/stdin {name}-file <./- >&2""",
        tmp_path,
    )
    result = json.loads(done.stdout)
    assert (result["image"], result["format"], result["compression"]) == ("-", "raw", "zstd")
    assert same((tmp_path / "sparse").read_bytes(), DISK * 2)
    assert site.holds(f"{name}-pipe", DISK)
    assert site.holds(f"{name}-file", DISK)


def test_commands_refuse_json_terminals_and_empty_input(site, name, tmp_path):
    refusal = json.loads(site.shell("copygate export disk - --json", tmp_path, status=2).stdout)
    assert "--json" in refusal["error"]["message"]
    assert "too small" in site.shell(f": | copygate import - {name}", tmp_path, status=2).stderr
    site.shell("copygate export disk - | head -c1 >/dev/null", tmp_path, status=141)
    controller, terminal = pty.openpty()
    with open(controller, "rb"), open(terminal, "r+b", buffering=0) as file:  # noqa: PTH123
        with pytest.raises(InvalidArgumentError, match="terminal"):
            site.images.export_image("disk", file)
        with pytest.raises(InvalidArgumentError, match="terminal"):
            site.images.import_image(file, name)
    assert site.names(name) == []
