# SPDX-License-Identifier: BSD-3-Clause
"""A volume without a recorded block size is exported with the size that its content shows."""

from pathlib import Path

import copygate
import pytest
from support.disks import block_size_at, partitioned
from support.image_snapshots import make_4kn
from support.images import convert, make_disk
from support.iscsi import missing
from support.iscsi_service import PREFIX, Iscsi
from support.process import free_address
from support.stack import Stack
from support.up import Up

from gateway.core import Client
from gateway.errors import BusyError, UnavailableError
from gateway.images import block_size

pytestmark = pytest.mark.skipif(missing() is not None, reason=str(missing()))

BUSY = BusyError.exit_code


def seen(iscsi: Iscsi, volume: str, *words: str) -> int:
    """Exports the volume, and returns the block size that an initiator gets."""
    done = iscsi.export(volume, *words)
    return block_size_at(done["portals"][0], done["iqn"], done["lun"])


def test_imported_disk_and_its_copies_get_its_size(
    stack: Stack, iscsi: Iscsi, tmp_path: Path
) -> None:
    stack.copygate("import", partitioned(tmp_path / "disk.raw", 4096), "b")
    stack.copygate("snapshot", "create", "b@s")
    for name in ("clone", "chosen"):
        stack.copygate("clone", "b@s", name)
    assert [seen(iscsi, name) for name in ("b@s", "clone")] == [4096, 4096]
    for name in ("chosen", "clone"):
        assert "--force" in iscsi.command("export", name, "--512e", status=BUSY).stderr
    assert seen(iscsi, "chosen", "--512e", "--force") == 512
    assert seen(iscsi, "chosen") == 512
    iscsi.command("unexport", "chosen")
    assert seen(iscsi, "chosen") == 512
    assert "4096" in iscsi.command("export", "b", "--portal", free_address()).stdout


def test_partitions_that_show_no_size_keep_the_recorded_one(stack: Stack) -> None:
    table = bytes(450) + b"\x83" + bytes(3) + (2048).to_bytes(4, "little") + bytes(52) + b"\x55\xaa"
    stack.create_volume("b", "16M")
    with stack.new_session() as session, Client(stack.mds_address) as client:
        exports = copygate.Exports(session)
        with client.open_volume("b") as writer:
            writer.pwrite(table, 0)
        exports.create("b", block_size=4096)
        with pytest.raises(BusyError, match="partitioned"):
            exports.create("b", block_size=512)


def test_writer_keeps_the_volume(stack: Stack, tmp_path: Path) -> None:
    stack.create_volume("b", "16M")
    with (
        stack.new_session() as session,
        Client(stack.mds_address) as client,
        client.open_volume("b") as writer,
    ):
        writer.pwrite(partitioned(tmp_path / "disk.raw", 4096).read_bytes()[:32768], 0)
        assert copygate.Exports(session).create("b").detected_block_size == 4096
        writer.pwrite(b"x" * 4096, 1 << 20)


def test_unreadable_volume_needs_an_explicit_size(
    stack: Stack, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stack.copygate("import", partitioned(tmp_path / "disk.raw", 4096), "b")
    stack.create_volume("empty", "16M")
    stack.chunkserver.kill()
    monkeypatch.setattr(block_size, "TIMEOUT_S", 1.0)
    with stack.new_session() as session:
        exports = copygate.Exports(session)
        with pytest.raises(UnavailableError) as raised:
            exports.create("b")
        assert "--4kn" in raised.value.hint
        assert not exports.list().exports
        exports.create("empty")
        exports.create("b", block_size=4096, force=True)
    stack.chunkserver.start()


def test_import_over_a_volume_corrects_its_size(stack: Stack, iscsi: Iscsi, tmp_path: Path) -> None:
    image = partitioned(tmp_path / "disk.raw", 4096)
    iscsi.export("a", "--512e")
    iscsi.daemon.stop()
    assert "--4kn" in stack.copygate("import", image, "a", "--overwrite", "--take-over").stderr
    # Only the header of this image shows its size.
    vhdx = make_4kn(convert(make_disk(), tmp_path / "a.vhdx", "vhdx", "-o", "block_size=1M"))
    refused = stack.copygate("import", vhdx, "a", "--overwrite", "--take-over", status=BUSY)
    assert "iscsi unexport /a" in refused.stderr
    iscsi.command("unexport", "a")
    stack.copygate("import", image, "a", "--overwrite")
    stack.copygate("import", vhdx, "new")
    iscsi.daemon.start()
    assert [seen(iscsi, name) for name in ("a", "new")] == [4096, 4096]


def test_up_detects_the_size(tmp_path: Path) -> None:
    with Up(tmp_path / "up", volumes=()) as up:
        up.copygate("import", partitioned(tmp_path / "disk.raw", 4096), "b")
    portal = free_address()
    with Up(tmp_path / "up", "--iscsi", portal, volumes=["b"]) as up:
        assert block_size_at(portal, f"{PREFIX}:b") == 4096
        assert "4096 bytes" in up.answer.read_text()
