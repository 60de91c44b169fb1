# SPDX-License-Identifier: BSD-3-Clause
"""Chromium uses the pages of a real cluster."""

import re
import shlex

import copygate
import pytest
from playwright.sync_api import expect
from support import scsi
from support.browsing import dialog, follow, log_in, review, type_into
from support.iscsi_service import PREFIX
from support.libiscsi import INITIATOR, Session
from support.process import free_address, free_port
from support.stack import Stack
from support.tools import run
from support.waiting import LIMIT_S, wait_until
from support.web import Web

pytestmark = pytest.mark.timeout(5 * LIMIT_S)

PAGES = ("", "volumes", "connect", "recycle-bin", "disks", "filesystems", "backups", "users")
PAGES += ("directories", "load", "backups/history", "audit", "account")
MARKUP = "<img src=x onerror=alert(1)>\"'$(id)`{size}[a]{{7*7}}"


def _connect_form(page, name, portal):
    follow(page, "Connect")
    page.locator("[name=name]").fill(name)
    page.get_by_label("Size").fill("64M")
    page.locator("[name=via]").select_option("linux")
    page.locator("[name=portals]").fill(portal)


def test_life_of_a_volume(page, up):
    portal, target, used_link = free_address(), f"{PREFIX}:sql", up.ready["web_login"]
    _connect_form(page, "sql", "no portal")
    page.get_by_role("button", name="Create and connect").click()
    expect(page.get_by_role("alert")).to_contain_text("not a valid portal")
    page.locator("[name=portals]").fill(portal)
    follow(page, "Create and connect", "button")
    secret = page.locator("#secret pre").inner_text()
    with page.expect_download() as download:
        page.get_by_role("button", name="Download").click()
    script = up.copygate("iscsi", "connect-script", "sql", "--for", "linux").stdout
    assert download.value.path().read_text() == script

    def qemu_io(command):
        run(
            "qemu-io", "-f", "raw", "-c", command, f"iscsi://initiator%{secret}@{portal}/{target}/1"
        )

    with Session(portal, target, chap=("initiator", secret)) as session:
        session.clear_attentions()
        session.good(scsi.persistent_out(scsi.REGISTER_AND_IGNORE), scsi.reserve_parameters(0, 7))
        session.good(scsi.persistent_out(scsi.RESERVE, 5), scsi.reserve_parameters(7))
        expect(page.locator("#sessions")).to_contain_text(f"connected{INITIATOR}")
        expect(page.locator("#sessions")).to_contain_text("registrants only")
        review(page, "iscsi")
        session.good(scsi.persistent_out(scsi.RELEASE, 5), scsi.reserve_parameters(7))
    follow(page, "Overview")
    line, rises = page.locator("path.write").nth(1), re.compile(r" \d\d?(?!\d)")
    expect(line).not_to_have_attribute("d", rises)
    qemu_io("write -P 1 0 8M")
    expect(line).to_have_attribute("d", rises)

    follow(page, "Volumes")
    follow(page, "sql")
    expect(page.locator("#used")).to_contain_text("8 MiB")
    type_into(page, "snapshot", "before")
    qemu_io("write -P 2 0 8M")
    follow(page, "Connect")
    type_into(page, "unexport", "sql")
    follow(page, "Show volume")
    expect(page.locator("#clients")).to_contain_text("No client")
    type_into(page, "rollback", "sql")
    expect(page.locator("#jobs")).to_contain_text("done")
    review(page, "volume")
    follow(page, "Connect")
    follow(page, "Export again", "button")
    up.daemon.stop()
    up.daemon.start()
    assert up.ready["iscsi"]["sql"]["restricted"]
    qemu_io("read -P 1 0 8M")

    type_into(page, "unexport", "sql")
    follow(page, "Show volume")
    with dialog(page, "delete") as box:
        page.keyboard.type("sq\n")
        expect(box).to_contain_text("2 snapshots")
        expect(box.locator("[type=submit]")).to_be_disabled()
        page.keyboard.type("l")
        review(page, "delete")
    expect(page.locator("#list")).to_contain_text("no volumes")
    follow(page, "Log out", "button")
    page.goto(used_link)
    expect(page.get_by_role("alert")).to_contain_text("not valid")
    assert "#" not in page.url


def test_empty_pages_are_accessible(page, up):
    for name in (*PAGES, "login"):
        assert page.goto(f"{up.ready['web']}/{name}").ok
        review(page, "empty-" + name.replace("/", "-"))


