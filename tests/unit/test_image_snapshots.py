# SPDX-License-Identifier: BSD-3-Clause
"""An import takes the whole, current disk, or names the file that has it."""

import os
import re
import shutil
import struct
import subprocess
import unicodedata
from pathlib import Path

import pytest
from support import image_snapshots as snapshots
from support import images
from support.image_reading import DISK, holds, read, tar, zipped
from support.image_snapshots import changed
from support.images import MIB, convert, pipe_through, write
from support.tools import run

from gateway.images import family, parts, vhdx
from gateway.images.errors import ImageError
from gateway.images.streams import Head

VHDX = ("vhdx", "-o", "block_size=1M")
KINDS = {
    "vhdx": ("disk.vhdx", VHDX, snapshots.avhdx),
    "vhdx 4kn": ("disk.vhdx", VHDX, snapshots.avhdx),
    "vhd": ("disk.vhd", ("vpc", "-o", "force_size=on"), snapshots.avhd),
    "vhd fixed": ("disk.vhd", ("vpc", "-o", "force_size=on,subformat=fixed"), snapshots.avhd),
    "vdi": ("disk.vdi", ("vdi",), snapshots.vdi),
    "vmware": ("disk.vmdk", ("vmdk", "-o", "subformat=monolithicFlat"), snapshots.vmware),
    "virtualbox vmdk": ("disk.vmdk", ("vmdk",), snapshots.virtualbox_vmdk),
    "parallels": ("disk.hds", ("parallels",), snapshots.parallels),
    "qcow2": ("disk.qcow2", ("qcow2",), snapshots.overlay),
    "qed": ("disk.qed", ("qed",), snapshots.overlay),
    "raw": ("disk.raw", ("raw",), snapshots.overlay),
}
MIDDLE = changed(DISK, 4096, 1)
LATEST = changed(MIDDLE, 3 * MIB + 8192, 2)
PART = bytes(range(256)) * 32


def machine(kind: str, folder: Path) -> tuple[Path, Path, Path]:
    """The files with DISK, MIDDLE and LATEST."""
    name, options, snapshot = KINDS[kind]
    base = convert(DISK, folder / name, *options)
    if "4kn" in kind:
        snapshots.make_4kn(base)
    middle = snapshot(base, DISK, 4096, 1)
    return base, middle, snapshot(middle, MIDDLE, 3 * MIB + 8192, 2)


def refusal(image, wanted=None, **options) -> ImageError:
    with pytest.raises(ImageError) as raised:
        read(image, wanted, **options)
    return raised.value


def test_copied_chain_with_absolute_names_still_shows_the_older_state(tmp_path):
    (tmp_path / "vm").mkdir()
    base = convert(DISK, tmp_path / "vm/disk.qcow2", "qcow2")
    run("qemu-img", "create", "-f", "qcow2", "-F", "qcow2", "-b", base, tmp_path / "vm/disk.snap1")
    shutil.copytree(tmp_path / "vm", tmp_path / "copy")
    assert "disk.snap1" in refusal(tmp_path / "copy/disk.qcow2").message


@pytest.mark.parametrize("kind", ["raw", "vhdx 4kn"])
def test_image_that_a_virtual_machine_writes_is_refused(kind, tmp_path):
    image = convert(DISK, tmp_path / KINDS[kind][0], *KINDS[kind][1])
    if "4kn" in kind:
        snapshots.make_4kn(image)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(["qemu-io", "-f", "raw", image], **pipes) as machine:
        machine.stdout.read(1)  # its prompt
        assert "locked" in refusal(image).message
    assert holds(image)


@pytest.mark.parametrize("kind", KINDS)
def test_older_state_names_the_file_with_the_current_disk(kind, tmp_path):
    base, middle, top = machine(kind, tmp_path)
    for older in (base, middle):
        hint = refusal(older, allow_backing=True).hint
        assert top.name in hint
        assert middle.name not in hint
    assert "--allow-backing-file" in refusal(top).hint
    assert holds(top, LATEST, allow_backing=True)
    assert holds(base, DISK, allow_backing=True, as_is=True)

    files = [path for path in sorted(tmp_path.rglob("*")) if path.is_file()]
    members = [(f"vm/{path.relative_to(tmp_path)}", path.read_bytes()) for path in files]
    assert top.name in refusal(tar(*members)).hint
    base.unlink()
    assert "missing" in refusal(top, allow_backing=True).message


