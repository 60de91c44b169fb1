# SPDX-License-Identifier: BSD-3-Clause
"""Finds the volume that a client has open by its ID, if its path now leads elsewhere.

That happens when the volume was renamed while the client had no lease, and when a recovery could
not restore its name.
"""

import contextlib
from collections.abc import Callable
from functools import partial
from typing import Any

from gateway.mds.doors.context import Context
from gateway.mds.store import Space, Transaction, u64
from gateway.mds.store.refusal import RefusalError
from gateway.mds.store.seal import DamagedRecordError
from gateway.mds.volumes import rules, tree
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc.curvebs import ROOT_OWNER

_COMPARED_BY_CLIENT = (ns.OpenFileRequest, ns.ReFreshSessionRequest, ns.WatchFileRequest)
"""Their replies have the ID of the volume at the path."""


async def follow(context: Context, request: Any, is_visible: Callable[[str], bool]) -> None:
    """Gives the request the present path of the volume with its `openedId`.

    Refuses (kFileNotExists) a request that would act on another volume. Raises NotFitError.
    """
    is_link = isinstance(request, ns.UpdateLinkRequest)
    file_id = getattr(request, "fileId" if is_link else "openedId", 0)
    if isinstance(request, ns.ReFreshSessionRequest) and not context.age.fit:
        context.recovery.note_in_use(request.fileName, request.sessionID, file_id)
    if not file_id:
        return
    await context.fit()
    with contextlib.suppress(DamagedRecordError):  # the request itself reports it
        find = partial(_path_of, request=request, file_id=file_id, is_visible=is_visible)
        request.fileName = await context.store.read(find)


def _path_of(
    txn: Transaction, request: Any, file_id: int, is_visible: Callable[[str], bool]
) -> str:
    path: str = request.fileName
    there = None
    with contextlib.suppress(RefusalError):
        there = tree.find(txn, path, None).info.id
    if there == file_id:
        return path
    # Without a place, by_id would read every record. A volume gets one when it is renamed.
    if txn.get(Space.PLACES, u64(file_id)) is not None:
        for moved, info in tree.by_id(txn, [file_id]).values():
            _, mark, snapshot = path.rpartition("/")[2].rpartition(rules.SNAPSHOT_MARK)
            found = moved + mark + snapshot if mark else moved
            is_own = request.owner in (info.owner, ROOT_OWNER)
            if is_own and info.parentId != tree.RECYCLE_BIN_ID and is_visible(found):
                return found
    if there is None or isinstance(request, _COMPARED_BY_CLIENT) or not is_visible(path):
        return path
    raise RefusalError(ns.kFileNotExists, f"{path} is no longer the volume that was opened")