@pytest.mark.parametrize("way", ["form", "command"])
def test_forms_and_their_commands_have_the_same_effect(page, up, way):
    def act(path, name, *texts):
        page.goto(up.ready["web"] + path)
        expect(page.get_by_text("Measuring")).to_have_count(0)
        page.locator(f"[data-open={name}]").last.click()
        for field, text in zip(
            page.locator("dialog[open] input:visible").all(), texts, strict=False
        ):
            field.fill(text)
        if way == "command":
            up.copygate(*shlex.split(page.locator("dialog[open] pre").inner_text())[1:])
        else:
            with page.expect_navigation():
                page.locator("dialog[open] [type=submit]").click()
            expect(page.locator("#jobs progress")).to_have_count(0)

    name = "~a+b=c,d:e"
    with copygate.connect(up.ready["mds"]) as cluster:
        act("/volumes", "create", name, "8M")
        act(f"/volumes/{name}", "resize", "+1M")
        act(f"/volumes/{name}", "limit", "500", "20M")
        act(f"/volumes/{name}", "snapshot", "s")
        act(f"/volumes/{name}", "clone", "copy")
        act("/volumes/copy", "flatten")
        act(f"/volumes/{name}", "rollback", name)
        act(f"/volumes/{name}", "delete-snapshot", f"{name}@s")
        act(f"/volumes/{name}", "delete", name)
        act("/recycle-bin", "restore")
        act("/volumes/copy", "delete", "copy")
        act("/recycle-bin", "purge", "copy")
        assert [(one.path, one.size) for one in cluster.volumes.list()] == [(f"/{name}", 9 << 20)]
        assert [limit.rate for limit in cluster.limits.get(name)] == [500, 20 << 20]
        [kept] = (one.name for one in cluster.snapshots.list() if not one.deleting)
        assert kept.startswith("before-rollback-")
        assert all(one.purging for one in cluster.volumes.list_deleted())


def test_refresh_changes_neither_the_search_nor_the_chosen_volume(page, web, cluster):
    def discard(name):
        cluster.volumes.create(name, "4M")
        cluster.volumes.delete(name)

    for name in ("old-m", "other"):
        discard(name)
    log_in(page, web.link())
    follow(page, "Recycle bin")
    page.get_by_role("searchbox").fill("old-")
    expect(page.locator("tbody tr")).to_have_count(1)
    page.get_by_role("button", name="Destroy").focus()
    discard("old-a")
    expect(page.locator("tbody tr")).to_have_count(2)
    page.keyboard.press("Enter")
    page.keyboard.type("old-m")
    discard("old-b")
    expect(page.locator("tbody tr")).to_have_count(3)
    with page.expect_navigation():
        page.keyboard.press("Enter")
    kept = {one.path for one in cluster.volumes.list_deleted() if not one.purging}
    assert kept == {"/old-a", "/old-b", "/other"}


@pytest.mark.parametrize(
    ("name", "role", "actions"),
    [
        ("ada", "admin", ["Resize", "Limit", "Delete", "Back up now", "Schedule", "New snapshot"]),
        ("gate", "gateway", ["Resize", "Delete", "Back up now", "Schedule", "New snapshot"]),
        ("write", "client", ["Resize", "Delete", "Schedule", "New snapshot"]),
        ("read", "client", []),
        ("mona", "monitor", []),
    ],
)
def test_each_role_sees_its_pages_and_actions(page, web, secured, cluster, *, name, role, actions):
    for volume in (name, f"not-{name}"):
        cluster.volumes.create(volume, "4M")
    cluster.backups(secured.folder / "backups").create(f"not-{name}")
    log_in(page, web.link(secured.user(name, [role], **{name: [name]} if role == "client" else {})))
    for path in (*PAGES, f"connect/{name}", f"connect/{name}?via=nbd", f"volumes/{name}"):
        status = page.goto(f"{web.url}/{path}").status
        needs = {"users": ["admin"], "audit": ["admin"], "backups/history": ["admin", "gateway"]}
        assert status == (200 if role in needs.get(path, [role]) else 403), path
        assert role != "client" or f"not-{name}" not in page.content()
        if role == "admin":
            review(page, "full-" + re.sub(r"\W", "-", path))
    assert page.locator("[data-open]").all_inner_texts() == actions
    secured.users.disable(name)
    expect(page.locator("h1")).to_have_text("Log in")


def test_slow_export_still_shows_its_secret(page, up):
    up.copygate("volume", "create", "late", "8M")
    page.goto(url := f"{up.ready['web']}/connect/late?via=linux")
    page.locator("[name=portals]").fill(free_address())
    secret, held = page.get_by_label("CHAP secret").input_value(), []
    page.route("**/exports/late*", lambda route: held.append((route, route.fetch())))
    page.get_by_role("button", name="Export", exact=True).click()
    while not held:
        page.wait_for_timeout(50)
    for _ in range(2):
        page.wait_for_event("request", lambda request: request.url == url)
    held[0][0].fulfill(response=held[0][1])
    expect(page.locator("#secret")).to_contain_text(secret)


def test_gateway_that_has_not_confirmed_is_named(page, up):
    up.copygate("volume", "create", "unsure", "8M")
    up.copygate("iscsi", "export", "unsure", "--portal", free_address())
    page.goto(f"{up.ready['web']}/connect/unsure?via=linux")
    unconfirmed = {"unconfirmed": [{"gateway": "gate2", "running": True}]}
    page.route(
        "**/exports/unsure*", lambda route: route.fulfill(json=route.fetch().json() | unconfirmed)
    )
    type_into(page, "unexport", "unsure")
    expect(page.locator("#done")).to_contain_text("Gateway gate2 has not confirmed")


