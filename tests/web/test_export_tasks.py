# SPDX-License-Identifier: BSD-3-Clause
"""Chromium on a phone creates and changes exports, and libiscsi checks who gets in."""

import contextlib
import shlex

import pytest
from playwright.sync_api import expect
from support import isolation, scsi
from support.browsing import dialog, follow, log_in, review
from support.gateway_machine import GatewayMachine
from support.libiscsi import INITIATOR, IscsiError
from support.process import free_address
from support.up import Up
from support.waiting import LIMIT_S, wait_until

pytestmark = [
    pytest.mark.timeout(5 * LIMIT_S),
    pytest.mark.skipif(bool(isolation.missing()), reason=str(isolation.missing())),
]

OTHER = "iqn.1991-05.com.microsoft:other"


@pytest.fixture
def cluster(tmp_path, page):
    with Up(tmp_path, "--web", free_address(), volumes=()) as up:
        page.set_viewport_size({"width": 360, "height": 760})
        log_in(page, up.ready["web_login"])
        yield up
        assert up.daemon.stop() == 0
    assert "Traceback" not in up.answer.read_text()


@pytest.fixture
def start_gateway(cluster, page, tmp_path_factory):
    def start(number):
        machine = stack.enter_context(GatewayMachine(cluster, number, tmp_path_factory.mktemp("i")))
        portals = f"{cluster.ready['web']}/api/v1/gateway-portals"
        wait_until(lambda: machine.portal in page.request.get(portals).text())
        return machine

    with contextlib.ExitStack() as stack:
        yield start


def _export(page):
    follow(page, "Connect")
    page.locator("[name=name]").fill("sql")
    page.get_by_label("Size").fill("1,5 GB")
    review(page, "first-export")
    follow(page, "Create and connect", "button")
    expect(page.locator("#target")).to_contain_text("serving")
    return page.locator("#secret pre").inner_text()


def _size(session):
    return (int.from_bytes(session.good(scsi.read_capacity10(), in_length=8)[:4], "big") + 1) * 512


def test_first_export_for_windows_succeeds_with_the_proposed_values(page, cluster, start_gateway):
    gate = start_gateway(1)
    follow(page, "Connect")
    offered = page.locator("[name=gateway] option").all_inner_texts()
    assert offered[:2] == ["gate1: 10.213.72.1 (lan)", "gate1: 127.0.0.1 (that machine only)"]
    assert f"every machine that reaches {gate.portal}" in page.locator(".access").inner_text()
    secret = _export(page)
    script = cluster.copygate("iscsi", "connect-script", "sql", "--for", "windows").stdout
    assert page.locator("#script pre").text_content() == script
    with pytest.raises(IscsiError):
        gate.log_in("not-the-secret")
    with gate.log_in(secret) as session:
        assert _size(session) == 3 << 29
        follow(page, "Volumes")
        expect(page.locator("#list")).to_contain_text(INITIATOR.partition(":")[2])
        review(page, "volumes-in-use")
    gate.daemon.stop()
    page.get_by_label("Filter by condition").select_option("ok")
    expect(page.locator("#list")).to_contain_text("Nothing matches")
    page.get_by_label("Filter by condition").select_option("fault")
    expect(page.locator("#list")).to_contain_text("not served")


def test_second_host_is_shown_and_the_disk_can_be_shared(page, cluster, start_gateway):
    gate = start_gateway(1)
    secret = _export(page)
    with gate.log_in(secret) as first:
        assert _size(first)
        with gate.log_in(secret, initiator=OTHER) as second:
            assert second.execute(scsi.test_unit_ready()).status == scsi.RESERVATION_CONFLICT
        expect(page.locator("#sessions")).to_contain_text(OTHER)
        expect(page.locator("#sessions")).to_contain_text("“Change sharing” for /sql")
    for hosts in ("Several at once", "One at a time"):
        with dialog(page, "sharing"):
            pass
        expect(page.locator("#target")).to_contain_text(hosts)


def test_secret_is_replaced_while_a_host_is_connected(page, cluster, start_gateway):
    gate = start_gateway(1)
    old = _export(page)
    with dialog(page, "add-account") as box:
        box.get_by_label("CHAP user").fill("a&b")
        review(page, "dialog-add-account")
    new = page.locator("#secret pre").inner_text()
    expect(page.locator("#script pre")).to_contain_text("$chapUser = 'a&b'")
    follow(page, "initiator")
    expect(page.locator("#script pre")).to_contain_text("$chapUser = 'initiator'")
    with gate.log_in(old):
        expect(page.locator("#sessions")).to_contain_text("as initiator")
        page.locator("[data-open=remove-account]").click()
        box = page.get_by_role("dialog")
        box.get_by_role("button", name="Remove account").click()
        expect(box.get_by_role("alert")).to_contain_text(INITIATOR)
    page.reload()
    with dialog(page, "remove-account") as box:
        expect(box.locator(".command")).to_contain_text("--remove-chap initiator")
    with pytest.raises(IscsiError):
        gate.log_in(old)
    gate.log_in(new, "a&b").logout()


