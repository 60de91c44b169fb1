# SPDX-License-Identifier: BSD-3-Clause
"""baidu_std framing, without IO.

A frame is a 12-byte header ("PRPC", u32 big-endian body size, u32 big-endian meta size), the
RpcMeta message, the request or response message, and the attachment last; the body size counts
meta, message and attachment (brpc, baidu_rpc_protocol.cpp). On TCP without TLS, the meta begins
with checksums (csrc/rpc/checksum.c).
"""

import struct
from dataclasses import dataclass

from google.protobuf.message import DecodeError

from gateway.errors import ProtocolError
from gateway.proto import rpc_pb2
from gateway.rpc.crc32c import crc32c

HEADER_SIZE = 12
BODY_MAX = 64 << 20
"""brpc's max_body_size."""
META_MAX = 4096
NAME_MAX = 96
DETAIL_MAX = 255
"""Characters of error_text beside a message."""

# brpc's error codes (brpc errno.proto).
ENOSERVICE = 1001
ENOMETHOD = 1002
EREQUEST = 1003
ERPCAUTH = 1004
EINTERNAL = 2001
ELIMIT = 2004

_MAGIC = b"PRPC"
_HEADER = struct.Struct(">4sII")
_CHECKSUMS_TAG = b"\xc2\x3e\x0c"
_CHECKSUMS = struct.Struct("<3sIII")
"""The tag, and the CRC-32C of the header, of the rest of the head, and of the attachment."""
_CRC = struct.Struct("<I")


class ChecksumError(ProtocolError):
    """A frame was damaged on its way."""

    def __init__(self) -> None:
        super().__init__("a frame failed its checksum", hint="if this recurs, check the network")


@dataclass(frozen=True, slots=True)
class Header:
    body_size: int
    meta_size: int


@dataclass(frozen=True, slots=True)
class Request:
    service: str
    method: str
    correlation_id: int
    log_id: int = 0
    attachment_size: int = 0


@dataclass(frozen=True, slots=True)
class Response:
    correlation_id: int
    error_code: int = 0
    error_text: str = ""
    attachment_size: int = 0
    cluster: int = 0
    """Which cluster's metadata server this is."""


def decode_header(data: bytes, body_max: int = BODY_MAX) -> Header:
    """Reads the 12 bytes of ``data``. Raises ProtocolError for a wrong magic or size."""
    if len(data) != HEADER_SIZE:
        raise ProtocolError("a frame header must have 12 bytes", context={"length": len(data)})
    magic, body_size, meta_size = _HEADER.unpack(data)
    if magic != _MAGIC:
        raise ProtocolError("the peer does not speak baidu_std", context={"magic": magic.hex()})
    if body_size > body_max:
        raise ProtocolError(
            "a frame exceeds the size limit", context={"body": body_size, "limit": body_max}
        )
    if meta_size > META_MAX or meta_size > body_size:
        raise ProtocolError("a frame has an invalid metadata size", context={"meta": meta_size})
    return Header(body_size, meta_size)


def decode_meta(data: bytes, header: Header) -> Request | Response:
    """Reads a frame's meta. Raises ProtocolError when it is not one or does not fit its frame."""
    meta = rpc_pb2.RpcMeta()
    try:
        meta.ParseFromString(data)
    except DecodeError as error:
        raise ProtocolError("a frame's metadata is not valid protobuf") from error
    if not meta.IsInitialized() or meta.HasField("request") == meta.HasField("response"):
        raise ProtocolError("a frame is neither a request nor a response")
    if meta.compress_type != 0:
        raise ProtocolError(
            "a frame is compressed, which is not supported", context={"type": meta.compress_type}
        )
    if not 0 <= meta.attachment_size <= header.body_size - header.meta_size:
        raise ProtocolError(
            "a frame has an invalid attachment size", context={"attachment": meta.attachment_size}
        )
    if meta.HasField("response"):
        return Response(
            correlation_id=meta.correlation_id,
            error_code=meta.response.error_code,
            error_text=_text(meta.response.error_text),
            attachment_size=meta.attachment_size,
            cluster=meta.response.cluster,
        )
    return Request(
        service=_text(meta.request.service_name),
        method=_text(meta.request.method_name),
        correlation_id=meta.correlation_id,
        log_id=meta.request.log_id,
        attachment_size=meta.attachment_size,
    )


