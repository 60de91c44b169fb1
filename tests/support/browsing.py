# SPDX-License-Identifier: BSD-3-Clause
"""What a user does on a page in Chromium. COPYGATE_TEST_SCREENSHOTS names a directory."""

import contextlib
import os
import shutil

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect, sync_playwright

from support.waiting import LIMIT_S


@contextlib.contextmanager
def chromium(host="127.0.0.1"):
    """Debian's headless build, which needs far less CPU. It can reach only this address."""
    program = shutil.which("chromium-headless-shell")
    expect.set_options(timeout=LIMIT_S * 500)
    offline = ["--no-proxy-server", f"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE {host}"]
    with (
        sync_playwright() as playwright,
        playwright.chromium.launch(executable_path=program, args=offline) as made,
    ):
        yield made


def log_in(page, link):
    page.goto(link)
    expect(page.locator("h1")).to_have_text("Overview")


def screenshot(page, name):
    if directory := os.environ.get("COPYGATE_TEST_SCREENSHOTS"):
        page.screenshot(path=f"{directory}/{name}.png", full_page=True)


def overflowing_tables(page):
    """The excess width of each table in a window of 1280 pixels, which has Windows' scroll bar."""
    page.set_viewport_size({"width": 1280 - 17, "height": 760})
    found = page.locator("table").evaluate_all(
        "all => all.map(({ parentNode: p }) => [p.ariaLabel, p.scrollWidth - p.clientWidth])"
    )
    return {label: excess for label, excess in found if excess > 0}


def review(page, name):
    """Checks accessibility and width, in light on a desktop and in dark on a phone."""
    before = page.viewport_size
    for scheme, width in (("dark", 360), ("light", 1280)):
        page.emulate_media(color_scheme=scheme)
        page.set_viewport_size({"width": width, "height": 760})
        screenshot(page, f"{scheme}-{name}")
        axe = Axe("undefined") if page.evaluate("'axe' in window") else Axe()  # loading is slow
        found = axe.run(page, options={"resultTypes": ["violations"], "preload": False})
        impacts = {violation["impact"] for violation in found.response["violations"]}
        assert not impacts & {"serious", "critical"}, found.generate_report()
        assert page.evaluate("document.documentElement.scrollWidth") <= width, name
    page.set_viewport_size(before)


def follow(page, name, role="link"):
    with page.expect_navigation():
        page.get_by_role(role, name=name, exact=True).last.click()


@contextlib.contextmanager
def dialog(page, name):
    """Opens a dialog with the keyboard, and submits it after the block."""
    expect(page.get_by_text("Measuring")).to_have_count(0)  # which has the volume open
    page.locator(f"[data-open={name}]").last.press("Enter")
    box = page.get_by_role("dialog")
    yield box
    with page.expect_navigation():
        box.locator("[type=submit]").press("Enter")


def type_into(page, name, text):
    with dialog(page, name):
        page.keyboard.type(text)
