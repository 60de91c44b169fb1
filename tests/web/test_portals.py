# SPDX-License-Identifier: BSD-3-Clause
"""Portals that cannot be served, on the page and at the start of `copygate up`."""

import json
import socket
from urllib.parse import urlsplit

from playwright.sync_api import expect
from support.browsing import follow
from support.process import free_address
from support.up import Up
from support.waiting import wait_until


def test_page_refuses_a_portal_that_cannot_be_served(page, up):
    follow(page, "Connect")
    page.locator("[name=name]").fill("sql")
    page.get_by_label("Size").fill("64M")
    page.locator("[name=via]").select_option("linux")
    for portal, why in (
        (urlsplit(page.url).netloc, "another program uses the port"),
        ("192.0.2.77:3260", "does not have that address"),
    ):
        page.locator("[name=portals]").fill(portal)
        page.get_by_role("button", name="Create and connect").click()
        alert = page.get_by_role("alert").filter(has_text=portal)
        expect(alert).to_contain_text(why)
        expect(alert).to_be_in_viewport()
        assert not any(text in alert.inner_text() for text in ("--", "Created", "Continue"))
    assert "sql" not in up.copygate("volume", "list").stdout
    assert not json.loads(up.copygate("iscsi", "list", "--json").stdout)["exports"]
    page.locator("[name=portals]").fill(free_address())
    page.locator("[name=chap_user]").fill("a b")  # only the last step can refuse this
    page.get_by_role("button", name="Create and connect").click()
    expect(page.get_by_role("alert").filter(has_text="Created sql")).to_be_visible()
    page.locator("[name=chap_user]").fill("host")
    follow(page, "Create and connect", "button")
    expect(page.locator("#target")).to_contain_text("serving")


def test_up_starts_and_names_the_exports_that_it_cannot_serve(tmp_path, tmp_path_factory):
    web, run_dir = free_address(), ("--run-dir", str(tmp_path_factory.mktemp("i")))
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = f"127.0.0.1:{other.getsockname()[1]}"
        with Up(tmp_path, "--web", web, "--iscsi", taken, *run_dir) as up:
            assert up.ready["iscsi"] == {}
            [warning] = [
                s for s in up.answer.read_text().split("\n") if "/disk is not exported" in s
            ]
            assert taken in warning
            # The record that 0.7.0 accepted.
            up.copygate("iscsi", "export", "disk", "--portal", web, "--force", *run_dir, status=1)
            assert up.daemon.stop() == 0
            up.daemon.start()
            assert web in up.ready["web"] and web in up.ready["iscsi"]["disk"]["reason"]
            wait_until(lambda: web in up.copygate("status", "--check", status=1).stdout)
            assert up.daemon.stop() == 0
