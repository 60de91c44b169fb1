# SPDX-License-Identifier: BSD-3-Clause
"""Machines and the health of their disks, with real servers."""

import pytest
from gateway.proto.cluster_pb2 import ScheduleResponse
from support.browsing import follow, log_in, review
from support.secured import SecuredStack
from support.smart import FAILING, FAILING_SERIAL, report_disks
from support.waiting import wait_until

from gateway.api.copysets import Copysets
from gateway.base.session import Session
from gateway.errors import AccessError
from gateway.mds import metrics
from gateway.setup.restart import turn


def session(stack, name, *roles):
    grpc = f"127.0.0.1:{stack.grpc_port}"
    return Session(stack.mds_address, grpc, identity=str(stack.user(name, roles)))


def test_disk_keeps_its_name_and_warning_when_it_dies(secured, cluster, web, api, page):
    def device():
        return cluster.status().chunkservers[0].devices[0]

    def warnings():
        return [one for one in secured.copygate_json("status")["warnings"] if "the disk at" in one]

    assert "unknown" in secured.copygate("machine", "info", cluster.machines()[0].name).stdout
    report_disks(secured, "smart-raid")
    assert (device().health, warnings()) == ("unknown", [])
    report_disks(secured, "smart-nvme")
    assert (device().health, warnings()) == ("good", [])
    secured.chunkserver.kill()
    wait_until(lambda: device().health == "unknown", "the end of the good verdict")
    assert any("BTNH93710FS91P0B" in fault for fault in cluster.status().faults)
    secured.chunkserver.start()
    wait_until(lambda: cluster.status().healthy)

    report_disks(secured, FAILING)
    report_disks(secured, "smart-fail")  # it no longer answers
    [warning] = warnings()
    assert all(word in warning for word in ("/mnt/d1", FAILING_SERIAL, "failing"))
    secured.copygate("status", "--check")
    exported = metrics.describe(secured.session.status(), ScheduleResponse()).splitlines()
    assert any(FAILING_SERIAL in line and 'health="failing"' in line for line in exported)

    [machine] = api("GET /machines")["items"]
    assert (machine["state"], machine["can_switch_off"]) == ("degraded", False)
    assert "three replicas" in secured.copygate("machine", "list").stdout
    shown = secured.copygate("machine", "info", machine["name"], "--check", status=1).stdout
    assert FAILING_SERIAL in shown
    secured.copygate("machine", "info", "absent", status=3)
    client = web.api(secured.user("carol", read=["a"]))
    client("GET /machines", 403)
    assert FAILING_SERIAL not in str(client("GET /status"))

    log_in(page, web.link())
    follow(page, "Machines")
    assert FAILING_SERIAL in page.locator("main").inner_text()
    review(page, "machines")


def test_machine_may_retire_only_its_own_disks(tmp_path):
    with SecuredStack(tmp_path, chunkserver_options=("--server", "node1")) as stack:
        stack.add_chunkserver("--server", "node2")
        with session(stack, "node2", "chunkserver", "gateway") as node2:
            for refused in (
                lambda one: one.retire(1),
                lambda one: one.forget(1),
                lambda one: one.retire(99),
                lambda one: one.retire(2, target=1),
            ):
                with pytest.raises(AccessError):
                    refused(Copysets(node2))
            assert Copysets(node2).retire(2, wait=True).retiring


def test_one_machine_has_the_turn_until_it_releases_it_or_falls_silent(secured, monkeypatch):
    with session(secured, "node4", "chunkserver", "gateway") as mds:
        one, two = turn.Turn(mds, "node1"), turn.Turn(mds, "node2")
        assert [one.take(), two.take(), one.take()] == [True, False, True]
        two.release()
        assert (one.other_holder(), two.other_holder()) == (None, "node1")
        one.release()
        assert not secured.copygate_json("volume", "list")
        monkeypatch.setattr(turn, "LEASE_S", 1)
        assert two.take()
        wait_until(one.take, "the end of the lease")
        one.release()