def take_header(buffer: bytearray, body_max: int) -> Header:
    """Removes a header from the start of ``buffer``. Raises as decode_header does, and
    ChecksumError if its checksum has arrived and differs: a damaged length must cause no wait."""
    if len(buffer) >= HEADER_SIZE + _CHECKSUMS.size:
        tag, header_crc, _, _ = _CHECKSUMS.unpack_from(buffer, HEADER_SIZE)
        if tag == _CHECKSUMS_TAG and crc32c(buffer[:HEADER_SIZE]) != header_crc:
            raise ChecksumError
    header = decode_header(bytes(buffer[:HEADER_SIZE]), body_max)
    del buffer[:HEADER_SIZE]
    return header


def has_checksums(buffer: bytearray) -> bool:
    """Whether the body at the start of ``buffer`` has them, even with a damaged tag byte."""
    return buffer[0:1] == _CHECKSUMS_TAG[:1] or buffer[1:3] == _CHECKSUMS_TAG[1:]


def take_checked_body(buffer: bytearray, header: Header) -> tuple[Request | Response, bytes, bytes]:
    """As take_body, but raises ChecksumError unless the frame has checksums and matches them."""
    if header.meta_size < _CHECKSUMS.size or not buffer.startswith(_CHECKSUMS_TAG):
        raise ChecksumError
    _, *expected = _CHECKSUMS.unpack_from(buffer)
    meta_crc = crc32c(buffer[_CHECKSUMS.size - _CRC.size : header.meta_size])
    try:
        head, message, attachment = take_body(buffer, header)
    except ProtocolError as error:
        raise ChecksumError from error
    header_crc = crc32c(_HEADER.pack(_MAGIC, header.body_size, header.meta_size))
    if [header_crc, crc32c(message, meta_crc), crc32c(attachment)] != expected:
        raise ChecksumError
    return head, message, attachment


def take_body(buffer: bytearray, header: Header) -> tuple[Request | Response, bytes, bytes]:
    """Removes a whole body from the start of ``buffer``, and returns its meta, message and
    attachment. Raises as decode_meta does."""
    with memoryview(buffer) as view:
        head = decode_meta(bytes(view[: header.meta_size]), header)
        end = header.body_size - head.attachment_size
        parts = head, bytes(view[header.meta_size : end]), bytes(view[end : header.body_size])
    del buffer[: header.body_size]
    return parts


def encode(
    head: Request | Response, message: bytes, attachment: bytes = b"", *, checksums: bool = False
) -> bytes:
    """Builds a whole frame as brpc does: compress_type 0 and error_code 0 are written out,
    attachment_size only if there is one. ``head.attachment_size`` is ignored."""
    meta = rpc_pb2.RpcMeta(compress_type=0, correlation_id=head.correlation_id)
    if isinstance(head, Request):
        meta.request.service_name = head.service
        meta.request.method_name = head.method
        if head.log_id:
            meta.request.log_id = head.log_id
    else:
        meta.response.error_code = head.error_code
        if head.error_text:
            meta.response.error_text = head.error_text
        if head.cluster:
            meta.response.cluster = head.cluster
    if attachment:
        meta.attachment_size = len(attachment)
    encoded = meta.SerializeToString()
    meta_size = len(encoded) + (_CHECKSUMS.size if checksums else 0)
    body_size = meta_size + len(message) + len(attachment)
    if body_size > BODY_MAX or meta_size > META_MAX:
        raise ProtocolError("the message exceeds the size limit", context={"body": body_size})
    header = _HEADER.pack(_MAGIC, body_size, meta_size)
    if checksums:
        attachment_crc = crc32c(attachment)
        head_crc = crc32c(message, crc32c(_CRC.pack(attachment_crc) + encoded))
        header += _CHECKSUMS.pack(_CHECKSUMS_TAG, crc32c(header), head_crc, attachment_crc)
    return b"".join((header, encoded, message, attachment))


def _text(value: str | bytes) -> str:
    # The protobuf runtime hands out bytes for a proto2 string that is not UTF-8.
    return value if isinstance(value, str) else value.decode("utf-8", "replace")
