# SPDX-License-Identifier: BSD-3-Clause
"""The audit log on the page and in the command."""

import json

from playwright.sync_api import expect
from support.browsing import dialog, follow
from support.process import free_address
from support.waiting import wait_until


def test_log_names_each_change_of_an_export_and_hides_the_gateways_calls(page, up, tmp_path):
    def audit(*options):
        return json.loads(up.copygate("cluster", "audit", "--json", *options).stdout)

    (first := tmp_path / "secret").write_text("the-first-secret")
    for name in ("sql", "logs"):
        up.copygate("volume", "create", name, "64M")
    chap = "--chap", "win", "--chap-secret-file", first
    up.copygate("iscsi", "export", "sql", "--portal", free_address(), *chap)
    page.goto(f"{up.ready['web']}/connect/sql")
    with dialog(page, "chap") as box:
        second = box.locator("[name=chap_secret]").input_value()
    up.copygate("iscsi", "export", "logs", "--iqn", "iqn.2026-11.io.copygate:sql")
    up.copygate("iscsi", "unexport", "logs")
    wait_until(lambda: audit("--internal", "--search", "OpenFile"), interval=0.2)

    follow(page, "Audit log")
    rows = page.locator("tbody tr")
    expected = [
        ("Remove LUN 2", "logs"),
        ("Add LUN 2", "logs"),
        ("secret of CHAP account win", "sql"),
    ]
    for index, (change, volume) in enumerate(expected):
        expect(rows.nth(index)).to_contain_text(change)
        expect(rows.nth(index).locator(".name")).to_have_text(volume)
    expect(rows.nth(2)).to_contain_text("web login")
    assert rows.count() == len(audit())
    expect(rows.filter(has_text="Open volume")).to_have_count(0)
    page.get_by_label("Events to show").select_option("true")
    expect(rows.filter(has_text="Open volume").first).to_contain_text("tgtd")
    page.get_by_role("searchbox").fill("remove lun")
    expect(rows).to_have_count(1)

    assert "change the secret of CHAP account win" in up.copygate("cluster", "audit").stdout
    stored = (up.folder / "data/mds/audit.log").read_text()
    token = up.ready["web_login"].partition("#")[2]
    assert not any(secret in stored for secret in (first.read_text(), second, token))
