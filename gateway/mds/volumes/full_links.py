# SPDX-License-Identifier: BSD-3-Clause
"""The linked volumes whose gateways report a full Ceph pool.

Reports are kept in memory and expire, because only an open volume can report the end of a shortage.
"""

from collections.abc import Callable

from gateway.proto import nameserver2_pb2 as ns

REPORT_MS = 15_000
"""A gateway repeats its report every 3 s."""


class FullLinks:
    """`note` runs on the event loop, and `ids` on any thread."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._until_ms: dict[int, int] = {}

    def note(self, request: ns.UpdateLinkRequest) -> None:
        """Takes a request that was accepted."""
        if request.full:
            self._until_ms[request.fileId] = self._now_ms() + REPORT_MS
        elif request.HasField("full"):
            self._until_ms.pop(request.fileId, None)

    def ids(self) -> set[int]:
        """The volumes that are full now."""
        now_ms = self._now_ms()
        return {file_id for file_id, until in self._until_ms.copy().items() if until > now_ms}
