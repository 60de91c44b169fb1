# SPDX-License-Identifier: BSD-3-Clause
"""Chromium on a phone performs the everyday tasks, with each role."""

import re
import shlex
from zoneinfo import ZoneInfo

import pytest
from playwright.sync_api import expect
from support.browsing import dialog, follow, log_in, review, type_into
from support.stack import Stack
from support.waiting import LIMIT_S, wait_until
from support.web import Web

from gateway.errors import BusyError, OperationCancelledError
from gateway.library.connection import Connection

pytestmark = pytest.mark.timeout(5 * LIMIT_S)

SIZE = 4 << 20


@pytest.fixture
def phone(page):
    page.set_viewport_size({"width": 360, "height": 760})
    return page


def _write(cluster, name, letter):
    with cluster.volumes.open(name, "r+b") as file:
        file.write(letter * SIZE)


def _has(cluster, name, letter):
    with cluster.volumes.open(name) as file:
        return file.read(SIZE).count(letter) == SIZE


def _delete_unless_open(cluster, name):
    """After a job has ended, the volume's page opens the volume to measure it again."""
    try:
        cluster.volumes.delete(name, with_snapshots=True)
    except BusyError:
        return False
    return True


def _interrupt_rollback(cluster, name):
    def stop(_):
        raise OperationCancelledError("stopped")

    _write(cluster, name, b"a")
    cluster.snapshots.create(f"{name}@good")
    _write(cluster, name, b"b")
    with pytest.raises(OperationCancelledError):
        cluster.snapshots.rollback(f"{name}@good", progress=stop)


@pytest.mark.parametrize("role", ["admin", "gateway", "client"])
def test_writer_performs_the_tasks_of_its_role(phone, web, secured, cluster, role):
    page, name = phone, f"{role}/db"
    scope = {"write": [role]} if role == "client" else {}
    log_in(page, web.link(secured.user(f"the-{role}", [role], **scope)))
    follow(page, "Volumes")
    type_into(page, "directory", role)
    with dialog(page, "create") as box:
        box.locator("[name=name]").fill(name)
        for unclear in ("4", "1,500 GB"):
            box.get_by_label("Size").fill(unclear)
            expect(box.locator("[name=size]:invalid")).to_have_count(1)
        box.get_by_label("Size").fill("4,194,304")
        expect(box.locator("pre")).to_contain_text("4194304")
        box.get_by_label("Size").fill("4mb")
    assert cluster.volumes.get(name).size == SIZE

    _interrupt_rollback(cluster, name)
    expect(page.get_by_role("button", name="Resume rollback")).to_be_visible()
    review(page, "interrupted")
    with dialog(page, "resume") as box:
        expect(box).to_contain_text(f"{name}@good")
    expect(page.locator("#jobs")).to_contain_text("done")
    assert _has(cluster, name, b"a")

    cluster.snapshots.set_schedule(name, every="1h", keep="48h,30d")
    expect(page.locator("#scheduled")).to_contain_text("48h,30d")
    with dialog(page, "schedule") as box:
        box.get_by_label("Interval").fill("2h")
    assert cluster.snapshots.get_schedule(name).every_s == 7200
    expect(page.locator("#scheduled")).to_have_text("Scheduled every 2h, keeping 48h,30d.")
    type_into(page, "unschedule", "")
    assert cluster.snapshots.get_schedule(name).every_s is None

    if role == "client":
        expect(page.get_by_role("button", name="Back up now")).to_have_count(0)
        assert page.goto(f"{web.url}/backups/history").status == 403
        return
    with dialog(page, "backup") as box:
        box.get_by_label("first backup").check()
    expect(page.locator("#backed-up")).to_contain_text("The last backup")
    expect(page.locator("#jobs li", has_text="Backup")).to_contain_text("done")
    wait_until(lambda: _delete_unless_open(cluster, name))
    page.goto(f"{web.url}/backups/history?search={name}")
    with dialog(page, "restore"):
        page.keyboard.type(f"{name}2")
        review(page, "restore")
    follow(page, f"{name}2")
    assert _has(cluster, f"{name}2", b"a")
    if role == "admin":
        follow(page, "Audit log")
        page.get_by_role("searchbox").fill("ScheduleSnapshots")
        expect(page.locator("tbody tr", has_text="the-admin")).to_have_count(2)
        review(page, "audit")


@pytest.mark.parametrize("role", ["monitor", "client"])
def test_reader_sees_the_fault_but_no_task(phone, web, secured, cluster, role):
    page, name = phone, f"seen-by-{role}"
    _interrupt_rollback(cluster, cluster.volumes.create(name, SIZE).path)
    scope = {"read": [name]} if role == "client" else {}
    log_in(page, web.link(secured.user(name, [role], **scope)))
    for path in ("backups", "directories", "disks", f"volumes/{name}", "volumes?level=fault"):
        assert page.goto(f"{web.url}/{path}").ok
        expect(page.locator("[data-open]")).to_have_count(0)
    expect(page.locator("tr", has_text=name)).to_contain_text("interrupted rewrite")


def _back_up_and_change(api, cluster, name):
    _write(cluster, cluster.volumes.create(name, SIZE).path, b"a")
    job = api("POST /backups", 202, volume=name, initialize=True)
    wait_until(lambda: api(f"GET /jobs/{job['id']}")["state"] == "done")
    _write(cluster, name, b"b")


