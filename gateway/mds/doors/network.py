# SPDX-License-Identifier: BSD-3-Clause
"""What the MDS knows of the second network: the servers' latest reports, in memory."""

from collections.abc import Callable, Iterator, Mapping
from itertools import combinations

from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto.network_pb2 import NetworkLinkStatus, NetworkReport

SILENCE_MS = 8000
UNUSED_MS = 10_000
"""A link may be unused for so long, or for twice as long if it is new to this server."""
REPORT_BYTES_MAX = 1024
REPORTS_MAX = 16


class NetworkReports:
    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._reports: dict[str, tuple[int, NetworkReport]] = {}
        self._used_ms: dict[tuple[str, str], int] = {}
        """For each direction of the links that were last described."""

    def note(self, report: NetworkReport) -> None:
        if report.ByteSize() > REPORT_BYTES_MAX:
            raise ClusterRefusalError("INVALID_ARGUMENT", "the report is too long")
        now_ms, own = self._now_ms(), report.second_address
        self._reports.pop(own, None)
        self._reports[own] = now_ms, report
        if len(self._reports) > REPORTS_MAX:
            del self._reports[next(iter(self._reports))]
        for peer, obstacle in report.obstacles.items():
            if not obstacle and (own, peer) in self._used_ms:
                self._used_ms[own, peer] = now_ms

    def describe(self, addresses: Mapping[str, str]) -> list[NetworkLinkStatus]:
        """`addresses` has the second address of each server with one, by its name."""
        now_ms, ends = self._now_ms(), addresses.values()
        self._used_ms = {
            (own, peer): self._used_ms.get((own, peer), now_ms + UNUSED_MS)
            for own in ends
            for peer in ends
        }
        return [
            NetworkLinkStatus(
                ends=self._ends({one: addresses[one] for one in pair}, now_ms),
                overdue=now_ms > UNUSED_MS + self._last_used_ms(*map(addresses.__getitem__, pair)),
            )
            for pair in combinations(sorted(addresses), 2)
        ]

    def _last_used_ms(self, one: str, other: str) -> int:
        return min(self._used_ms[one, other], self._used_ms[other, one])

    def _ends(self, pair: Mapping[str, str], now_ms: int) -> Iterator[NetworkLinkStatus.End]:
        for (name, own), peer in zip(pair.items(), reversed([*pair.values()]), strict=True):
            heard_ms, report = self._reports.get(own, (0, NetworkReport()))
            obstacle = report.obstacles.get(peer) if now_ms <= heard_ms + SILENCE_MS else None
            yield NetworkLinkStatus.End(machine=name, second_address=own, obstacle=obstacle)
