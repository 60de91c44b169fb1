# SPDX-License-Identifier: BSD-3-Clause
"""Collects the sessions and refused logins of a gateway's targets for its report to the MDS."""

import asyncio
import time
from collections.abc import Mapping

from gateway.daemon import background
from gateway.errors import CopygateError
from gateway.iscsi.target import Target
from gateway.proto.export_pb2 import GatewayReport, TargetLogins

REPORT_MAX = 128 << 10
"""The MDS refuses a longer report."""
FRAMING_BYTES = 8
REFUSED_REPORTED = 5
QUERIES_MAX = 32
WAIT_S = 0.05
VALID_S = 12.0


class Logins:
    """The last answer of each tgtd. A tgtd has at most one query pending."""

    def __init__(self, targets: Mapping[str, Target]) -> None:
        self._targets = targets
        self._queries: dict[Target, asyncio.Task[None]] = {}
        self._answers: dict[Target, tuple[float, TargetLogins]] = {}
        self._slots = asyncio.Semaphore(QUERIES_MAX)

    async def refresh(self) -> None:
        """Queries the targets. An answer that takes longer than WAIT_S is for the next report."""
        targets = self._targets.values()
        self._answers = {t: self._answers[t] for t in targets if t in self._answers}
        started = {
            target: background.start(self._query(target), "a query for sessions")
            for target in targets
            if target not in self._queries
        }
        self._queries |= started
        if started:
            await asyncio.wait(started.values(), timeout=WAIT_S)

    async def stop(self) -> None:
        await asyncio.gather(*map(background.stop, self._queries.values()))

    async def _query(self, target: Target) -> None:
        try:
            async with self._slots:
                connections = await target.sessions()
        except CopygateError:
            self._answers.pop(target, None)
        else:
            now_s, connected = time.monotonic(), target.hosts.connected
            logins = TargetLogins(departed=sorted(target.hosts.recent() - connected.keys()))
            for found in {c.session: c for c in connections}.values():
                age_s = int(now_s - connected[found.initiator])
                logins.sessions.add(
                    initiator=found.initiator,
                    address=found.address,
                    age_s=age_s,
                    chap_user=found.chap_user,
                    mutual=found.mutual or None,
                    chap_outdated=found.chap_outdated or None,
                )
            self._answers[target] = (now_s, logins)
        finally:
            del self._queries[target]

    def add_to(self, report: GatewayReport) -> None:
        """Adds what fits: first the sessions, all or none of a target, then the refused logins."""
        room = REPORT_MAX - report.ByteSize()
        for entry in report.targets:
            logins = self._sessions(entry.iqn)
            if logins is not None and (size := logins.ByteSize() + FRAMING_BYTES) <= room:
                entry.logins.CopyFrom(logins)
                room -= size
        for entry in report.targets:
            if entry.HasField("logins") and (target := self._targets.get(entry.iqn)):
                for fields in list(target.refused)[-REFUSED_REPORTED:]:
                    refused = TargetLogins.Refused(**fields)
                    if (size := refused.ByteSize() + FRAMING_BYTES) <= room:
                        entry.logins.refused.append(refused)
                        room -= size

    def _sessions(self, iqn: str) -> TargetLogins | None:
        if (target := self._targets.get(iqn)) is None:
            return TargetLogins()  # no tgtd runs
        answered_s, logins = self._answers.get(target, (0.0, None))
        return logins if time.monotonic() - answered_s <= VALID_S else None