def test_older_state_is_found_however_it_is_given(tmp_path):
    (folder := tmp_path / "vm").mkdir()
    base, middle, top = machine("vhdx", folder)
    assert holds(middle, MIDDLE, allow_backing=True, as_is=True)
    members = [(path.name, path.read_bytes()) for path in (base, middle, top)]
    for archive in (zipped(*members), write(tmp_path / "a.tar", tar(*members))):
        assert top.name in refusal(archive).hint
    (tmp_path / "link").symlink_to(base)
    assert top.name in refusal(tmp_path / "link").hint
    assert top.name in refusal(base, "raw").hint
    with base.open("rb") as file:
        assert top.name in refusal(file).hint
    assert holds(shutil.copy(base, folder / "copy.vhdx")), "the checkpoint names the original"
    (folder / "copy.vhdx").unlink()
    renamed = base.rename(folder / "renamed.vhdx")
    assert top.name in refusal(renamed).hint
    assert holds(top, LATEST, allow_backing=True)
    run("zstd", "--rm", renamed, middle, top)
    assert f"{top.name}.zst" in refusal(folder / "renamed.vhdx.zst").hint


def test_checkpoint_is_not_read_over_a_changed_parent_or_when_cut(tmp_path):
    base, middle, top = machine("vhdx", tmp_path)
    os.truncate(top, top.stat().st_size - MIB)
    assert "incomplete" in refusal(top, allow_backing=True).message
    top.unlink()
    run("qemu-io", "-f", "vhdx", "-c", "write 0 512", base)
    assert "changed" in refusal(middle, allow_backing=True).message
    assert middle.name in refusal(base).hint
    os.truncate(middle, 100_000)
    assert middle.name in refusal(base).message


def test_extent_names_the_descriptor_of_the_current_disk(tmp_path):
    base, middle, top = machine("vmware", tmp_path)
    top.write_text(top.read_text().replace('Hint="', 'Hint="C:\\VMs\\'), newline="\r\n")
    assert holds(top, LATEST, allow_backing=True)
    flat = tmp_path / "disk-flat.vmdk"
    for extent in (flat, *tmp_path.glob("*-s001.vmdk")):
        assert top.name in refusal(extent).hint
    middle.unlink()
    top.unlink()
    assert holds(flat), "the only extent is the whole disk"
    base.write_text(base.read_text().replace("RW ", 'RW 8 FLAT "other" 0\nRW '))
    assert "disk.vmdk" in refusal(flat).hint


def test_parallels_snapshot_is_never_read_without_its_parent(tmp_path):
    _, middle, top = machine("parallels", tmp_path)
    (link := tmp_path / "elsewhere" / "link").parent.mkdir()
    link.symlink_to(top)
    assert holds(link, LATEST, allow_backing=True)
    descriptor = tmp_path / "DiskDescriptor.xml"
    archive = tar(*((path.name, path.read_bytes()) for path in (top, descriptor)))
    packed = write(Path(f"{top}.zst"), pipe_through(top.read_bytes(), "zstd"))
    for image in (archive, packed):
        assert middle.name in refusal(image, allow_backing=True).message
    descriptor.write_text(descriptor.read_text().replace("</Storage>", "</Storage><Storage/>"))
    assert "split" in refusal(top, allow_backing=True).message


def test_discarded_block_of_a_checkpoint_hides_the_parent(tmp_path):
    top = snapshots.avhdx(convert(DISK, tmp_path / "a", *VHDX), DISK, 4096, 1)
    content = bytearray(top.read_bytes())
    assert content[2 * MIB] == 7, "the block table starts here"
    content[2 * MIB + 8 * 5] = 2
    assert holds(write(top, content), MIDDLE[: 5 * MIB] + bytes(MIB), allow_backing=True)


def test_neighbours_of_other_disks_are_ignored(tmp_path):
    (other := tmp_path / "other").mkdir()
    machine("vhdx", tmp_path)
    machine("vdi", tmp_path)
    elsewhere = convert(DISK, other / "own.qcow2", "qcow2")
    run("qemu-img", "create", "-f", "qcow2", "-b", elsewhere, "-F", "qcow2", tmp_path / "overlay")
    os.mkfifo(tmp_path / "own.fifo")
    (tmp_path / "own.loop").symlink_to("own.loop")
    write(tmp_path / "own_notes.avhdx", b"text")
    write(tmp_path / "cut.qcow2", b"QFI\xfb")
    for kind in ("vhdx", "vdi", "qcow2"):
        assert holds(convert(DISK, tmp_path / f"own.{kind}", kind))


