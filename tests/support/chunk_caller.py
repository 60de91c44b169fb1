# SPDX-License-Identifier: BSD-3-Clause
"""Calls a test's chunkserver directly, with an identity, and without the IO core's manners."""

import socket
import ssl
import struct
from dataclasses import dataclass
from pathlib import Path

from gateway.proto import chunk_pb2, ticket_pb2
from gateway.rpc import frame
from gateway.rpc.endpoint import parse_endpoint
from support.waiting import LIMIT_S

CHUNKS = "curve.chunkserver.ChunkService"
EAUTH = 1004
BLOCK = 4096
CHUNK = 16 << 20
OPERATIONS = {
    "ReadChunk": chunk_pb2.CHUNK_OP_READ,
    "ReadChunkSnapshot": chunk_pb2.CHUNK_OP_READ_SNAP,
    "GetBlockStatus": chunk_pb2.CHUNK_OP_BLOCK_STATUS,
    "ScanChunks": chunk_pb2.CHUNK_OP_BLOCK_STATUS,
    "WriteChunk": chunk_pb2.CHUNK_OP_WRITE,
    "WriteZeroesChunk": chunk_pb2.CHUNK_OP_WRITE_ZEROES,
    "TrimChunk": chunk_pb2.CHUNK_OP_TRIM,
    "CompareAndWriteChunk": chunk_pb2.CHUNK_OP_COMPARE_AND_WRITE,
    "DeleteChunk": chunk_pb2.CHUNK_OP_DELETE,
    "DeleteChunkSnapshotOrCorrectSn": chunk_pb2.CHUNK_OP_DELETE_SNAP,
    "CreateCloneChunk": chunk_pb2.CHUNK_OP_CREATE_CLONE,
    "RecoverChunk": chunk_pb2.CHUNK_OP_RECOVER,
}


@dataclass(frozen=True)
class Reply:
    error: int
    text: str
    message: bytes
    data: bytes

    @property
    def refused(self) -> bool:
        return self.error == EAUTH and not self.message and not self.data

    @property
    def status(self) -> int:
        assert self.error == 0, self.text
        return chunk_pb2.ChunkResponse.FromString(self.message).status


class Caller:
    """One connection. It is plain without `trust`, the file of the server's authority. A connection
    that fails or is closed raises OSError."""

    def __init__(self, address: str, trust: Path | None = None, pem: Path | None = None) -> None:
        endpoint = parse_endpoint(address)
        self._socket = socket.create_connection((endpoint.host, endpoint.port), LIMIT_S)
        if trust is not None:
            context = ssl.create_default_context(cafile=trust)
            if pem is not None:
                context.load_cert_chain(pem)
            name = "chunkserver.copygate.internal"
            self._socket = context.wrap_socket(self._socket, server_hostname=name)

    def __enter__(self) -> Caller:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def send(self, service: str, method: str, message: bytes, data: bytes = b"") -> None:
        self._socket.sendall(frame.encode(frame.Request(service, method, 1), message, data))

    def receive(self) -> Reply:
        header = frame.decode_header(self._read(frame.HEADER_SIZE))
        body = self._read(header.body_size)
        meta = frame.decode_meta(body[: header.meta_size], header)
        end = len(body) - meta.attachment_size
        return Reply(meta.error_code, meta.error_text, body[header.meta_size : end], body[end:])

    def call(self, service: str, method: str, message: bytes, data: bytes = b"") -> Reply:
        self.send(service, method, message, data)
        return self.receive()

    def present(self, ticket: bytes) -> str:
        """The name of the result."""
        request = ticket_pb2.PresentTicketRequest(ticket=ticket).SerializeToString()
        reply = self.call("copygate.TicketService", "Present", request)
        assert reply.error == 0, reply.text
        result = ticket_pb2.PresentTicketResponse.FromString(reply.message).result
        return ticket_pb2.PresentTicketResponse.Result.Name(result)

    def chunk(self, method: str, fill: bytes = b"x", **fields: int | None) -> Reply:
        """Calls a method that takes a ChunkRequest; see `chunk_request`."""
        if method == "ScanChunks":
            return self.scan((fields.pop("chunkId"), 0), **fields)
        return self.call(CHUNKS, method, *chunk_request(method, fill, **fields))

    def scan(self, *chunks: tuple[int, int], **fields: int | None) -> Reply:
        """Calls ScanChunks for pairs of a chunk's ID and its offset in the volume."""
        message, _ = chunk_request("ScanChunks", **({"chunkId": 0, "size": CHUNK} | fields))
        listed = b"".join(struct.pack("<QQ", *chunk) for chunk in chunks)
        return self.call(CHUNKS, "ScanChunks", message, listed)

    def _read(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            if not (more := self._socket.recv(count - len(data))):
                raise ConnectionResetError("the chunkserver closed the connection")
            data += more
        return data


def chunk_request(method: str, fill: bytes = b"x", **fields: int | None) -> tuple[bytes, bytes]:
    """The message and the attachment for one block. A field that is None is left out."""
    usual = {"logicPoolId": 1, "copysetId": 1, "size": BLOCK, "sn": 1}
    request = chunk_pb2.ChunkRequest(opType=OPERATIONS[method], **(usual | fields))
    blocks = {"WriteChunk": 1, "CompareAndWriteChunk": 2}.get(method, 0)
    return request.SerializeToString(), fill * BLOCK * blocks
