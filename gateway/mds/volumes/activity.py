# SPDX-License-Identifier: BSD-3-Clause
"""The recent IO of the cluster and its volumes, from clients' counters. In memory only."""

from collections import OrderedDict
from dataclasses import dataclass

from gateway.proto import nameserver2_pb2 as ns
from gateway.proto.cluster_pb2 import ActivityReport, HeartbeatRequest, LoadReport

STEP_S = 5
STEP_US = STEP_S * 1_000_000
STEPS = 120
COMPLETE_AFTER_US = 5_500_000
"""With the default lease, clients report every 5 s."""
FORGET_AFTER_US = 1200 * 1_000_000
"""More than a quarter of the longest lease."""
OPENINGS_MAX = 1 << 16
ESTIMATES_KEPT = 6
TEXT_MAX = 127
PATH_MAX = 1024

_FIELDS = ("reads", "writes", "read_bytes", "write_bytes", "read_ns", "write_ns")
_ZEROS = (0,) * len(_FIELDS)

Reporting = ns.ReFreshSessionRequest | ns.WatchFileRequest | ns.CloseFileRequest


@dataclass(frozen=True, slots=True)
class _Opening:
    heard_us: int = 0
    age_us: int = 0
    totals: tuple[int, ...] = _ZEROS
    opened_us: tuple[int, ...] = ()
    """Estimates by this server's clock. The lowest is from the request with the least delay, and
    only recent ones count because clocks drift."""
    session_id: str = ""
    transport: ns.Transport | None = None
    volume: str = ""
    rates: tuple[float, ...] = _ZEROS
    """Per second, between the last two reports."""
    current_until_us: int = 0


def transport_of(report: ns.IoCounters | HeartbeatRequest) -> ns.Transport | None:
    """A bounded, printable copy of what a process says of its connections. None if RDMA is off."""
    if not report.HasField("transport"):
        return None
    told = report.transport
    reason, detail = (
        "".join(filter(str.isprintable, text[:TEXT_MAX])) for text in (told.reason, told.detail)
    )
    return ns.Transport(rdma=told.rdma, tcp=told.tcp, reason=reason, detail=detail)


class ActivityLog:
    """`now_us` is monotonic, and `date_us` is the time since 1970."""

    def __init__(self, now_us: int, date_us: int) -> None:
        self._zero_us = now_us - date_us % STEP_US
        self._knows_since_us = now_us
        self._openings: OrderedDict[int, _Opening] = OrderedDict()
        self._steps: dict[int, list[float]] = {}

    def note(self, request: Reporting, now_us: int) -> None:
        """Spreads the IO since the client's previous report evenly over the time between them."""
        if not request.HasField("counters"):
            return
        io = request.counters
        key = hash((request.fileName, io.opening))
        last = self._openings.get(key, _Opening())
        if io.ageUs <= last.age_us:
            return  # repeated, or overtaken by a later report
        totals = (io.reads, io.writes, io.readBytes, io.writeBytes, io.readNs, io.writeNs)
        estimates = (*last.opened_us, now_us - io.ageUs)[-ESTIMATES_KEPT:]
        opened_us = min(estimates)
        # The first totals of an older opening cover an unknown past, and are only a baseline.
        added = list(_ZEROS)
        if totals != last.totals and (last.age_us or opened_us >= self._knows_since_us):
            added = [max(0, new - old) for new, old in zip(totals, last.totals, strict=True)]
            self._spread(added, opened_us + last.age_us, opened_us + io.ageUs, now_us)
        period_us = io.ageUs - last.age_us
        # The next report is due after about one period. A client that has died sends none.
        current_us = STEP_US + 2 * (max(period_us, STEP_US) if last.age_us else STEP_US)
        if isinstance(request, ns.CloseFileRequest):  # so that brief openings add up correctly
            period_us, current_us = max(period_us, STEP_US), STEP_US
        self._openings[key] = _Opening(
            now_us,
            io.ageUs,
            totals,
            estimates,
            request.sessionID[:TEXT_MAX],
            transport_of(io),
            last.volume or "".join(filter(str.isprintable, request.fileName[:PATH_MAX])),
            tuple(amount * 1e6 / period_us for amount in added),
            now_us + current_us,
        )
        self._openings.move_to_end(key)
        self._forget(now_us)

    def report(self, now_us: int, date_us: int) -> ActivityReport:
        """The complete steps since this server began to lead, at most STEPS."""
        shown = self._shown(now_us)
        end_us = self._zero_us + shown.stop * STEP_US
        report = ActivityReport(step_s=STEP_S, end_s=round((date_us - now_us + end_us) / 1e6))
        for step in shown:
            report.steps.add(**dict(zip(_FIELDS, self._steps.get(step, _ZEROS), strict=True)))
        return report

    def load(self, now_us: int) -> LoadReport:
        """The present rates of each volume that is open or has just been closed."""
        rates: dict[str, list[tuple[float, ...]]] = {}
        for opening in self._openings.values():
            if now_us < opening.current_until_us:
                rates.setdefault(opening.volume, []).append(opening.rates)
        report = LoadReport()
        for volume, some in rates.items():
            sums = dict(zip(_FIELDS, map(sum, zip(*some, strict=True)), strict=True))
            report.volumes.add(volume=volume, per_second=ActivityReport.Step(**sums))
        return report

    def transports(self) -> dict[str, ns.Transport | None]:
        """The last report of each session, by its ID."""
        return {opening.session_id: opening.transport for opening in self._openings.values()}

    def _shown(self, now_us: int) -> range:
        stop = (now_us - COMPLETE_AFTER_US - self._zero_us) // STEP_US
        return range(max(0, stop - STEPS), stop)

    def _spread(self, added: list[int], begin_us: int, end_us: int, now_us: int) -> None:
        begin_us, end_us = begin_us - self._zero_us, end_us - self._zero_us
        oldest = self._shown(now_us).start
        for step in range(max(oldest, begin_us // STEP_US), end_us // STEP_US + 1):
            if step not in self._steps:
                self._steps = {n: sums for n, sums in self._steps.items() if n >= oldest}
                self._steps[step] = list(_ZEROS)
            overlap_us = min(end_us, (step + 1) * STEP_US) - max(begin_us, step * STEP_US)
            for index, amount in enumerate(added):
                self._steps[step][index] += amount * overlap_us / (end_us - begin_us)

    def _forget(self, now_us: int) -> None:
        """A closed volume is remembered too, because its last request may be repeated."""
        while True:
            oldest = next(iter(self._openings.values()))
            if len(self._openings) <= OPENINGS_MAX and now_us - oldest.heard_us < FORGET_AFTER_US:
                return
            self._openings.popitem(last=False)
            self._knows_since_us = oldest.heard_us
