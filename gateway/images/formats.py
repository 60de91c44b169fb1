# SPDX-License-Identifier: BSD-3-Clause
"""The names of image formats, and how to recognise them by content or by file name."""

import re
import struct
import tarfile
from dataclasses import dataclass
from pathlib import PurePath

from gateway.errors import InvalidArgumentError
from gateway.images.errors import damaged

SECTOR = 512
SIZE_MIN = 4096
"""Of a volume."""
HEAD_BYTES = 68 << 10
"""Enough of an image's start for every signature, a partition table and a superblock."""

RAW = "raw"
FIXED_VHD = "vhd-fixed"
WRITABLE = (RAW, "qcow2", "qcow", "qed", "vhdx", "vhd", FIXED_VHD, "vmdk", "vdi", "parallels")
READABLE = (*WRITABLE, "dmg", "bochs", "cloop")
COMPRESSIONS = {"gz": "gzip", "xz": "xz", "zst": "zstd", "bz2": "bzip2"}
"""By suffix."""
ARCHIVES = ("tar", "zip")

_ALIASES = {"vpc": "vhd", "hds": "parallels", "zstd": "zst", "gzip": "gz", "bzip2": "bz2"}
_OTHER_SUFFIXES = ("img", "dd", "bin", "wic", "avhd", "avhdx")
_FOREIGN_SUFFIXES = (
    *("ova", "ovf", "xva", "vma", "box", "wim", "avhd", "avhdx", "vhds", "e01"),
    *("asif", "sparseimage", "sparsebundle", "aff", "ex01", "esd", "ffu", "tib", "tibx", "gho"),
    *("tar", "tgz", "txz", "tbz", "tbz2", "tzst", "zip", "7z", "rar", "cab"),
    *("lz4", "lz", "lzma", "lzo", "br", "z"),
)

_SIGNATURES = {
    "qcow": rb"QFI\xfb\0\0\0\x01",
    "qcow2": rb"QFI\xfb",
    "qed": rb"QED\0",
    "vhdx": rb"vhdxfile",
    "vhd": rb"conectix",
    "vmdk": rb"KDMV|COWD|\xbe\xba\xfe\xca\0\0\0\0\x01\0\0\0\x02"
    rb"|(\xef\xbb\xbf)?\s*(#|version)[^\0]*createType\s*=",
    "vdi": rb".{64}\x7f\x10\xda\xbe",
    "parallels": rb"WithoutFreeSpace|WithouFreSpacExt",
    "bochs": rb"Bochs Virtual HD Image",
    "cloop": rb"#!/bin/sh\n#V2\.0 Format\n",
    "gzip": rb"\x1f\x8b\x08",
    "xz": rb"\xfd7zXZ\0",
    "zstd": rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18",
    "bzip2": rb"BZh[1-9](1AY&SY|\x17rE8P\x90)",
    "zip": rb"PK(\x03\x04|\x05\x06|\x07\x08)",
    "tar": rb".{257}ustar(\x0000|  \0)",
    # The rest is recognised only to be refused. The keys complete "the file is ...".
    "a 7z archive": rb"7z\xbc\xaf\x27\x1c",
    "a RAR archive": rb"Rar!\x1a\x07",
    "a CAB archive": rb"MSCF\0\0\0\0",
    "a cpio archive": rb"07070[127][0-9A-Fa-f]{32}",
    "a xar archive": rb"xar!\0\x1c",
    "a WIM archive": rb"(MSWIM|WLPWM)\0\0\0",
    "a Proxmox VMA archive": rb"VMA\0\0\0\0\x01",
    "compressed with lz4": rb"\x04\x22\x4d\x18|\x02\x21\x4c\x18",
    "compressed with lzip": rb"LZIP\x01",
    "compressed with lzop": rb"\x89LZO\0\r\n",
    "compressed with lzma": rb"\x5d\0\0.{2}(\xff{8}|.{6}\0\0)\0",
    "compressed with compress (.Z)": rb"\x1f\x9d\x90",
    "an Android sparse image": rb"\x3a\xff\x26\xed\x01\0",
    "a partclone image": rb"partclone-image",
    "an EWF (E01) image": rb"EVF(\x09\r\n\xff\0|2\r\n\x81\0)",
    "an EWF (L01) or AD1 evidence file": rb"LVF\x09\r\n\xff\0|LEF2\r\n\x81\0|ADSEGMENTEDFILE",
    "an AFF image": rb"AFF10\r\n\0",
    "an encrypted DMG image": rb"encrcdsa",
    "an Apple ASIF image": rb"shdw\0\0",
    "an Apple sparse image": rb"sprs\0\0",
    "an Apple archive": rb"(AA01|YAA1)..TYP|AEA1.\0\0|pbz[xze4]\0\0\0\0",
    "an ntfsclone image": rb"\0ntfsclone-image",
    "a Partimage image": rb"PaRtImAgE-VoLuMe",
    "an FSArchiver archive": rb"FsA0",
    "an Acronis backup": rb"\xce\x24\xb9\xa2\x20\0\0\0|A\x01\0\0.{4}ARCH",
    "a Ghost image": rb"\xfe\xef[\x01\x09][\0-\x0a]",
    "a Windows FFU image": rb"\x20\0\0\0SignedImage ",
    "a User-mode Linux COW image": rb"OOOM\0\0\0",
    "a cloop image of another version than 2": rb"#!/bin/sh\n#[A-Za-z]\d\.\d( Format)?\n",
    "a CHD image": rb"MComprHD",
    "a compressed ISO image": rb"[CZ]ISO[\0\x18]\0|IsZ!|DAA\0{13}",
    "a Ceph RBD export stream": rb"rbd (image|diff) v\d\n",
    "a Btrfs send stream": rb"btrfs-stream\0",
    "a ZFS send stream": rb"\0{4}.{4}(\xac\xcb\xba\xf5\x02\0\0\0|\0\0\0\x02\xf5\xba\xcb\xac)",
    "an XFS dump": rb"xFSdump0|XFSM|XMD2",
    "the saved state of a virtual machine": rb"QEVM\0\0\0|LibvirtQemud(Save|Part)",
    "an ar archive": rb"!<arch>\n",
    "compressed with lrzip": rb"LRZI\0",
    "compressed with snappy": rb"\xff\x06\0\0(sNaPpY|S2sTwO)",
    "compressed with zpaq": rb"7kSt\xa0\x31\x83\xd3",
    "encrypted with age, OpenPGP or OpenSSL": rb"age-encryption\.org/v1\n|Salted__"
    rb"|-----BEGIN (PGP MESSAGE|AGE ENCRYPTED FILE)-----",
    "an HTML page": rb"(?i)(\xef\xbb\xbf)?\s*<(!doctype html|html)",
    "an XML document, such as an OVF descriptor": rb"(\xef\xbb\xbf)?\s*<(\?xml|(ovf:)?Envelope)",
}
_TRAILERS = {
    "an encrypted DMG image": rb"cdsaencr\Z",
    "the last part of a split zip archive": rb"PK\x05\x06(?!\0\0).{18}\Z",
}