def test_overlays_of_a_base_image_are_all_named(tmp_path):
    base = convert(DISK, tmp_path / "cloud.img", "qcow2")
    for name, backing in (("a", "cloud.img"), ("b", "/no/longer/here/cloud.img")):
        run("qemu-img", "create", "-fqcow2", "-u", "-b", backing, "-Fqcow2", tmp_path / name, "6M")
    error = refusal(base)
    assert error.message.endswith(f"{tmp_path}/a, {tmp_path}/b")
    assert "--as-is" in error.hint
    assert "qemu-img rebase -u" in refusal(tmp_path / "b", allow_backing=True).hint
    run("qemu-img", "rebase", "-u", "-b", base, "-F", "qcow2", tmp_path / "b")
    assert holds(tmp_path / "b", allow_backing=True)


def test_forbidden_neighbour_counts_if_it_is_named_like_a_snapshot(tmp_path, monkeypatch):
    base, opened = write(tmp_path / "disk.img", DISK), family.opened

    def only_the_base(path):
        if path != base:
            raise PermissionError(13, "Permission denied")
        return opened(path)

    monkeypatch.setattr(family, "opened", only_the_base)  # root may read everything
    write(tmp_path / "other.qcow2", b"")
    assert holds(base)
    assert write(tmp_path / "disk.snap1", b"").name in refusal(base).message


def test_qcow2_with_internal_snapshots_or_after_a_crash_gives_its_current_state(tmp_path):
    path = convert(DISK, tmp_path / "a", "qcow2", "-o", "lazy_refcounts=on")
    run("qemu-img", "snapshot", "-c", "old", path)
    commands = (f"-cwrite -P 1 4096 {snapshots.WRITTEN}", "-cflush", "-csigraise 9")
    subprocess.run(["qemu-io", *commands, path], check=False, capture_output=True)
    assert path.read_bytes()[79] & 1, "the dirty bit"
    assert holds(path, MIDDLE)


@pytest.mark.parametrize(
    "names",
    [
        "a.001 a.002 a.003", "a.img.000 a.img.001", "a.aa a.ab a.ac", "xaa xab", "x00 x01",
        "a.img-aaa a.img-aab", "a.part1 a.part2", "a.part01.img a.part02.img", "a.raw.1 a.raw.2",
        "a_aa.img a_ab.img", "a.001.gz a.002.gz", "a.vhd a.v01 a.v02", "a.z01 a.z02 a.zip",
        "a-f001.vmdk a-f002.vmdk", "a.vmdk.000000000 a.vmdk.000000001", "A.AA A.AB",
        " ".join(f"a.part{number}" for number in range(1, 12)),
        " ".join(f"x{number:02}" for number in (*range(90), 9000, 9001)),
    ],
    ids=lambda names: names.split()[0],
)  # fmt: skip
def test_parts_are_recognised_in_order(names):
    names = names.split()
    for name in names:
        found = parts.find(name, {*names, "a.gz", "a.md5", "b.002"}, lambda n: Head(PART, Path(n)))
        assert found == parts.Parts(names, is_complete=True)


@pytest.mark.parametrize(
    "names",
    [
        "a.001", "sda sdb", "disk1 disk2", "vm-100-disk-0.raw vm-100-disk-1.raw", "a.2024 a.2025",
        "a.img a.img.001 a.img.002", "a.gz a.xz", "a.vhd", "a.zip", "data.img date.img",
    ],
)  # fmt: skip
def test_other_names_are_not_parts(names):
    names = names.split()
    assert parts.find(names[0], names, lambda name: Head(PART, Path(name))) is None


def test_first_part_can_lack_a_number():
    names, start = ["a.img", "a.img.1", "a.img.2"], PART[:510] + b"\x55\xaa"

    def found(name, starts):
        return parts.find(name, names, lambda n: Head(start if n in starts else PART, Path(n)))

    assert [found(name, names[:1]).names for name in names] == [names] * 3
    assert found("a.img", names[:2]) is None, "it is the joined file"


