# SPDX-License-Identifier: BSD-3-Clause
"""The login page and the account page in Chromium."""

import pytest
from playwright.sync_api import expect
from support.browsing import dialog, follow, log_in, review
from support.process import free_address
from support.up import Up
from support.waiting import LIMIT_S

pytestmark = pytest.mark.timeout(5 * LIMIT_S)

FIRST, SECOND = ' p\u00e4ss "word" {name} $1 ', "another long phrase"


def _set(page, password, current=None):
    form = page.locator("#password")
    if current:
        form.get_by_label("Current password").fill(current)
    form.locator("[name=password]").fill(password)
    expect(form.locator("[type=submit]")).to_be_disabled()
    form.get_by_label("Repeat").fill(password)
    expect(form.locator(".command pre")).to_have_text("copygate web password set")
    with page.expect_navigation():
        form.get_by_label("Repeat").press("Enter")
    expect(page.locator("#done")).to_contain_text("is set")


def _type(page, name, password):
    page.locator("[autocomplete=username]").fill(name)
    page.locator("[autocomplete=current-password]").fill(password)
    page.keyboard.press("Enter")


def test_life_of_a_password_without_users(page, tmp_path):
    stored = []
    page.expose_function("noteStored", stored.append)
    page.add_init_script(
        "const set = Storage.prototype.setItem; Storage.prototype.setItem ="
        "function (key, value) { noteStored(value); set.call(this, key, value); }"
    )
    with Up(tmp_path, "--web", free_address(), volumes=()) as up:
        log_in(page, up.ready["web_login"])
        follow(page, "Account")
        review(page, "account-new")
        _set(page, FIRST)
        follow(page, "Log out", "button")
        page.goto(up.ready["web_login"])
        expect(page.get_by_role("alert")).to_be_in_viewport()
        page.goto(f"{up.ready['web']}/account")
        _type(page, "admin", SECOND)
        expect(page.get_by_role("alert")).to_contain_text("wrong")
        review(page, "login")
        _type(page, "admin", FIRST)
        expect(page.locator("h1")).to_have_text("Account")
        _set(page, SECOND, FIRST)
        with dialog(page, "remove-password") as box:
            box.get_by_label("Current password").fill(SECOND)
            review(page, "account-remove")
        expect(page.locator("main")).to_contain_text("Not set")
        expect(page.locator("[type=password]")).to_have_count(0)
    assert stored
    assert not any(part in str(stored) for part in ("{name}", SECOND))


@pytest.mark.parametrize("role", ["admin", "monitor", "client"])
def test_each_role_sets_a_password_and_logs_in(page, web, secured, role):
    name = f"password-of-{role}"
    page.set_viewport_size({"width": 360, "height": 760})
    log_in(page, web.link(secured.user(name, [role])))
    follow(page, "Account")
    _set(page, FIRST)
    follow(page, "Log out", "button")
    _type(page, name, FIRST)
    expect(page.locator("h1")).to_have_text("Overview")
    follow(page, "Account")
    expect(page.locator("main dd").nth(1)).to_have_text(role)
    if role == "client":
        review(page, "account-user")


def test_link_from_another_site_keeps_the_login_but_its_form_does_not(page, web):
    log_in(page, web.link())
    wiki = f"""<a href="{web.url}/volumes">storage</a>
        <form method="post" action="{web.url}/logout"><button>forged</button></form>"""
    page.route(
        "http://wiki.test/", lambda route: route.fulfill(body=wiki, content_type="text/html")
    )
    page.goto("http://wiki.test/")
    follow(page, "forged", "button")
    expect(page.locator("body")).to_contain_text("another origin")
    page.goto("http://wiki.test/")
    follow(page, "storage")
    expect(page.locator("h1")).to_have_text("Volumes")
