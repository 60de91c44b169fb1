# SPDX-License-Identifier: BSD-3-Clause
"""An image is read as exactly the disk in it, or refused."""

import io
import os
import random
import struct
import tracemalloc
import zipfile
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support import images
from support.image_reading import DISK, holds, read, tar, zipped
from support.image_snapshots import make_4kn
from support.images import MIB, convert, pipe_through, write
from support.tools import run, same

from gateway.base.progress import Monitor
from gateway.images import qemu
from gateway.images.disk import BLOCK, CHUNK, Disk, data_runs
from gateway.images.errors import ImageError
from gateway.images.source import open_source

FIXED = ("vpc", "-o", "force_size=on,subformat=fixed")
STREAM_OPTIMIZED = ("vmdk", "-o", "subformat=streamOptimized")
CONTAINERS = {
    "qcow": ("qcow",),
    "qcow2": ("qcow2",),
    "qcow2 version 2": ("qcow2", "-o", "compat=0.10"),
    "qcow2 deflate": ("qcow2", "-c"),
    "qcow2 zstd": ("qcow2", "-c", "-o", "compression_type=zstd"),
    "qcow2 subclusters": ("qcow2", "-o", "extended_l2=on"),
    "qcow2 preallocated": ("qcow2", "-o", "preallocation=metadata"),
    "qed": ("qed",),
    "vhdx": ("vhdx", "-o", "block_size=1M"),
    "vhdx fixed": ("vhdx", "-o", "subformat=fixed"),
    "vhd": ("vpc", "-o", "force_size=on"),
    "vhd fixed": FIXED,
    "vmdk": ("vmdk",),
    "vmdk stream": STREAM_OPTIMIZED,
    "vdi": ("vdi",),
    "vdi static": ("vdi", "-o", "static=on"),
    "parallels": ("parallels",),
}
BUILT_HERE = {"dmg": images.dmg, "cloop": images.cloop, "bochs": images.bochs}
COMPRESSORS = ("gzip", "xz", "zstd", "bzip2")


def container(kind: str, folder: Path) -> Path:
    path = folder / f"image.{kind.split(maxsplit=1)[0]}"
    if kind in BUILT_HERE:
        return write(path, BUILT_HERE[kind](DISK))
    return convert(DISK, path, *CONTAINERS[kind])


@pytest.mark.parametrize("kind", [*CONTAINERS, *BUILT_HERE])
def test_container_is_detected_by_content(kind, tmp_path):
    path = container(kind, tmp_path).rename(tmp_path / "a, b: 'c'.img")
    disk, found = read(path)
    assert same(disk, DISK)
    assert found == kind.split()[0]
    packed = pipe_through(path.read_bytes(), "zstd")
    assert holds(packed, wanted="dmg" if kind == "dmg" else None)


