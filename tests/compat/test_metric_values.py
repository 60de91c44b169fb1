# SPDX-License-Identifier: BSD-3-Clause
"""The chunkserver's metrics have their values and labels."""

import urllib.request
from collections.abc import Callable

from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample
from support.stack import Stack
from support.waiting import wait_until

from gateway.core import Client


def samples(stack: Stack, name: str) -> list[Sample]:
    """The samples of one metric, from all chunkservers."""
    found = []
    for port in stack.chunkserver_ports:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as page:
            for family in text_string_to_metric_families(page.read().decode()):
                found += [s for s in family.samples if s.name == f"copygate_chunkserver_{name}"]
    return found


def test_chunkserver_reports_its_requests_and_copysets(stack_factory: Callable[..., Stack]) -> None:
    stack = stack_factory(replicas=3, chunkserver_options=("--wal-size", "64M"))
    stack.create_volume("v", "8M")
    with Client(stack.mds_address) as client, client.open_volume("v") as volume:
        volume.pwrite(b"x" * 4096, 0)
    copysets = len(stack.copysets())

    def values(name: str) -> list[float]:
        return [sample.value for sample in samples(stack, name)]

    requests = samples(stack, "request_duration_seconds_count")
    assert sum(one.value for one in requests if one.labels["operation"] == "write") >= 1
    assert len(requests) == 3 * len(("read", "write", "other"))
    for name in ("snapshots_receiving", "snapshots_sending", "repaired_blocks_total"):
        assert values(name) == [0, 0, 0]
    wait_until(lambda: values("copyset_role").count(3) == copysets, "a leader for each copyset")
    wait_until(lambda: sum(values("copyset_serves")) == copysets, "the leaders to serve")
    for name in ("term", "last_index", "durable_index", "commit_index", "applied_index"):
        found = samples(stack, f"copyset_{name}")
        assert [set(sample.labels) for sample in found] == [{"pool", "copyset"}] * 3 * copysets
        assert any(sample.value > 0 for sample in found)
    wait_until(lambda: values("copyset_member_lag") == [0] * 2 * copysets, "followers to catch up")
    labels = {frozenset(sample.labels) for sample in samples(stack, "copyset_member_lag")}
    assert labels == {frozenset({"pool", "copyset", "member"})}