def test_form_exports_on_all_gateways_unless_one_is_chosen(page, cluster, start_gateway):
    gates = [start_gateway(number) for number in (1, 2, 3)]
    follow(page, "Connect")
    assert ", ".join(gate.portal for gate in gates) in page.locator(".access").inner_text()
    assert "--all-gateways --network 10.213.72.0/24 --acl" in page.locator(".command").inner_text()
    page.locator("[name=name]").fill("desktop")
    page.get_by_label("Size").fill("64M")
    page.locator("[name=gateway]").select_option(label="gate2: 10.213.72.2 (lan)")
    follow(page, "Create and connect", "button")
    assert "IsMultipathEnabled" not in page.locator("#script pre").text_content()
    follow(page, "Overview")
    expect(page.locator("#health")).to_contain_text("/desktop would stop with the machine host2")
    review(page, "single-path")

    secret = _export(page)
    assert "IsMultipathEnabled" in page.locator("#script pre").text_content()
    for gate in gates:
        gate.log_in(secret).logout()

    page.goto(f"{cluster.ready['web']}/connect/desktop")
    with dialog(page, "add-gateway"):
        review(page, "dialog-all-gateways")
    expect(page.locator("#target").get_by_text("serving")).to_have_count(3)


@pytest.mark.parametrize("way", ["form", "command"])
def test_access_luns_and_gateways_are_changed(page, cluster, start_gateway, way):
    @contextlib.contextmanager
    def change(name):
        if way == "form":
            with dialog(page, name) as box:
                yield box
                review(page, f"dialog-{name}")
            return
        page.locator(f"[data-open={name}]").click()
        yield (box := page.get_by_role("dialog"))
        secret = "".join(one.input_value() for one in box.locator("[name=chap_secret]").all())
        for line in box.locator(".command pre").inner_text().splitlines():
            cluster.copygate(*shlex.split(line)[1:], stdin=secret.encode())
        page.reload()

    first = start_gateway(1)
    old = _export(page)
    with change("chap") as box:
        new = box.get_by_label("CHAP secret").input_value()
    with pytest.raises(IscsiError):
        first.log_in(old)

    cluster.copygate("iscsi", "export", "sql", "--acl", f"{OTHER}3")
    expect(page.locator("#target")).to_contain_text(f"{OTHER}3")
    with change("acl") as box:
        expect(box.get_by_label("Allowed initiators")).to_have_value(f"{OTHER}3")
        box.get_by_label("Allowed initiators").fill(f"{OTHER.upper()}, {OTHER}2\n")
    first.log_in(new, initiator=OTHER).logout()
    with pytest.raises(IscsiError):
        first.log_in(new)
    with change("acl") as box:
        expect(box.get_by_label("Allowed initiators")).to_have_value(f"{OTHER}\n{OTHER}2")
        box.get_by_label("Allowed initiators").clear()
        expect(box.get_by_text("Every machine")).to_be_visible()

    with change("lun") as box:
        box.locator("[name=name]").fill("log")
        box.get_by_label("Size").fill("67108864")
    cluster.copygate("volume", "create", "temp", "32M")
    page.goto(f"{cluster.ready['web']}/connect/temp")
    expect(page.locator("[data-value=access]")).to_contain_text("knows the CHAP secret")
    review(page, "unexported")
    follow(page, "Add LUN", "button")
    for lun, size in ((2, 64 << 20), (3, 32 << 20)):
        with first.log_in(new, lun=lun) as session:
            assert _size(session) == size

    second = start_gateway(2)
    page.reload()
    with change("add-gateway"):
        pass
    with second.log_in(new) as session:
        assert _size(session) == 3 << 29
    review(page, "two-gateways")
    host = second.log_in(new)
    with change("remove-gateway") as box:
        box.locator("[data-confirm]").fill("gate2")
        box.locator("[type=submit]").click()
        expect(box.get_by_role("alert")).to_contain_text("only path")
        box.get_by_label("Force").check()
    host.drop()
    with pytest.raises(IscsiError):
        second.log_in(new)
    first.log_in(new).logout()
