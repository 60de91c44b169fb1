# SPDX-License-Identifier: BSD-3-Clause
"""The sessions in a gateway's report."""

import asyncio

from gateway.proto.export_pb2 import GatewayReport

from gateway.iscsi import logins
from gateway.iscsi.presence import Presence
from gateway.iscsi.report import Connection
from gateway.mds.shared.exports import RECORD_MAX


class Target:
    def __init__(self, count, *, hangs=False):
        self.count, self.hangs, self.queries = count, hangs, 0
        self.hosts = Presence()
        self.refused = [dict.fromkeys(("time", "initiator", "address", "reason"), "x" * 99)] * 20

    async def sessions(self):
        self.queries += 1
        if self.hangs:
            await asyncio.Event().wait()
        self.hosts.observe({"i" * 200} if self.count else set())
        return [Connection(n, 0, "i" * 200, "::1") for n in range(self.count)]


async def report_of(targets):
    collector = logins.Logins(targets)
    for _ in range(3):
        await collector.refresh()
    report = GatewayReport(gateway="g", targets=[{"iqn": n, "serving": True} for n in targets])
    collector.add_to(report)
    await collector.stop()
    return report


def counts(report):
    return [len(t.logins.sessions) if t.HasField("logins") else None for t in report.targets]


async def test_hanging_target_is_unknown_and_queried_once():
    targets = {"a": Target(1, hangs=True), "b": Target(2), "c": Target(0)}
    assert counts(await report_of(targets)) == [None, 2, 0]
    assert targets["a"].queries == 1


async def test_host_is_reported_as_departed_after_a_short_session():
    target = Target(0)
    target.hosts.read("copygate: login of x at ::1")
    assert (await report_of({"a": target})).targets[0].logins.departed == ["x"]


async def test_old_answer_is_not_reported(monkeypatch):
    monkeypatch.setattr(logins, "VALID_S", -1)
    assert counts(await report_of({"a": Target(1)})) == [None]


async def test_report_stays_within_the_limit_of_the_mds():
    report = await report_of({f"t{n}": Target(3) for n in range(1024)})
    assert report.ByteSize() <= RECORD_MAX * 4
    assert set(counts(report)) == {3, None}
