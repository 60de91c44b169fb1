# SPDX-License-Identifier: BSD-3-Clause
"""gzip, xz, zstd and bzip2 as streams, in bounded memory.

The libraries' file objects are not strict enough. LZMAFile and BZ2File take a damaged second
member for the end of the file.
"""

import bz2
import contextlib
import lzma
import os
import zlib
from collections.abc import Iterator
from compression import zstd
from typing import Protocol

from gateway.images import formats
from gateway.images.disk import CHUNK
from gateway.images.errors import ImageError, damaged
from gateway.images.streams import File, Head, Stream, head_bytes

_INPUT_BYTES = 64 << 10
_GZIP_WINDOW = 16 + zlib.MAX_WBITS
_ZSTD_WINDOWS: dict[int, int] = {zstd.DecompressionParameter.window_log_max: 31}  # zstd --long=31


class Compressor(Protocol):
    """What the compressors of all four libraries have in common."""

    def compress(self, data: bytes, /) -> bytes: ...

    def flush(self) -> bytes: ...


def compressor(kind: str, size: int) -> Compressor:
    """A compressor for exactly `size` bytes, which writes a checksum."""
    if kind == "gzip":
        return zlib.compressobj(wbits=_GZIP_WINDOW)
    if kind == "xz":
        return lzma.LZMACompressor(preset=1)  # the default takes hours for a disk
    if kind == "bzip2":
        return bz2.BZ2Compressor()
    parameter = zstd.CompressionParameter
    threads = min(4, os.cpu_count() or 1, parameter.nb_workers.bounds()[1])
    packer = zstd.ZstdCompressor(
        options={parameter.checksum_flag: 1, parameter.nb_workers: threads}
    )
    packer.set_pledged_input_size(size)
    return packer


def decompress(kind: str, source: Stream) -> Iterator[bytes]:
    """The contents of all members. Raises ImageError if unknown data follows the last one."""
    while True:
        try:
            yield from _member(kind, source)
        except EOFError:
            raise damaged(f"the {kind} data ends early") from None
        except (zlib.error, lzma.LZMAError, zstd.ZstdError) as error:
            raise damaged(f"the {kind} data is invalid ({error})") from error
        if not source.skip_zeros():
            return
        if formats.by_head(source.peek(16)) != kind:
            if _is_openwrt_metadata(source):
                return
            raise damaged(
                f"other data follows the {kind} data",
                hint=f"if that is intended, run `{kind} -dc IMAGE | copygate import - VOLUME`; "
                "for a raw disk, add --format raw",
            )


def unpacked(file: File) -> File:
    """The file itself, or the start of its contents if it is compressed."""
    kind = formats.by_head(file.peek(16))
    if kind not in formats.COMPRESSIONS.values():
        return file
    source = Stream(file.peek(_INPUT_BYTES, at) for at in range(0, file.size, _INPUT_BYTES))
    data = b""
    with contextlib.suppress(ImageError):  # it may be only the first part
        for piece in decompress(kind, source):
            data += piece
            if len(data) >= head_bytes(data):
                break
    return Head(data, file.path)


def _is_openwrt_metadata(source: Stream) -> bool:
    """OpenWrt appends a description and a signature to its compressed images."""
    rest = source.peek(_INPUT_BYTES)
    return len(rest) < _INPUT_BYTES and rest[-16:-12] == b"FWx0"


def _member(kind: str, source: Stream) -> Iterator[bytes]:
    if kind == "gzip":
        inflater = zlib.decompressobj(_GZIP_WINDOW)
        while not inflater.eof:
            # The trailer follows the data, so input remains for as long as output does.
            yield inflater.decompress(inflater.unconsumed_tail or _more(source), CHUNK)
        source.unread(inflater.unused_data)
        return
    decoder: zstd.ZstdDecompressor | lzma.LZMADecompressor | bz2.BZ2Decompressor
    if kind == "zstd":
        decoder = zstd.ZstdDecompressor(options=_ZSTD_WINDOWS)
    else:
        decoder = lzma.LZMADecompressor(lzma.FORMAT_XZ) if kind == "xz" else bz2.BZ2Decompressor()
    while not decoder.eof:
        packed = _more(source) if decoder.needs_input else b""
        try:
            data = decoder.decompress(packed, CHUNK)
        except OSError as error:  # bz2 has no exception of its own
            raise damaged(f"the {kind} data is invalid") from error
        yield data
    source.unread(decoder.unused_data)


def _more(source: Stream) -> bytes:
    if data := source.read_some(_INPUT_BYTES):
        return data
    raise EOFError
