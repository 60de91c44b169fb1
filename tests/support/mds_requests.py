# SPDX-License-Identifier: BSD-3-Clause
"""Requests to the MDS for which its Python client has no method."""

from gateway.client._requests import purge_request
from gateway.client.mds import MdsClient
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc.curvebs import RECYCLE_BIN


async def purge(client: MdsClient, recycled_name: str) -> None:
    """Destroys a deleted volume; `recycled_name` is its name in list_deleted."""
    name = recycled_name.removeprefix(f"/{RECYCLE_BIN}/")
    await client.call(purge_request(f"/{RECYCLE_BIN}/{name}"))


async def change_owner(client: MdsClient, path: str, new_owner: str) -> None:
    request = ns.ChangeOwnerRequest(fileName=path, newOwner=new_owner, rootOwner=client.owner)
    await client.call(request)


async def raise_epoch(client: MdsClient, path: str) -> int:
    """Fences whoever has the volume open for writing. Returns the epoch."""
    return (await client.call(ns.IncreaseFileEpochRequest(fileName=path))).fileInfo.epoch
