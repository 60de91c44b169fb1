# SPDX-License-Identifier: BSD-3-Clause
"""How large volumes and folders are. Refused only by a store that is known to be old."""

from functools import partial
from typing import Any

from google.protobuf.message import Message

from gateway.mds.doors.answers import answer
from gateway.mds.doors.context import Context
from gateway.mds.volumes import files
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc.service import Handler, Peer, Reply


def handlers(context: Context) -> dict[str, Handler]:
    """Methods of CurveFSService, by name."""

    async def count(path: str) -> files.Sizes:
        if context.age.is_behind:
            context.age.check()
        found = await context.store.run(partial(files.sizes, path=path))
        while found.left:
            found = await context.store.run(partial(files.more_sizes, known=found))
        return found

    async def allocated_size(path: str) -> Message:
        sizes = (await count(path)).allocated
        return ns.GetAllocatedSizeResponse(
            statusCode=ns.kOK, allocatedSize=sum(sizes.values()), allocSizeMap=sizes
        )

    async def file_size(path: str) -> Message:
        return ns.GetFileSizeResponse(statusCode=ns.kOK, fileSize=(await count(path)).length)

    async def get_allocated_size(request: Any, _: bytes, peer: Peer) -> Reply:
        work = allocated_size(request.fileName)
        return await answer("GetAllocatedSize", work, ns.GetAllocatedSizeResponse, request, peer)

    async def get_file_size(request: Any, _: bytes, peer: Peer) -> Reply:
        work = file_size(request.fileName)
        return await answer("GetFileSize", work, ns.GetFileSizeResponse, request, peer)

    return {"GetAllocatedSize": get_allocated_size, "GetFileSize": get_file_size}