@pytest.mark.parametrize("program", ["cat", "gzip"])
def test_split_file_is_refused_with_the_command_that_joins_it(program, tmp_path):
    whole = write(tmp_path / "whole", pipe_through(DISK, program))
    run("split", "-n", "3", whole, tmp_path / "my disk.")
    first, second, last = sorted(tmp_path.glob("my disk.*"))
    [hint] = {refusal(part, "raw").hint for part in (first, second, last)}
    assert holds(pipe_through(b"", "sh", "-c", re.search(r"`(cat .*) \|", hint)[1]))
    members = [(part.name, part.read_bytes()) for part in (first, second, last)]
    assert "split" in refusal(tar(*members)).message
    second.unlink()
    assert "missing" in refusal(first).hint
    assert holds(last, last.read_bytes(), as_is=True)
    assert "part" in refusal(last.rename(tmp_path / "alone.003")).message


@pytest.mark.parametrize("program", ["mkfs.ext4", "mkfs.xfs"])
def test_file_system_shows_whether_it_is_whole(program, tmp_path):
    path = write(tmp_path / "a.001", b"")
    os.truncate(path, (300 if "xfs" in program else 4) * MIB)
    run(program, "-q", path)
    with path.open("rb") as file:
        assert "file system ends" in refusal(file.read(MIB)).message
    if "ext4" in program:
        content = shutil.copy(path, tmp_path / "a.002").read_bytes()
        assert holds(path, content), "numbered files can be separate disks"
        assert holds(path.rename(tmp_path / "a.dmg"), content), "a writable DMG is raw"


@pytest.mark.parametrize(
    ("name", "stated", "codec"),
    [("café", "windows-1252", "cp1252"), ("表①", "Shift_JIS", "cp932")],
)
def test_vmdk_descriptor_is_read_in_its_code_page(name, stated, codec, tmp_path):
    path = convert(DISK, tmp_path / f"{name}.vmdk", "vmdk", "-o", "subformat=twoGbMaxExtentSparse")
    text, extent = path.read_text(), tmp_path / f"{name}-s001.vmdk"
    write(path, text.encode(codec))
    assert "encoding" in refusal(path, allow_backing=True).message
    write(path, text.replace("CID", f'encoding="{stated}"\nCID', 1).encode(codec))
    unconverted, from_macos = extent.name.encode(codec), unicodedata.normalize("NFD", extent.name)
    for spelling in (extent.name, os.fsdecode(unconverted), from_macos.upper()):
        extent = extent.rename(tmp_path / spelling)
        assert holds(path, allow_backing=True)


def test_vmdk_with_a_footer_is_read(tmp_path):
    """VMware writes the disks of an OVA so."""
    path = convert(DISK, tmp_path / 'a "b".vmdk', "vmdk", "-o", "subformat=streamOptimized")
    content = path.read_bytes()
    content += bytes(-len(content) % 512)
    footer = struct.pack("<QII496x", 1, 0, 3) + content[:512] + bytes(512)
    content = content[:56] + b"\xff" * 8 + content[64:] + footer
    assert holds(write(path, content))
    assert holds(tar(("a.vmdk", content)))
    assert holds(snapshots.virtualbox_vmdk(path, DISK, 4096, 1), MIDDLE, allow_backing=True)
    assert "footer" in refusal(content[:-512]).message


def test_4kn_vhdx_has_a_bitmap_entry_only_after_32_gib(tmp_path):
    path = snapshots.make_4kn(convert(DISK, tmp_path / "a", *VHDX))
    assert holds(pipe_through(path.read_bytes(), "zstd"))
    os.truncate(path, path.stat().st_size - MIB)
    assert "incomplete" in refusal(path).message
    run("qemu-img", "create", "-f", "vhdx", "-o", "block_size=1M,block_state_zero=on", path, "5G")
    run("qemu-io", "-f", "vhdx", "-c", "write 4G 512", path)  # the entry after QEMU's bitmap
    with family.opened(snapshots.make_4kn(path)) as file:
        assert list(vhdx.table(file).blocks) == [4097]


def test_vdi_with_another_block_size_is_read(tmp_path):
    content = bytearray(convert(DISK, tmp_path / "a", "vdi", "-o", "static=on").read_bytes())
    struct.pack_into("<I4xII", content, 376, 2 * MIB, 3, 3)
    assert holds(bytes(content))


def test_dmg_features_that_qemu_lacks_are_named(tmp_path):
    content = bytearray(images.dmg(DISK))
    content[-512 + 63] = 2
    assert "split DMG" in refusal(write(tmp_path / "a.dmg", content)).message
    lzma = write(tmp_path / "a.dmg", images.dmg(DISK, method=0x80000008))
    assert "LZMA" in refusal(lzma).message