@pytest.mark.parametrize("kind", [*CONTAINERS, *BUILT_HERE])
def test_truncated_container_never_gives_other_data(kind, tmp_path):
    path = container(kind, tmp_path)
    size, refused = path.stat().st_size, 0
    for length in (size - 1, size - 700, size - 4096, size - 65536, size // 2, 5000, 100):
        os.truncate(path, min(length, path.stat().st_size))
        try:
            assert holds(path), f"cut to {length} of {size} bytes"  # only padding was lost
        except ImageError:
            refused += 1
    assert refused >= 2


def test_qcow2_cut_inside_its_last_compressed_cluster_is_refused(tmp_path):
    path = convert(DISK[: 3 * 65536], tmp_path / "a", "qcow2", "-c")
    whole = path.read_bytes().rstrip(b"\0")
    assert holds(write(path, whole + b"\0"), DISK[: 3 * 65536])
    with pytest.raises(ImageError, match="compressed cluster"):
        read(write(path, whole[:-2000]))


def test_qcow2_that_fails_the_check_is_refused(tmp_path):
    content = bytearray(container("qcow2", tmp_path).read_bytes())
    [first] = struct.unpack_from(">Q", content, 40)
    table = struct.unpack_from(">Q", content, first)[0] & ~(1 << 63)
    content[table + 8 : table + 16] = content[table : table + 8]
    with pytest.raises(ImageError, match="qemu-img check"):
        read(write(tmp_path / "twice", content))


def test_raw_file_that_shrinks_before_it_is_mapped_is_refused(tmp_path, monkeypatch):
    path, extents = write(tmp_path / "a.raw", b"x" * 2 * MIB), qemu.extents

    def shrink_first(*arguments):
        os.truncate(path, MIB)
        return extents(*arguments)

    monkeypatch.setattr(qemu, "extents", shrink_first)
    with pytest.raises(ImageError, match="shrank"):
        read(path)


def test_vhdx_blocks_beyond_the_first_sector_bitmap_are_found(tmp_path):
    path, offsets = tmp_path / "a", [0, (4 << 30) - MIB, 4 << 30, (9 << 30) - MIB]
    run("qemu-img", "create", "-f", "vhdx", "-o", "block_size=1M,block_state_zero=on", path, "9G")
    run("qemu-io", "-f", "vhdx", *(f"-cwrite -P 7 {offset} 512" for offset in offsets), path)
    with open_source(path, None, Monitor(), allow_backing=False) as source:
        assert list(source.content.chunks()) == [(offset, MIB) for offset in offsets]
        assert all(source.content.read(512, offset) == b"\7" * 512 for offset in offsets)


def test_vhd_size_comes_from_the_footer_and_not_the_geometry(tmp_path):
    path = container("vhd", tmp_path)
    images.patch_vhd(path, 28, b"vpc ")
    images.patch_vhd(path, 56, struct.pack(">HBB", 180, 4, 17))
    assert holds(path)


def test_differencing_disk_without_its_parent_is_refused(tmp_path):
    vhd, vhdx = container("vhd", tmp_path), container("vhdx", tmp_path)
    images.patch_vhd(vhd, 60, struct.pack(">I", 4))
    parameters = struct.pack("<IIQ", MIB, 0, len(DISK))
    write(vhdx, vhdx.read_bytes().replace(parameters, struct.pack("<IIQ", MIB, 2, len(DISK))))
    for path in (vhd, vhdx):
        with pytest.raises(ImageError, match="differencing"):
            read(path, allow_backing=True)


def test_luks_is_raw_data_and_encrypted_qcow2_is_refused(tmp_path):
    luks = b"LUKS\xba\xbe\0\1" + DISK[8:]
    assert holds(write(tmp_path / "luks", luks), luks)
    secret = ("--object", "secret,id=s,data=word", "-o", "encrypt.format=aes,encrypt.key-secret=s")
    with pytest.raises(ImageError, match="encrypted"):
        read(convert(DISK, tmp_path / "a", "qcow2", *secret))


def referring(kind: str, folder: Path) -> tuple[Path, Path]:
    """An image, and the other file that holds its data."""
    path = folder / "top.vmdk"
    if kind == "data file":
        return convert(DISK, path, "qcow2", "-o", f"data_file={folder}/data"), folder / "data"
    if kind in ("monolithicFlat", "twoGbMaxExtentFlat", "twoGbMaxExtentSparse"):
        return convert(DISK, path, "vmdk", "-o", f"subformat={kind}"), next(folder.glob("top-*"))
    base = convert(DISK, folder / "base", kind)
    run("qemu-img", "create", "-f", kind, "-b", "base", "-F", kind, path)
    return path, base


@pytest.mark.parametrize(
    "kind",
    [
        *("qcow", "qcow2", "qed", "vmdk", "data file"),
        *("monolithicFlat", "twoGbMaxExtentFlat", "twoGbMaxExtentSparse"),
    ],
)
def test_other_files_are_read_only_when_allowed_and_complete(kind, tmp_path):
    path, other = referring(kind, tmp_path)
    assert holds(path, allow_backing=True)
    with pytest.raises(ImageError, match="refers to"):
        read(pipe_through(path.read_bytes(), "gzip"), allow_backing=True)
    os.truncate(other, other.stat().st_size - 1000)
    with pytest.raises(ImageError, match=r"incomplete|cannot read"):
        read(path, allow_backing=True)
    other.unlink()  # so the message below shows that nothing tried to open it
    with pytest.raises(ImageError, match=f"refers to .*{other.name}") as refusal:
        read(path)
    assert "--allow-backing-file" in refusal.value.hint


def test_vmdk_extents_that_qemu_would_omit_are_read_or_named(tmp_path):
    path, extent = referring("twoGbMaxExtentSparse", tmp_path)
    with pytest.raises(ImageError, match="only one extent"):
        read(extent)
    text = path.read_text()
    path.write_text(text.replace("RW ", "RW 2048 ZERO\nRDONLY "))
    assert holds(path, bytes(MIB) + DISK, allow_backing=True)
    run("qemu-img", "create", "-f", "qcow2", "-u", "-b", path, "-F", "vmdk", tmp_path / "o", "7M")
    with pytest.raises(ImageError, match="cannot read"):
        read(tmp_path / "o", allow_backing=True)
    for line, message in (
        ('RW 8 VMFSRDM "map"', "RW VMFSRDM"),
        ('RW 8 FLAT "cut', "invalid line"),
        ('encryption.keySafe = "vmware:key"', "encrypted"),
    ):
        path.write_text(text.replace("RW ", f"{line}\nRW "))
        with pytest.raises(ImageError, match=message):
            read(path, allow_backing=True, as_is=True)


@pytest.mark.parametrize("program", COMPRESSORS)
def test_all_members_of_a_compressed_file_are_read(program, tmp_path):
    parts = [pipe_through(part, program) for part in (DISK[:1001], b"", DISK[1001:])]
    assert holds(write(tmp_path / "a", b"".join(parts)))
    assert holds(b"".join(parts) + bytes(512))


@pytest.mark.parametrize("program", COMPRESSORS)
def test_damaged_compressed_data_is_refused(program):
    first, second = (pipe_through(part, program) for part in (DISK[:MIB], DISK[MIB:]))
    whole = first + second
    flipped = bytearray(whole)
    flipped[len(first) + len(second) // 2] ^= 1
    cuts = (len(first) // 2, len(first) + 1, len(first) + 5, len(first) + 12, -5, -1)
    for bad in (
        *(whole[:cut] for cut in cuts),
        bytes(flipped),
        first + b"X" + second[1:],
        whole + bytes(100) + b"garbage",
    ):
        with pytest.raises(ImageError, match="damaged or incomplete"):
            read(bad)


def test_metadata_beside_compressed_data_is_skipped():
    skippable = struct.pack("<II", 0x184D2A50, 3) + b"abc"
    assert holds(skippable + pipe_through(DISK, "zstd", "--long=28") + skippable)
    openwrt = b"# fake certificateFWx0" + struct.pack(">III", 0x765AEEB8, 0, 34)
    assert holds(pipe_through(DISK, "gzip") + openwrt)


@pytest.mark.parametrize("program", COMPRESSORS)
def test_zeros_are_decompressed_in_bounded_memory(program):
    packed = io.BytesIO(pipe_through(bytes(64 * MIB), program, "-1"))
    tracemalloc.start()
    try:
        with open_source(packed, None, Monitor(), allow_backing=False) as source:
            assert sum(map(len, source.content)) == 64 * MIB
        assert tracemalloc.get_traced_memory()[1] < 16 * MIB
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("pack", [tar, zipped])
def test_the_one_disk_of_an_archive_is_read(pack, tmp_path):
    vmdk = container("vmdk stream", tmp_path).read_bytes()
    others = [("a.ovf", b"<Envelope/>"), ("._a.vmdk", b"x"), ("tools.iso", DISK)]
    for members in (
        [*others, ("a.vmdk", vmdk), ("a.mf", b"")],
        [*others, ("a.vmdk.gz", pipe_through(vmdk, "gzip"))],
        [("README", b"text"), ("images/a.img", DISK)],
        [("sda", DISK)],
    ):
        assert holds(pack(*members))
        assert holds(write(tmp_path / "archive", pack(*members)))


@pytest.mark.parametrize("pack", [tar, zipped])
@pytest.mark.parametrize(
    ("members", "message"),
    [
        ([("a.img", DISK), ("b.vmdk", b"small")], "several disks: 'a.img', 'b.vmdk'"),
        ([("README", b"text")], "no file"),
        ([("bin/sh", DISK), ("etc/passwd", b"root")], "no file"),
        ([("boot/initrd.img", DISK), *((f"etc/{n}", b"") for n in range(40))], "entries"),
    ],
)
def test_archive_without_exactly_one_disk_is_refused(pack, members, message, tmp_path):
    for image in (pack(*members), write(tmp_path / "archive", pack(*members))):
        with pytest.raises(ImageError, match=message):
            read(image)


@pytest.mark.parametrize("style", ["v7", "oldgnu", "posix"])
def test_archives_of_gnu_tar_are_read(style, tmp_path):
    run("fallocate", "--dig-holes", write(tmp_path / "disk.raw", DISK))
    sparse = () if style == "v7" else ("--sparse",)
    run("tar", f"--format={style}", *sparse, "-C", tmp_path, "-czf", tmp_path / "a", "disk.raw")
    assert holds(tmp_path / "a")


def test_damaged_archive_is_refused():
    ovf = ("a.ovf", b'<File ovf:href="a.img"/>')
    assert holds(tar(ovf, ("a.img", DISK))[:-1024]), "an OVA needs no end marker"
    two = tar(("a.ovf", ovf[1] + b'<File ovf:href="b.img"/>'), ("a.img", DISK))
    one, stored = tar(("a.img", DISK)), zipped(("a.img", DISK), method=zipfile.ZIP_STORED)
    for bad in (
        *(two[:-1024], one[:-1024], one[:-1000], one[:MIB], one + one),
        pipe_through(one, "gzip")[:-4],
        *(stored[:-30], stored[:MIB] + b"x" + stored[MIB + 1 :]),
    ):
        with pytest.raises(ImageError, match="damaged or incomplete"):
            read(bad)


@pytest.mark.parametrize(
    ("head", "name"),
    [
        (b"7z\xbc\xaf\x27\x1c", "7z"),
        (b"Rar!\x1a\x07\x01", "RAR"),
        (b"\x04\x22\x4d\x18", "lz4"),
        (pipe_through(b"data", "xz", "--format=lzma"), "lzma"),
        (b"\n<!DOCTYPE html>", "HTML"),
        (b'<?xml version="1.0"?>', "OVF"),
    ],
)
def test_other_formats_are_refused_by_name_unless_raw_is_forced(head, name):
    with pytest.raises(ImageError, match=name):
        read(head + DISK)
    assert holds(head + DISK, head + DISK, wanted="RAW")


@pytest.mark.parametrize(
    ("head", "tail", "name"),
    [
        (b"shdw\0\0\0\1\0\0\2\0", b"", "ASIF"),
        (b"sprs\0\0\0\3\0\0\x08\0", b"", "Apple sparse"),
        (b"\0ntfsclone-image", b"", "ntfsclone"),
        (b"rbd image v2\n", b"", "RBD"),
        (b"", b"cdsaencr", "encrypted DMG"),
        (b"", b"PK\5\6\2".ljust(22, b"\0"), "split zip"),
    ],
)
def test_unreadable_container_is_refused_in_any_wrapping(head, tail, name, tmp_path):
    image = head + DISK + tail
    for wrapped in (image, pipe_through(image, "zstd"), tar(("a", image)), zipped(("a", image))):
        for source in (wrapped, write(tmp_path / "image", wrapped)):
            with pytest.raises(ImageError, match=name):
                read(source)


def test_vhdx_with_a_log_to_replay_gets_a_remedy_that_works(tmp_path):
    def sealed(block):
        crc = 0xFFFFFFFF
        for byte in block[:4] + bytes(4) + block[8:]:
            crc ^= byte
            for _ in range(8):
                crc = (crc >> 1) ^ (0x82F63B78 if crc & 1 else 0)
        return block[:4] + (~crc & 0xFFFFFFFF).to_bytes(4, "little") + block[8:]

    path, log_id = container("vhdx", tmp_path), os.urandom(16)
    data = bytearray(path.read_bytes())
    for at in (64 << 10, 128 << 10):
        data[at + 48 : at + 64] = log_id
        data[at : at + 4096] = sealed(data[at : at + 4096])
    [log] = struct.unpack_from("<Q", data, at + 72)
    entry = struct.pack("<4s4xI4xQ8x16s2Q4032x", b"loge", 4096, 1, log_id, len(data), len(data))
    data[log : log + 4096] = sealed(entry)
    for source in (write(path, data), pipe_through(bytes(data), "zstd")):
        with pytest.raises(ImageError, match="log that must be replayed") as refused:
            read(source)
        assert "qemu-img check -r all" in refused.value.hint
    with pytest.raises(ImageError, match="log that must be replayed"):
        read(make_4kn(write(tmp_path / "4kn", data)))
    run("qemu-img", "check", "-r", "all", path)
    assert holds(path)


def test_raw_disk_that_looks_like_a_container_needs_a_format(tmp_path):
    guest = container("qcow2", tmp_path).read_bytes().ljust(len(DISK), b"\0")
    packed = write(tmp_path / "a.raw.gz", pipe_through(guest, "gzip"))
    for path, wanted in ((write(tmp_path / "a.RAW", guest), "raw"), (packed, "raw.gz")):
        with pytest.raises(ImageError, match="looks like another format") as refusal:
            read(path)
        assert f"--format {wanted} " in refusal.value.hint
        assert holds(path, guest, wanted=wanted)
        assert holds(path, wanted="qcow2")


@pytest.mark.parametrize("kind", ["vhd fixed", "vhd", "dmg"])
def test_image_file_at_the_end_of_a_raw_disk_is_data(kind, tmp_path):
    disk = DISK + container(kind, tmp_path).read_bytes()
    assert holds(disk, disk)
    assert holds(write(tmp_path / "a", disk), disk)


def test_fixed_vhd_is_not_mistaken_for_the_data_at_its_start(tmp_path):
    disk = b"QFI\xfb" + DISK[4:]
    path = convert(disk, tmp_path / "a", *FIXED)
    assert holds(path, disk)
    assert holds(path.read_bytes(), disk)


def test_wrong_format_is_refused_and_wrong_suffix_is_reported(tmp_path):
    for image, wanted in ((DISK, "vhd"), (DISK, "raw.xz"), (container("vdi", tmp_path), "qcow2")):
        with pytest.raises(ImageError, match="the image is not"):
            read(image, wanted)
    notices = []
    assert holds(write(tmp_path / "a.qcow2", DISK), notice=notices.append)
    assert notices == ["a.qcow2 has no qcow2 header, so it is read as raw"]


@pytest.mark.parametrize("label", ["dos", "gpt"])
def test_raw_disk_that_ends_inside_a_partition_is_refused(label, tmp_path):
    path = write(tmp_path / "a", bytes(8 * MIB))
    run("sfdisk", path, stdin=f"label: {label}\n2048,8192\n".encode())
    disk = path.read_bytes()[: 5 * MIB]
    assert holds(disk, disk)
    for cut in (disk[:-512], write(path, disk[:-512])):
        with pytest.raises(ImageError, match=f"partitions end at byte {5 * MIB}"):
            read(cut)
    assert holds(path, disk[:-512], wanted="raw")


@given(st.lists(st.integers(0, 5 * CHUNK + 77), unique=True, max_size=12).map(sorted))
def test_chunks_cover_all_ranges_once(edges):
    size = 5 * CHUNK + 77
    ranges = [(start, end - start) for start, end in zip(edges[::2], edges[1::2], strict=False)]
    chunks = list(Disk(size, lambda: ranges, lambda *_: b"").chunks())
    numbers = [offset // CHUNK for offset, _ in chunks]
    assert numbers == sorted(set(numbers)) == [(o + length - 1) // CHUNK for o, length in chunks]
    assert all(offset + length <= size for offset, length in chunks)
    for start, length in ranges:
        overlaps = (min(o + n, start + length) - max(o, start) for o, n in chunks)
        assert sum(max(0, overlap) for overlap in overlaps) == length


@given(st.lists(st.booleans(), max_size=8), st.integers(0, BLOCK - 1))
def test_data_runs_omit_exactly_the_zero_blocks(used, cut):
    blocks = [bytearray(BLOCK) for _ in used]
    for block, has_data in zip(blocks, used, strict=True):
        block[random.Random(cut).randrange(BLOCK)] = has_data
    data = b"".join(blocks)[: len(used) * BLOCK - cut]
    runs = list(data_runs(data, 0))
    kept = [at for offset, part in runs for at in range(offset, offset + len(part), BLOCK)]
    assert kept == [at for at in range(0, len(data), BLOCK) if any(data[at : at + BLOCK])]
    assert all(part == data[offset : offset + len(part)] for offset, part in runs)