def test_exported_volume_is_restored_in_place(phone, web, api, cluster):
    page, name = phone, "replaced"
    _back_up_and_change(api, cluster, name)
    cluster.exports.create(name)
    log_in(page, web.link())
    page.set_viewport_size({"width": 360, "height": 400})  # with its keyboard
    page.goto(f"{web.url}/backups/history?search={name}")
    with dialog(page, "in-place") as box:
        box.locator("[data-confirm]").fill(name)
        box.locator("[data-confirm]").press("Enter")
        expect(box.get_by_role("alert")).to_contain_text("exported")
        expect(box.get_by_role("alert")).to_be_in_viewport(ratio=0.95)
        assert _has(cluster, name, b"b")
        box.get_by_label("Take the volume over").check()
        expect(box.locator("pre")).to_contain_text(f"{name} --in-place --take-over")
    expect(page.locator("#jobs li").first).to_contain_text("done")
    assert _has(cluster, name, b"a")
    assert _has(cluster, cluster.snapshots.list(name)[-1].path, b"b")
    cluster.exports.delete(name)


def test_restore_in_place_is_resumed(page, web, api, secured, cluster):
    def stop(_):
        raise OperationCancelledError("stopped")

    name, backups = "halfway", cluster.backups(secured.folder / "backups")
    _back_up_and_change(api, cluster, name)
    with pytest.raises(OperationCancelledError):
        backups.restore(name, name, in_place=True, progress=stop)
    log_in(page, web.link())
    page.goto(f"{web.url}/backups/history?search={name}")
    page.locator("[data-open=in-place]").click()
    expect(page.get_by_text("is not saved")).to_be_visible()
    review(page, "in-place")
    page.goto(f"{web.url}/volumes/{name}")
    type_into(page, "resume-restore", "")
    expect(page.locator("#jobs li", has_text="Resuming")).to_contain_text("done")
    assert _has(cluster, name, b"a")


def test_commands_of_the_tasks_work(page, web, secured, cluster):
    def run_command(path, name, *texts):
        page.goto(web.url + path)
        page.locator(f"[data-open={name}]").last.click()
        for field, text in zip(
            page.locator("dialog[open] input:visible").all(), texts, strict=False
        ):
            field.fill(text)
        secured.copygate(*shlex.split(page.locator("dialog[open] pre").inner_text())[1:])

    log_in(page, web.link())
    run_command("/directories", "directory", "typed")
    run_command("/volumes", "create", "typed/a", "0.5 GB")
    _interrupt_rollback(cluster, "typed/a")
    run_command("/volumes/typed/a", "resume")
    run_command("/volumes/typed/a", "schedule", "30min", "48h")
    assert cluster.snapshots.get_schedule("typed/a").every_s == 1800
    run_command("/volumes/typed/a", "unschedule")
    run_command("/volumes/typed/a", "backup")
    page.reload()
    type_into(page, "backup", "")  # so that the server reads the target again
    expect(page.locator("#jobs")).to_contain_text("done")
    run_command("/backups/history?search=typed", "restore", "typed/b")
    assert _has(cluster, "typed/b", b"a")
    run_command("/directories", "directory", "typed/empty")
    page.goto(f"{web.url}/directories?search=empty")
    review(page, "directories")
    type_into(page, "remove", "")
    assert [one.path for one in cluster.volumes.list("typed")] == ["/typed/a", "/typed/b"]


def test_disk_is_retired_and_forgotten(phone, tmp_path):
    def act(name, confirm=""):
        page.locator("#list tbody tr").first.locator(f"[data-open={name}]").click()
        page.keyboard.type(confirm)
        page.get_by_role("dialog").locator("[type=submit]").click()

    page = phone
    with Stack(tmp_path) as stack, Web(stack) as web, web.session() as session:
        cluster = Connection(session)
        _write(cluster, cluster.volumes.create("moved", SIZE).path, b"m")
        log_in(page, web.link())
        follow(page, "Disks and pools")
        act("retire", "1")
        expect(page.get_by_role("dialog").get_by_role("alert")).not_to_be_empty()
        review(page, "retire")
        stack.add_chunkserver()
        follow(page, "Retire disk", "button")
        wait_until(lambda: not cluster.status().chunkservers[0].copysets)
        with page.expect_navigation():
            act("keep")
        assert not cluster.status().chunkservers[0].retiring
        with page.expect_navigation():
            act("retire", "1")
        expect(page.locator("#list")).to_contain_text("retired")
        stack.chunkservers[0].stop()
        with page.expect_navigation():
            act("forget", "1")
        assert [one.id for one in cluster.status().chunkservers] == [2]
        assert _has(cluster, "moved", b"m")


def test_pages_name_the_cluster_and_show_local_times(browser, secured, cluster):
    zone = "Asia/Kathmandu"
    taken = cluster.snapshots.create(cluster.volumes.create("timed", SIZE).path).created
    local = re.compile(f"{taken.astimezone(ZoneInfo(zone)):%-H:%M:%S} ")
    with (
        Web(secured, "--cluster-name", "<b>Oslo") as named,
        browser.new_context(timezone_id=zone, locale="en-GB") as context,
    ):
        page = context.new_page()
        page.goto(f"{named.url}/login")
        expect(page.locator("#cluster")).to_contain_text("<b>Oslo")
        log_in(page, named.link())
        page.goto(f"{named.url}/volumes/timed")
        assert "<b>Oslo" in page.title()
        expect(page.locator("#list time")).to_have_text(local)
        cluster.snapshots.create("timed")
        expect(page.locator("#list time")).to_have_count(2)
        expect(page.locator("#list time").last).to_have_text(local)
        page.locator("[data-open=rollback]").last.click()
        expect(page.get_by_role("dialog")).to_contain_text(local)
