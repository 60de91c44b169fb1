# SPDX-License-Identifier: BSD-3-Clause
"""Chromium creates and changes an export with a floating address, and libiscsi logs in there."""

import json
import shlex

import pytest
from chaos.floating import site as sites
from chaos.floating.site import CHEAP, CLIENTS, FLOATING, GATEWAYS, STORE
from playwright.sync_api import expect
from support.browsing import chromium, dialog, follow, log_in, review
from support.iscsi_service import PREFIX
from support.libiscsi import INITIATOR, IscsiError, Session
from support.tools import COPYGATE

pytestmark = [
    pytest.mark.timeout(400),
    pytest.mark.skipif(bool(sites.missing()), reason=str(sites.missing())),
]

ADDRESS = sites.with_prefix(FLOATING)
WEB = "http://127.0.0.1:6780"


@pytest.fixture
def site(tmp_path):
    with sites.running(tmp_path, CHEAP) as running, running.network.entered(CLIENTS):
        argv = [COPYGATE, "--mds", f"{running.network.address(STORE)}:6700", "web"]
        web = running.add(CLIENTS, "web", argv, "serving the")
        web.wait_ready()
        yield running
        assert "Traceback" not in web.log.read_text()


@pytest.fixture
def browser(site):
    with chromium() as launched:
        yield launched


def _log_in(secret, **options):
    Session(sites.portal(), f"{PREFIX}:sql", chap=("initiator", secret), **options).logout()


def _create(page, name, address):
    follow(page, "Connect")
    page.locator("[name=name]").fill(name)
    page.get_by_label("Size").fill("64M")
    page.locator("[name=floating]").fill(address)


def _exports(site):
    return json.loads(site.copygate("iscsi", "list", "--json").stdout)["exports"]


def test_export_is_created_changed_and_restored_at_its_address(site, page):
    log_in(page, site.copygate("web", "login", "--url", WEB).stdout.split()[0])
    _create(page, "sql", sites.with_prefix(site.network.address("gw1")))
    page.get_by_role("button", name="Create and connect").click()
    expect(page.get_by_role("alert")).to_contain_text("address of the gateway gw1")
    page.locator("[name=floating]").fill(ADDRESS)
    expect(page.locator("[name=gateway]")).to_be_hidden()
    assert FLOATING in page.locator(".access").inner_text()
    command = shlex.split(page.locator(".command pre").inner_text().splitlines()[-1])
    review(page, "floating-form")
    follow(page, "Create and connect", "button")
    target, secret = page.locator("#target"), page.locator("#secret pre").inner_text()
    expect(target).to_contain_text(f"held by {site.holder()}")
    assert target.inner_text().count(FLOATING) == 1
    assert "MaxRequestHoldTime" in page.locator("#script pre").text_content()
    _log_in(secret)
    review(page, "floating-export")
    (site.folder / "secret").write_text(secret)
    (site.folder / "secret").chmod(0o600)
    words = [site.folder / "secret" if word == "-" else word for word in command[1:]]
    assert not json.loads(site.copygate(*words, "--json").stdout)["changed"]

    with dialog(page, "chap") as box:
        secret = box.get_by_label("CHAP secret").input_value()
    with dialog(page, "acl") as box:
        box.get_by_label("Allowed initiators").fill(INITIATOR)
    with dialog(page, "lun") as box:
        box.locator("[name=name]").fill("log")
        box.get_by_label("Size").fill("64M")
    _log_in(secret, lun=2)
    with pytest.raises(IscsiError):
        _log_in(secret, initiator=f"{INITIATOR}2")

    first = site.holder()
    with dialog(page, "remove-gateway") as box:
        box.locator("[name=gateway]").select_option(first)
        box.locator("[data-confirm]").fill(first)
    expect(target).to_contain_text(f"held by {site.holder(other_than=first)}")
    with dialog(page, "add-gateway"):
        pass
    expect(target.get_by_text("serving")).to_have_count(3)

    site.copygate("iscsi", "unexport", "sql")
    with dialog(page, "unexport") as box:
        box.locator("[data-confirm]").fill("log")
    page.goto(f"{WEB}/connect/sql")
    follow(page, "Export again", "button")
    expect(target).to_contain_text("held by")
    _log_in(secret)

    follow(page, "Connect")
    for machine in GATEWAYS:
        site.network.isolate(machine)
        site.network.mend(machine, STORE)
    site.network.rejoin(STORE)
    expect(page.locator("#list .bad", has_text="conflict")).to_be_visible()
    for machine in GATEWAYS:
        site.daemons[machine]["portal"].stop()
    expect(page.locator("#list .bad", has_text="no holder")).to_be_visible()
    review(page, "floating-fault")


def test_export_as_before_keeps_the_gateways_that_the_address_has_gained(site):
    site.export("old")
    site.copygate("iscsi", "unexport", "old", "--gateway", "gw3")
    site.copygate("iscsi", "unexport", "old")
    site.export("new")
    site.copygate("iscsi", "export", "old", "--as-before")
    assert [(one["floating"], len(one["gateways"])) for one in _exports(site)] == [(ADDRESS, 3)] * 2
