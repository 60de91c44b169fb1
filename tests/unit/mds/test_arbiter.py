# SPDX-License-Identifier: BSD-3-Clause
"""Which side of a cut link gets the grants."""

from collections import Counter
from types import SimpleNamespace

from gateway.mds.copysets.arbiter import Arbiter
from gateway.mds.copysets.liveness import Liveness, Presence
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

NOW_MS = 100_000


def test_zone_with_grants_counts_as_running_only_if_it_was_heard_since_the_request():
    """Chunkservers 1 and 2 are in zone a, which holds grants. 3 asks to continue without 1."""
    servers = {i: st.ChunkserverRecord(id=i, zone=zone) for i, zone in enumerate("aab", 1)}
    grants = SimpleNamespace(held=Counter({(1, 2): 5}))
    table = SimpleNamespace(servers=servers, grants=grants, pools={1: st.PoolRecord(replicas=2)})
    liveness = Liveness(30_000, 1_800_000, 3000, started_ms=0)
    arbiter = Arbiter(table, liveness)
    arbiter.leads_until_ms = 0

    def ask(sibling_ms_ago):
        for i, ago_ms in ((1, 3100), (2, sibling_ms_ago), (3, 0)):
            liveness.heard(i, Presence(NOW_MS - ago_ms))
        report = cl.CopysetReport(member_id=3, asking_ms=1300)
        return arbiter.allows(report, 1, NOW_MS), arbiter.is_misplaced

    assert ask(500) == (True, False)
    assert ask(2900) == (False, False)
    assert ask(3100) == (False, True)