@dataclass(frozen=True)
class Format:
    """A disk format, and the compression of the whole file."""

    disk: str
    compression: str | None = None

    def __str__(self) -> str:
        """As parse() reads it."""
        suffixes = [suffix for suffix, name in COMPRESSIONS.items() if name == self.compression]
        return ".".join([self.disk, *suffixes])


def choices(disks: tuple[str, ...]) -> list[str]:
    """The values that --format offers."""
    return [*disks, "vpc", *(f"{RAW}.{suffix}" for suffix in COMPRESSIONS)]


def parse(text: str, disks: tuple[str, ...]) -> Format:
    """Reads a name such as "VHDX" or "raw.zst". The disk format must be one of `disks`."""
    disk, dot, suffix = (_ALIASES.get(word, word) for word in text.lower().partition("."))
    if disk not in disks or (dot and suffix not in COMPRESSIONS):
        hint = f"use one of: {', '.join(choices(disks))}"
        raise InvalidArgumentError(f"unsupported image format {text!r}", hint=hint)
    return Format(disk, COMPRESSIONS.get(suffix))


def suffix_of(name: str) -> str:
    """The last suffix of a file name in lower case, without the dot and with aliases resolved."""
    suffix = PurePath(name).suffix[1:].lower()
    return _ALIASES.get(suffix, suffix)


def split_compression(name: str) -> tuple[str, str | None]:
    """Splits "disk.raw.gz" into "disk.raw" and "gzip"."""
    compression = COMPRESSIONS.get(suffix_of(name))
    return (PurePath(name).stem if compression else name), compression


def named_format(name: str) -> str | None:
    """The suffix of a file name if it names a format, supported or not."""
    suffix = suffix_of(name)
    return suffix if suffix in (*READABLE, *COMPRESSIONS, *_FOREIGN_SUFFIXES) else None


def has_disk_suffix(name: str) -> bool:
    """Whether a file is named like a disk image, compressed or not."""
    return suffix_of(split_compression(name)[0]) in (*READABLE, *_OTHER_SUFFIXES)


def by_head(head: bytes) -> str:
    """What a file is according to its first bytes: a key of _SIGNATURES, or RAW."""
    for kind, pattern in _SIGNATURES.items():
        if re.match(pattern, head, re.DOTALL):
            return kind
    try:
        # The oldest tar format has no signature, only a checksum.
        member = tarfile.TarInfo.frombuf(head[:SECTOR], "utf-8", "replace")
    except tarfile.HeaderError:
        return RAW
    return "tar" if member.name else RAW


def by_tail(tail: bytes, size: int) -> str | None:
    """Recognises a fixed VHD or a DMG by the last sector of a file of `size` bytes.

    The trailer must describe a file of this size. Otherwise it belongs to a file that a guest
    stored at the end of its disk.
    """
    if len(tail) != SECTOR:
        return None
    if tail.startswith(b"conectix"):
        length, kind, checksum = struct.unpack_from(">Q4xII", tail, 48)
        if kind == 2 and length == size - SECTOR:
            if checksum != ~(sum(tail) - sum(tail[64:68])) & 0xFFFFFFFF:
                raise damaged("the VHD footer has a wrong checksum")
            return FIXED_VHD
    if tail.startswith(b"conectix", 1) and int.from_bytes(tail[49:57]) == size - 511:
        return "a VHD with the short footer of Virtual PC before 2004"
    if tail.startswith(b"koly\0\0\0\x04\0\0\x02\0"):
        # The resource fork or the property list comes last, apart from a code signature.
        end = max(sum(struct.unpack_from(">QQ", tail, at)) for at in (40, 216))
        [segments] = struct.unpack_from(">I", tail, 60)
        if end and 0 <= size - SECTOR - end < 1 << 20:
            return "dmg" if segments <= 1 else "one part of a split DMG image"
    return next((kind for kind, end in _TRAILERS.items() if re.search(end, tail, re.DOTALL)), None)
