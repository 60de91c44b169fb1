# SPDX-License-Identifier: BSD-3-Clause
"""Reads images as `import` does, without a cluster."""

import io
import tarfile
import zipfile

from gateway.base.progress import Monitor
from gateway.images import formats
from gateway.images.disk import Disk
from gateway.images.source import open_source
from support.images import make_disk
from support.tools import same

DISK = make_disk()


def read(image, wanted=None, *, allow_backing=False, as_is=False, notice=None):
    """The disk in a path, or in bytes that arrive as a stream, and its format."""
    image = io.BytesIO(image) if isinstance(image, bytes) else image
    wanted = wanted and formats.parse(wanted, formats.READABLE)
    monitor = Monitor(notice=notice)
    with open_source(image, wanted, monitor, allow_backing=allow_backing, as_is=as_is) as source:
        if not isinstance(source.content, Disk):
            return b"".join(source.content), source.format
        disk = bytearray(source.content.size)
        for offset, length in source.content.chunks():
            disk[offset : offset + length] = source.content.read(length, offset)
        return bytes(disk), source.format


def holds(image, expected=DISK, **options):
    return same(read(image, **options)[0], expected)


def tar(*members: tuple[str, bytes]) -> bytes:
    """Without the padding that follows the end marker."""
    parts = []
    for name, content in members:
        info = tarfile.TarInfo(name)
        info.size = len(content)
        parts += [info.tobuf(tarfile.USTAR_FORMAT), content, bytes(-len(content) % 512)]
    return b"".join(parts) + bytes(1024)


def zipped(*members: tuple[str, bytes], method: int = zipfile.ZIP_DEFLATED) -> bytes:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", method) as archive:
        for name, content in members:
            archive.writestr(name, content)
    return buffer.getvalue()