def test_markup_stays_text_in_pages_and_commands(page, up):
    _connect_form(page, MARKUP, free_address())
    command = page.locator(".command pre").inner_text().splitlines()[0]
    assert shlex.split(command) == ["copygate", "volume", "create", MARKUP, "64M"]
    assert MARKUP in run("sh", "-c", f"echo {command}").stdout
    page.get_by_role("button", name="Create and connect").click()
    expect(page.get_by_role("alert")).to_contain_text("<img")
    page.locator("[name=name]").fill("plain")
    user = re.sub("[ =]", "/", MARKUP)
    page.get_by_label("CHAP user").fill(user)
    follow(page, "Create and connect", "button")
    expect(page.locator("#target")).to_contain_text(user)
    for path in (
        "connect/plain?via=linux&x=",
        "connect/plain?address=",
        "volumes/",
        "disks?search=",
    ):
        page.goto(f'{up.ready["web"]}/{path}">{MARKUP}')
        assert "img" in page.locator("main").inner_html()
        expect(page.locator("main img")).to_have_count(0)


def test_outages_show_and_clear_under_a_path_prefix(page, tmp_path):
    port = free_port()
    url = f"http://127.0.0.1:{port}/storage"
    stack = Stack(tmp_path / "<i>", replicas=3)
    requests = []
    page.on("request", lambda request: requests.append(request.url))
    with stack, Web(stack, "--url", url, port=port) as web:
        log_in(page, web.login("link").link(url))
        health = page.locator("#health")
        expect(health).to_contain_text("Healthy")
        stack.chunkservers[1].kill()
        expect(health).to_contain_text(f"Start chunkserver 2: {stack.data_folders[1]}")
        review(page, "degraded")
        stack.mds.kill()
        expect(page.get_by_role("alert")).to_contain_text("metadata server cannot be reached")
        expect(health).to_be_hidden()
        follow(page, "Volumes")
        expect(page.locator("h1")).to_have_text("Unavailable")
        review(page, "unavailable")
        stack.mds.start()
        stack.chunkservers[1].start()
        expect(page.locator("h1")).to_have_text("Volumes")
        page.wait_for_load_state()
        web.daemon.kill()
        expect(page.get_by_role("alert")).to_contain_text("web server does not respond")
    assert all(request.startswith(f"{url}/") for request in requests)


def test_overview_shows_moves_of_volumes_and_replicas(page, stack, tmp_path):
    (tmp_path / "pools.toml").write_text('[[pool]]\nname = "fast"\nreplicas = 1\n')
    stack.copygate("topology", "apply", tmp_path / "pools.toml")
    stack.add_chunkserver("--pool", "fast")
    stack.copygate("cluster", "balance", "--copy-rate", "1M")
    with Web(stack) as web, web.session() as session:
        volumes = copygate.Volumes(session)
        with volumes.open(volumes.create("big", "128M").path, "r+b") as file:
            file.write(b"1" * (128 << 20))
            with pytest.raises(copygate.BusyError):
                volumes.move("big", "fast")
        log_in(page, web.link())
        expect(page.locator("#work")).to_contain_text("big from pool default to fast")
        stack.add_chunkserver("--zone", "other")
        stack.copygate("pool", "set", "default", "--replicas", "2", "--yes", "--no-wait")
        expect(page.locator("#work")).to_contain_text("Copyset")
        review(page, "moves")


def test_load_page_is_sorted_by_a_click(page, stack):
    def names_after_io():
        for _ in range(20):
            small.write(b"x" * 4096)
        big.write(b"x" * (1 << 20))
        page.reload()
        return page.locator("td a.name").all_inner_texts()

    with Web(stack) as web, web.session() as session:
        volumes = copygate.Volumes(session)
        paths = [volumes.create(name, "1G").path for name in ("small", "big")]
        with volumes.open(paths[0], "r+b") as small, volumes.open(paths[1], "r+b") as big:
            log_in(page, web.link())
            follow(page, "Load")
            wait_until(lambda: names_after_io() == ["small", "big"], interval=0.3)
            review(page, "load-by-volume")
            follow(page, "Bandwidth")
            wait_until(lambda: names_after_io() == ["big", "small"], interval=0.3)
            expect(page.locator("[aria-sort=descending]")).to_have_text("Bandwidth")


def test_form_leads_to_the_powershell_script(page, up):
    """The portal is not an address of this machine, so nothing listens there."""
    _connect_form(page, "win", free_address())
    page.locator("[name=via]").select_option("windows")
    expect(page.locator("[name=portals]:invalid")).to_have_count(1)
    page.locator("[name=portals]").fill("203.0.113.1:3260")
    # The form has no Force, with which such a portal is accepted.
    page.route("**/api/v1/portal-checks", lambda route: route.fulfill(json=[]))
    page.route(
        "**/api/v1/exports/*",
        lambda route: route.continue_(post_data=route.request.post_data_json | {"force": True}),
    )
    follow(page, "Create and connect", "button")
    script = up.copygate("iscsi", "connect-script", "win", "--for", "windows").stdout
    assert page.locator("#script pre").text_content() == script
    expect(page.locator("#target")).to_contain_text("not served")
