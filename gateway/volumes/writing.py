# SPDX-License-Identifier: BSD-3-Clause
"""Becoming the writer of a volume."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gateway.api.cluster import IN_USE_HINT
from gateway.base.timeouts import STORE_TIMEOUT
from gateway.errors import BusyError

if TYPE_CHECKING:
    from gateway.api.cluster import Cluster
    from gateway.core import Client, Volume


def open_for_writing(
    cluster: Cluster,
    client: Client,
    path: str,
    *,
    take_over: bool,
    io_timeout: float | None = float(STORE_TIMEOUT),
    inflight_max: int = 0,
) -> Volume:
    """Raises BusyError if another client has the volume open for writing, unless `take_over`."""
    # CurveBS and earlier releases do not refuse the opening.
    cluster.refuse_in_use(path, take_over=take_over)
    try:
        return client.open_volume(
            path, take_over=take_over, io_timeout=io_timeout, inflight_max=inflight_max
        )
    except BusyError as error:
        if not take_over:
            cluster.refuse_in_use(path, take_over=False)  # names the client
            error.hint = IN_USE_HINT
        raise
