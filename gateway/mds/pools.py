# SPDX-License-Identifier: BSD-3-Clause
"""Reports pools and changes their number of replicas."""

from __future__ import annotations

from typing import Any

from gateway.mds.doors.context import Context
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.rpc.service import Handler, Peer, Reply


def handlers(context: Context) -> dict[str, Handler]:
    """The methods of ClusterService that change pools."""

    async def set_replicas(request: Any, _: bytes, peer: Peer) -> Reply:
        raise ClusterRefusalError("UNIMPLEMENTED", "the number of replicas cannot be changed")

    return {"SetPoolReplicas": set_replicas}
