# SPDX-License-Identifier: BSD-3-Clause
"""A stand-in for a CurveBS 2.x cluster, with the rules of src/mds/nameserver2 at 46d4b59b.

One port serves gRPC and baidu_std, and the dummy server is one port above. Data is in memory.
"""

import asyncio
import contextlib
import itertools
import time
from collections import defaultdict
from dataclasses import replace
from functools import partial

from gateway.errors import BusyError, ProtocolError
from gateway.mds.doors.grpc_server import GrpcServer
from gateway.proto import chunk_pb2, cli2_pb2, topology_pb2
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc.curvebs import sign
from gateway.rpc.endpoint import Endpoint
from gateway.rpc.server import BaiduServer
from gateway.rpc.service import Reply, methods_of

GIB, CHUNK = 1 << 30, 16 << 20
HOST, PASSWORD = "127.0.0.1", "root_password"


class StatusError(Exception):
    pass


def need(condition, status):
    if not condition:
        raise StatusError(status)


def parent(path):
    return path.rpartition("/")[0] or "/"


class CurveBS:
    """Each method in CamelCase answers the RPC of that name."""

    # ruff: noqa: N802

    def __init__(self):
        self.files = {
            path: ns.FileInfo(id=i, fileName=path[1:], owner="root", fileType=ns.INODE_DIRECTORY)
            for i, path in enumerate(("/", "/RecycleBin"))
        }
        self.snapshots, self.calls, self.opened = {}, [], set()
        self.segments, self.chunks = defaultdict(set), {}
        self._ids = itertools.count(2)

    @contextlib.asynccontextmanager
    async def serving(self):
        methods = [
            replace(method, handler=partial(self._handle, method))
            for module in (ns, topology_pb2, chunk_pb2, cli2_pb2)
            for service in module.DESCRIPTOR.services_by_name.values()
            for method in methods_of(service, lambda _: None)
            if hasattr(self, method.name)
        ]
        grpc, baidu, self.dummy = GrpcServer(methods), BaiduServer(methods), GrpcServer([])
        self._grpc_port = (await grpc.listen(Endpoint(host=HOST, port=0))).port
        self._baidu_port = (await baidu.listen(Endpoint(host=HOST, port=0))).port
        while True:
            self.front = await asyncio.start_server(self._relay, HOST, 0)
            port = self.front.sockets[0].getsockname()[1]
            with contextlib.suppress(BusyError):
                await self.dummy.listen(Endpoint(host=HOST, port=port + 1))
                break
            self.front.close()
        self.address = f"{HOST}:{port}"
        await grpc.start()
        await self.dummy.start()
        try:
            yield self
        finally:
            self.front.close()
            await asyncio.gather(grpc.close(0), self.dummy.close(0), baidu.close())

    async def _relay(self, reader, writer):
        async def copy(source, target):
            with contextlib.closing(target), contextlib.suppress(OSError):
                while data := await source.read(1 << 20):
                    target.write(data)
                    await target.drain()

        with contextlib.closing(writer), contextlib.suppress(EOFError, OSError):
            magic = await reader.readexactly(4)
            port = self._baidu_port if magic == b"PRPC" else self._grpc_port
            replies, inner = await asyncio.open_connection(HOST, port)
            inner.write(magic)
            await asyncio.gather(copy(reader, inner), copy(replies, writer))

    async def _handle(self, method, request, attachment, peer):
        self.calls.append(method.name)
        reply, status, data = method.response(), 0, None
        if method.name == "DeleteSnapShot" and not request.HasField("seq"):
            raise ProtocolError("Missing required fields in request: seq")
        try:
            if hasattr(request, "owner"):
                self._check_owner(request, creates=method.name == "CreateFile")
            data = getattr(self, method.name)(request, attachment or reply)
        except StatusError as error:
            (status,) = error.args
        for name in {"status", "statusCode"}.intersection(reply.DESCRIPTOR.fields_by_name):
            setattr(reply, name, status)
        return Reply(reply, data or b"")

    def _check_owner(self, request, *, creates):
        need(abs(request.date / 1e6 - time.time()) < 15, ns.kOwnerAuthFail)
        if request.owner == "root":
            need(request.signature == sign(PASSWORD, "root", request.date), ns.kOwnerAuthFail)
            return
        for field in ("fileName", "oldFileName", "newFileName"):
            path = getattr(request, field, "")
            need(path != "/", ns.kOwnerAuthFail)
            if path in self.files and not creates:
                need(self.files[path].owner == request.owner, ns.kOwnerAuthFail)
            while (path := parent(path)) != "/":
                need(self._file(path).owner == request.owner, ns.kOwnerAuthFail)

    def _file(self, path):
        need(path in self.files, ns.kFileNotExists)
        return self.files[path]

    def _check_idle(self, path):
        self._file(path)
        need(path not in self.snapshots, ns.kFileUnderSnapShot)
        need(path not in self.opened, ns.kFileOccupied)

    def _move(self, old, new):
        self.files[new] = self.files.pop(old)
        self.files[new].fileName = new.rpartition("/")[2]

    def _recycle(self, path, suffix=""):
        self._check_idle(path)
        info = self.files[path]
        info.originalFullPathName = path
        self._move(path, f"/RecycleBin/{info.fileName}-{info.id}{suffix}")

    def CreateFile(self, request, reply):
        path, size = request.fileName, request.fileLength
        if request.fileType == ns.INODE_PAGEFILE:
            need(10 * GIB <= size <= 20 << 40 and size % GIB == 0, ns.kFileLengthNotSupported)
        need(request.stripeCount <= GIB // CHUNK, ns.kParaError)
        need(path not in self.files, ns.kFileExists)
        self.files[path] = ns.FileInfo(
            id=next(self._ids), fileName=path.rpartition("/")[2], fileType=request.fileType,
            parentId=self._file(parent(path)).id, owner=request.owner, length=size, seqNum=1,
            chunkSize=CHUNK, segmentSize=GIB, ctime=time.time_ns() // 1000, poolset="default",
            stripeUnit=request.stripeUnit, stripeCount=request.stripeCount, blocksize=4096,
        )  # fmt: skip

    def GetFileInfo(self, request, reply):
        reply.fileInfo.CopyFrom(self._file(request.fileName))

    def GetAllocatedSize(self, request, reply):
        reply.allocatedSize = GIB * len(self.segments[self._file(request.fileName).id])

    def ListDir(self, request, reply):
        need(request.fileName in self.files, ns.kDirNotExist)
        paths = sorted(self.files.keys() - {"/"})
        reply.fileInfo.extend(self.files[p] for p in paths if parent(p) == request.fileName)

    def ExtendFile(self, request, reply):
        info = self._file(request.fileName)
        need(request.newSize >= info.length, ns.kShrinkBiggerFile)
        need(request.newSize % GIB == 0, ns.kExtentUnitError)
        info.length = request.newSize

    def RenameFile(self, request, reply):
        old, new = request.oldFileName, request.newFileName
        need(old != new, ns.kFileExists)
        need(request.oldFileID in (0, self._file(old).id), ns.kFileIdNotMatch)
        need(self.files[old].fileType == ns.INODE_PAGEFILE, ns.kNotSupported)
        self._check_idle(old)
        if new in self.files:
            need(request.newFileID in (0, self.files[new].id), ns.kFileIdNotMatch)
            need(self.files[new].fileType == ns.INODE_PAGEFILE, ns.kFileExists)
            self._recycle(new)
        self._move(old, new)

    def DeleteFile(self, request, reply):
        path = request.fileName
        if self._file(path).fileType == ns.INODE_DIRECTORY:
            need(path not in map(parent, self.files), ns.kDirNotEmpty)
            del self.files[path]
        elif request.forceDelete:
            need(parent(path) == "/RecycleBin", ns.kNotSupported)
            del self.files[path]
        else:
            self._recycle(path, f"-{int(time.time())}")

    def RecoverFile(self, request, reply):
        path = request.fileName
        found = [(i.ctime, p) for p, i in self.files.items() if i.originalFullPathName == path]
        by_id = [
            p for p, i in self.files.items() if i.id == request.fileId and i.originalFullPathName
        ]
        need(by_id or found, ns.kFileNotExists)
        chosen = by_id[0] if by_id else max(found)[1]  # an ID counts whatever its former path
        need(request.owner in ("root", self.files[chosen].owner), ns.kOwnerAuthFail)
        self._file(parent(path))
        need(path not in self.files, ns.kFileExists)
        need(request.fileId in (0, self.files[chosen].id), ns.kFileIdNotMatch)
        self._move(chosen, path)
        self.files[path].ClearField("originalFullPathName")

    def FindFileMountPoint(self, request, reply):
        need(request.fileName in self.opened, ns.kFileNotExists)
        reply.clientInfo.add(ip=HOST, port=9000)

    def CreateSnapShot(self, request, reply):
        info, snapshot = self._file(request.fileName), reply.snapShotFileInfo
        need(request.fileName not in self.snapshots, ns.kFileUnderSnapShot)
        snapshot.CopyFrom(info)
        snapshot.fileType = ns.INODE_SNAPSHOT_PAGEFILE
        snapshot.fileName += f"-{info.seqNum}"
        self.snapshots[request.fileName] = snapshot
        info.seqNum += 1

    def ListSnapShot(self, request, reply):
        self._file(request.fileName)
        if (found := self.snapshots.get(request.fileName)) and found.seqNum in request.seq:
            reply.fileInfo.append(found)

    def DeleteSnapShot(self, request, reply):
        found = self.snapshots.get(request.fileName)
        need(found and found.seqNum == request.seq, ns.kSnapshotFileNotExists)
        del self.snapshots[request.fileName]

    def OpenFile(self, request, reply):
        self.GetFileInfo(request, reply)
        session = ns.ProtoSession(sessionID="", leaseTime=5_000_000, createTime=1, sessionStatus=0)
        reply.protoSession.CopyFrom(session)

    def RefreshSession(self, request, reply):
        reply.sessionID = ""
        self.GetFileInfo(request, reply)
        self.opened.add(request.fileName)

    def CloseFile(self, request, reply):
        self.opened.discard(request.fileName)

    def IncreaseFileEpoch(self, request, reply):
        self._file(request.fileName).epoch += 1
        self.GetFileInfo(request, reply)

    def _chunk_ids(self, request):
        first = (self._file(request.fileName).id << 32) + request.offset // CHUNK
        return range(first, first + GIB // CHUNK)

    def GetOrAllocateSegment(self, request, reply):
        segments, segment = self.segments[self._file(request.fileName).id], reply.pageFileSegment
        need(request.allocateIfNotExist or request.offset in segments, ns.kSegmentNotAllocated)
        segments.add(request.offset)
        segment.logicalPoolID, segment.startOffset = 1, request.offset
        segment.segmentSize, segment.chunkSize = GIB, CHUNK
        for chunk in self._chunk_ids(request):
            segment.chunks.add(chunkID=chunk, copysetID=1)

    def DeAllocateSegment(self, request, reply):
        self.segments[self._file(request.fileName).id].discard(request.offset)
        for chunk in self._chunk_ids(request):
            self.chunks.pop(chunk, None)

    def GetChunkServerListInCopySets(self, request, reply):
        servers = reply.csInfo.add(copysetId=1).csLocs
        servers.add(chunkServerID=1, hostIp=HOST, port=self._baidu_port)

    def GetLeader(self, request, reply):
        reply.leader.address = f"{HOST}:{self._baidu_port}:0"

    def GetChunkInfo(self, request, reply):
        reply.chunkSn.extend([1] if request.chunkId in self.chunks else [])

    def WriteChunk(self, request, data):
        if request.chunkId not in self.chunks:
            self.chunks[request.chunkId] = bytearray(CHUNK)
        self.chunks[request.chunkId][request.offset : request.offset + request.size] = data

    def ReadChunk(self, request, reply):
        need(request.chunkId in self.chunks, chunk_pb2.CHUNK_OP_STATUS_CHUNK_NOTEXIST)
        return bytes(self.chunks[request.chunkId][request.offset : request.offset + request.size])
