# SPDX-License-Identifier: BSD-3-Clause
"""Every form and job shows its failure in view, and the lists show what was asked for.

The tests share one cluster, and one window that is too small for most pages.
"""

import contextlib
import json
import re
from dataclasses import dataclass, field
from datetime import datetime, timedelta

import pytest
from gateway.proto.export_pb2 import GatewayReport, ListExportsRequest
from playwright.sync_api import expect
from support.browsing import dialog, follow, log_in, review, screenshot
from support.iscsi_service import PREFIX
from support.libiscsi import Session as Initiator
from support.libnbd import connect
from support.process import free_address
from support.tools import ROOT
from support.up import Up
from support.waiting import LIMIT_S

from gateway.api.logins import Logins
from gateway.base.session import Session
from gateway.iscsi.export_records import put_change
from gateway.iscsi.records import Change
from gateway.library.connection import Connection

pytestmark = pytest.mark.timeout(5 * LIMIT_S)

SECRET, PASSWORD = "first-secret-1", "a long password"
OPTION = re.compile(r"(?<![\w-])--[a-z]")


class Site:
    def __init__(self, up, session, page):
        self.up, self.session, self.page = up, session, page
        self.cluster, self.url = Connection(session), up.ready["web"]
        self.target, self.portal = up.folder / "backups", free_address()
        self.backups = self.cluster.backups(self.target)

    def log_in(self):
        log_in(self.page, Logins(self.session).create("link", 600).link(self.url))

    def visit(self, path):
        self.page.evaluate("sessionStorage.clear()")
        self.page.goto(self.url + path)
        expect(self.page.get_by_text("Measuring")).to_have_count(0)
        self.page.evaluate("scrollTo(0, document.body.scrollHeight)")

    def create(self, *names):
        for name in names:
            self.cluster.volumes.create(name, "4M")

    def replace(self, name):
        self.cluster.volumes.rename(name, f"{name}-{self.cluster.volumes.get(name).id}")
        self.create(name)

    def change_export(self, name="/lun"):
        """Any change gives it another revision."""
        acl = self.cluster.exports.connections(name).export.acl
        put_change(self.session, Change(name, None, acl=[] if acl else [f"{PREFIX}:host"]))

    def report_gateway(self):
        report = GatewayReport(gateway="far", installation={"knows_grants": True})
        self.session.call(ListExportsRequest(report=report))

    @contextlib.contextmanager
    def broken_target(self):
        """Its listing works, but no object can be written."""
        objects, aside = self.target / "pieces", self.target.with_name("aside")
        objects.rename(aside)
        objects.touch()
        try:
            yield
        finally:
            objects.unlink()
            aside.rename(objects)


@pytest.fixture(scope="module")
def shared(tmp_path_factory, browser):
    folder = tmp_path_factory.mktemp("o")
    (config := folder / "web.toml").write_text(f'[backup]\ntarget = "{folder}/backups"\n')
    options = "--web", free_address(), "--iscsi", free_address()
    options += "--run-dir", str(tmp_path_factory.mktemp("i"))
    with (
        Up(folder, *options, volumes=(), config=config) as up,
        Session(up.ready["mds"], up.ready["mds_grpc"]) as session,
        browser.new_context(viewport={"width": 1000, "height": 420}) as context,
    ):
        context.set_default_timeout(LIMIT_S * 500)
        made = Site(up, session, context.new_page())
        _populate(made, made.cluster)
        yield made
        assert up.daemon.stop() == 0
    assert "Traceback" not in up.answer.read_text()


def _populate(site, cluster):
    cluster.volumes.create_directory("full")
    site.create("db", "full/one", "gone", "lun", "paths", "free", "former")
    for _ in range(12):
        cluster.snapshots.create("db")
    cluster.clones.create("db@1", "child")
    cluster.snapshots.protect(cluster.snapshots.create("gone@kept").path)
    cluster.volumes.delete("gone", with_snapshots=True)
    site.create("gone")
    _written(site, "first")
    for name in ("first", "db@1"):
        site.backups.create(name)
    cluster.exports.create("lun", portals=[site.portal], chap=("initiator", SECRET))
    for gateway in ("one", "two"):
        put_change(site.session, Change("/paths", gateway))
    put_change(site.session, Change("/former", "one"))
    cluster.exports.delete("former", force=True)
    Logins(site.session).set_password(PASSWORD)


@pytest.fixture
def site(shared):
    faults = []
    shared.page.on("pageerror", note := lambda fault: faults.append(fault))  # noqa: PLW0108
    if not shared.page.request.get(f"{shared.url}/api/v1/login").ok:
        shared.log_in()
    yield shared
    shared.page.remove_listener("pageerror", note)
    shared.page.unroute_all()
    assert not faults


@dataclass
class Case:
    """`form` is a dialog's ID or a form's button. `stale` are the values of a dialog's button
    whose state has ended. `meanwhile` runs while the form is open."""

    path: str
    form: str
    shown: str
    typed: dict = field(default_factory=dict)
    stale: dict | None = None
    meanwhile: object = None
    in_use: bool = False


DB, LUN, HISTORY = "/volumes/db", "/connect/lun?via=linux", "/backups/history?search=db"
NEW, BAD_USER = {"name": "db", "size": "4M"}, "The CHAP user is not valid"
MOVED = "changed in the meantime"
CASES = [
    Case("/volumes", "create", "already exists", NEW),
    Case("/volumes", "directory", "already exists", {"name": "full"}),
    Case("/directories?search=full", "remove", "not empty"),
    Case(DB, "resize", "shrink", {"size": "1M"}),
    Case(DB, "limit", "many", {"iops": "many"}),
    Case(DB, "snapshot", "'a/b' is not a valid snapshot name", {"name": "a/b"}),
    Case(DB, "clone", "already exists", {"name": "child"}),
    Case(DB, "flatten", "no longer", stale={"name": "db", "id": "999"}),
    Case(DB, "rollback", "in use", {"confirm": "db"}, in_use=True),
    Case(DB, "resume", "does not exist", stale={"snapshot": "db@none"}),
    Case(DB, "resume-restore", "no longer", stale={"name": "db", "id": "999", "backup": "b"}),
    Case(DB, "schedule", "rule for “Keep”", {"keep": "often"}),
    Case(DB, "unschedule", "no longer", stale={"volume": "db", "id": "999"}),
    Case(DB, "delete-snapshot", "/db@1 is needed by /child", {"confirm": "db@1"}),
    Case(DB, "delete", "cloned from /db@1", {"confirm": "db"}),
    Case("/volumes/paths", "delete", "“Remove export”", {"confirm": "paths"}),
    Case("/volumes/free", "backup", "no longer", meanwhile=lambda site: site.replace("free")),
    Case(DB, "cancel", "does not know the job", stale={"id": "0"}),
    Case("/recycle-bin?search=gone", "restore", "already in use"),
    Case("/recycle-bin?search=gone", "purge", "protected snapshot kept", {"confirm": "gone"}),
    Case(HISTORY, "restore", "“Restore in place”", {"name": "db"}),
    Case(HISTORY, "in-place", "“Take the volume over”", {"confirm": "db"}, in_use=True),
    Case("/disks", "retire", "chunkserver", {"confirm": "1"}),
    Case("/disks", "keep", "99", stale={"id": "99"}),
    Case("/disks", "forget", "99", {"confirm": "99"}, stale={"id": "99"}),
    Case("/connect", "Create and connect", "Continue with the volume db", NEW | {"via": "nbd"}),
    Case("/connect/free?via=linux", "Export", BAD_USER, {"chap_user": "a b"}),
    Case("/connect/free", "Add LUN", MOVED, meanwhile=Site.change_export),
    Case("/connect/former", "Export again", "no longer", meanwhile=lambda s: s.replace("former")),
    Case(LUN, "chap", BAD_USER, {"chap_user": "a b"}),
    Case(LUN, "add-account", BAD_USER, {"add_chap_user": "a b"}),
    Case(LUN, "remove-account", "“Add account”", stale={"volume": "lun"}),
    Case(LUN, "acl", "initiator", {"acl": "?"}),
    Case(LUN, "sharing", MOVED, meanwhile=Site.change_export),
    Case(LUN, "lun", "already exists", NEW),
    Case(LUN, "add-gateway", "portal", {"portals": "nowhere"}),
    Case(LUN, "unexport", "no longer", {"confirm": "lun"}, stale={"name": "lun", "id": "999"}),
    Case(
        "/connect/paths", "remove-gateway", MOVED, {"confirm": "two"},
        meanwhile=lambda site: site.change_export("/paths"),
    ),
    Case("/account", "Change password", "256", dict.fromkeys(("password", "confirm"), "x" * 300)),
    Case("/login", "Log in", "wrong", {"name": "admin", "password": "another"}),
    Case("/login", "Use the link", "not valid", {"link": "cgw_0"}),
]  # fmt: skip
ONLY_LOST = [Case("/account", "remove-password", ""), Case(DB, "Log out", "")]


def _open(site, case):
    page = site.page
    if case.form == "add-gateway":
        site.report_gateway()
    site.visit(case.path)
    if case.form[0].isupper():
        form = page.locator("form", has=page.get_by_role("button", name=case.form, exact=True))
    else:
        if case.stale:
            page.evaluate(
                "data => Object.assign(document.body.appendChild("
                "document.createElement('button')).dataset, data)",
                {"open": case.form, "values": json.dumps(case.stale)},
            )
        opener = page.locator(f"[data-open={case.form}]").last
        opener.dispatch_event("click") if case.stale else opener.click()
        form = page.get_by_role("dialog")
    _fill(form, case.typed)
    if (iqn := form.locator("select[name=iqn]")).count():
        iqn.select_option(f"{PREFIX}:lun")
    for current in form.locator("[name=current]").all():
        current.fill(PASSWORD)
    return form


def _fill(form, typed):
    for name, text in typed.items():
        found = form.locator("[data-confirm]" if name == "confirm" else f"[name={name}]")
        found.select_option(text) if name == "via" else found.fill(text)


def _submit(form):
    form.locator("button:not([type=button])").click()


def _expect_in_view(found, text):
    expect(found).to_contain_text(text)
    expect(found).to_be_in_viewport(ratio=0.9)
    is_on_top = """one => {
        const box = one.getBoundingClientRect();
        return one.contains(document.elementFromPoint(box.x + 20, box.y + box.height / 2));
    }"""
    assert found.evaluate(is_on_top)
    assert not OPTION.search(re.sub("copygate .*", "", found.inner_text()))


def _lose_answers(page, *, deliver=False):
    def lose(route):
        if route.request.method == "GET":
            return route.fallback()
        if deliver:
            route.fetch()
        return route.abort()

    page.route(re.compile("/api/|/log(in|out)"), lose, times=1)


def test_each_form_has_a_case():
    templates = "".join(path.read_text() for path in (ROOT / "gateway/web/templates").iterdir())
    forms = re.findall(r'(?:dialog\(\s*|<dialog id=|\.finish\()"([\w -]+)"', templates)
    assert {*forms} <= {case.form for case in CASES + ONLY_LOST}


@pytest.mark.parametrize("case", CASES + ONLY_LOST, ids=lambda case: case.form)
def test_form_shows_a_lost_answer_and_a_refusal_in_view(site, case):
    form = _open(site, case)
    alert = form.get_by_role("alert")
    _lose_answers(site.page)
    _submit(form)
    _expect_in_view(alert, "did not respond")
    if case.shown:
        if case.meanwhile:
            case.meanwhile(site)
        with site.cluster.volumes.open("db", "r+b") if case.in_use else contextlib.nullcontext():
            _submit(form)
            _expect_in_view(alert, case.shown)
        screenshot(site.page, f"refusal-{case.form}")


def test_refusal_reopens_a_dialog_that_was_closed_meanwhile(site):
    form, held = _open(site, Case(DB, "resize", "", {"size": "1M"})), []
    site.page.route("**/api/**", lambda route: held.append(route), times=1)  # noqa: PLW0108
    with site.page.expect_request("**/api/**"):
        _submit(form)
    site.page.keyboard.press("Escape")
    expect(form).to_have_count(0)
    held[0].continue_()
    _expect_in_view(form.get_by_role("alert"), "shrink")


def _start(site, case):
    form = _open(site, case)
    if case.meanwhile:
        case.meanwhile(site)
    with site.page.expect_navigation():
        _submit(form)
    site.page.evaluate("scrollTo(0, document.body.scrollHeight)")
    return site.page.locator("#outcomes > *")


def _written(site, name):
    site.create(name)
    with site.cluster.volumes.open(name, "r+b") as file:
        file.write(b"x" * (4 << 20))


def test_failed_jobs_are_in_view(site):
    page, cluster = site.page, site.cluster
    cluster.clones.create("db@2", "flat")
    flatten = Case(
        "/volumes/flat", "flatten", "", meanwhile=lambda _: cluster.clones.flatten("flat")
    )
    _expect_in_view(_start(site, flatten), "already flattened")
    assert page.evaluate("scrollY")
    follow(page, "Volumes")
    _expect_in_view(page.locator("#outcomes > *"), "Flatten of flat: failed")
    review(page, "failed-job")
    page.get_by_role("button", name="Dismiss").click()
    page.reload()
    expect(page.locator("#notices")).to_be_hidden()

    _written(site, "rotten")
    backup = site.backups.create("rotten")
    for piece in (site.target / "pieces" / backup.id).iterdir():
        piece.write_bytes(bytes(piece.stat().st_size))
    # The server reads the target again after a backup of its own.
    _expect_in_view(_start(site, Case("/volumes/child", "backup", "")), "Backup of child: done")
    history = "/backups/history?search=rotten"
    for case in (
        Case(history, "restore", "Restore of copy: failed", {"name": "copy"}),
        Case(history, "in-place", "Restore of rotten: failed", {"confirm": "rotten"}),
    ):
        _expect_in_view(_start(site, case), case.shown)


def test_rollback_is_followed_until_it_is_cancelled(site):
    page, cluster = site.page, site.cluster
    _written(site, "slow")
    cluster.snapshots.create("slow@full")
    with cluster.volumes.open("slow", "r+b") as file:
        file.write(b"y" * (4 << 20))
    cluster.limits.set("slow", write_bandwidth="64K")
    notice = _start(site, Case("/volumes/slow", "rollback", "", {"confirm": "slow"}))
    _expect_in_view(notice, "saved as /slow@before-rollback-2")
    page.route("**/jobs/*", lambda route: route.abort())
    _expect_in_view(notice, "the outcome is not known")
    page.unroute_all()
    with dialog(page, "cancel"):
        pass
    cluster.limits.set("slow", clear=True)
    _expect_in_view(notice, "choose “Resume rollback”")


def test_failed_backup_stays_on_its_row_after_a_restart(site):
    page, row = site.page, site.page.locator("#list tr", has_text="zz")
    _written(site, "zz")
    case = Case("/backups?sort=volume", "backup", "")
    _expect_in_view(_start(site, case), "Backup of zz: done")
    expect(row).to_contain_text("current")
    with site.broken_target():
        _expect_in_view(_start(site, case), "Backup of zz: failed")
    assert page.evaluate("scrollY")
    expect(row.locator(".badge").first).to_have_text("failed")
    screenshot(page, "failed-backup")
    site.up.daemon.stop()
    site.up.daemon.start()
    page.reload()
    _expect_in_view(page.locator("#outcomes > *"), "does not know the job")
    expect(row.locator(".badge").first).to_have_text("failed")
    expect(row.locator(".good")).to_have_count(0)

    _expect_in_view(_start(site, case), "done")
    expect(row).to_contain_text("current")
    form = _open(site, case)
    site.target.rename(unmounted := site.target.with_name("unmounted"))
    try:
        _submit(form)
        _expect_in_view(form.get_by_role("alert"), "mounted")
    finally:
        unmounted.rename(site.target)
    site.visit("/volumes/zz")
    expect(page.locator("#backup-failed")).to_contain_text("failed")


def test_new_secret_outlasts_a_lost_answer_and_a_reload(site):
    site.create("secret")
    site.cluster.exports.create("secret", portals=[site.portal], chap=("initiator", SECRET))
    form = _open(site, Case("/connect/secret?via=linux", "chap", ""))
    secret = form.get_by_label("CHAP secret").input_value()
    _lose_answers(site.page, deliver=True)
    _submit(form)
    _expect_in_view(form.get_by_role("alert"), secret)
    _submit(form)
    expect(form.get_by_role("alert")).to_contain_text(MOVED)
    site.page.reload()
    _expect_in_view(site.page.locator("#outcomes > *"), secret)
    Initiator(site.portal, f"{PREFIX}:secret", chap=("initiator", secret)).logout()
    follow(site.page, "Log out", "button")
    assert secret not in site.page.evaluate("JSON.stringify(sessionStorage)")


def test_new_secret_is_in_view_on_a_scrolled_page(site):
    site.create("low")
    form = _open(site, Case("/connect/low?via=linux", "Export", ""))
    form.locator("[name=gateway]").select_option(index=0)
    _fill(form, {"portals": site.portal})
    secret = form.get_by_label("CHAP secret").input_value()
    follow(site.page, "Export", "button")
    _expect_in_view(site.page.locator("#secret pre"), secret)
    _expect_in_view(site.page.locator("#done"), "Exported low")


def test_add_lun_continues_after_a_concurrent_change(site):
    form = _open(site, Case(LUN, "lun", "", {"name": "second", "size": "4M"}))
    access = form.locator("#lun-access").inner_text()
    site.change_export()
    _submit(form)
    _expect_in_view(form.get_by_role("alert"), "Created second")
    assert form.locator("#lun-access").inner_text() != access
    with site.page.expect_navigation():
        _submit(form)
    expect(site.page.locator("#target")).to_contain_text(f"{PREFIX}:lun, LUN 2")


def test_clone_of_a_replaced_snapshot_is_refused(site):
    site.create("twice")
    site.cluster.snapshots.create("twice@s")
    form = _open(site, Case("/volumes/twice", "clone", "", {"name": "wrong"}))
    site.cluster.snapshots.delete("twice@s")
    site.cluster.snapshots.create("twice@s")
    _submit(form)
    _expect_in_view(form.get_by_role("alert"), "no longer the snapshot")


def test_buttons_and_clones_of_a_volume_stay_current(site):
    page, cluster = site.page, site.cluster
    site.create("origin")
    cluster.snapshots.create("origin@s")
    for name in ("twin", "binned"):
        cluster.clones.create("origin@s", name)
    cluster.volumes.delete("binned")
    site.visit("/volumes/origin")
    expect(page.locator("#list small")).to_have_text(
        ["Needed by twin", "Needed by binned in the recycle bin"]
    )
    review(page, "clones")
    site.visit("/volumes/twin")
    expect(page.locator("[data-open=flatten]")).to_have_count(1)
    page.locator("[data-open=delete]").click()
    form = page.get_by_role("dialog")
    _fill(form, {"confirm": "twin"})
    cluster.clones.flatten("twin")
    cluster.snapshots.create("twin@scheduled")
    expect(page.locator("[data-open=flatten]")).to_have_count(0)
    _submit(form)
    _expect_in_view(form.get_by_role("alert"), "confirm again")
    expect(form).to_contain_text("with 1 snapshot")
    follow(page, "Delete volume", "button")
    form = _open(site, Case("/volumes/origin", "delete-snapshot", "", {"confirm": "origin@s"}))
    _submit(form)
    _expect_in_view(form.get_by_role("alert"), re.compile(r"/binned \(ID \d+ in the recycle bin"))


def test_lists_show_what_was_asked_for(site):
    page, names = site.page, site.page.locator("#list .name")
    for directory in ("sql", "prod", "prod/sql"):
        site.cluster.volumes.create_directory(directory)
    site.create("sql/a", "prod/sql/b", "sql2")
    site.visit("/directories")
    follow(page, "sql")
    expect(names).to_have_text(["sql/a"])
    site.visit(f"{DB}?sort=name")
    expect(page.locator("#list b")).to_have_text([str(number) for number in range(1, 13)])
    [backup] = site.backups.list("db")
    for hidden in (backup.cluster[:8], backup.host, backup.volume_uuid[:8], backup.id[-3:]):
        site.visit(f"/backups/history?search={hidden}")
        assert all(hidden in name for name in names.all_inner_texts())
    site.visit(f"/backups/history?search={backup.id}")
    expect(names).to_have_text(["db"])


def test_deleted_volume_shows_its_times_and_returns_under_another_name(site):
    page, volumes = site.page, site.cluster.volumes
    volumes.create_directory("old")
    _written(site, "old/disk")
    created = volumes.get("old/disk").created.replace(microsecond=0)
    volumes.delete("old/disk")
    volumes.delete("old")
    site.visit("/recycle-bin")
    expect(page.locator("tr", has_text="gone")).to_contain_text("never")
    times = page.locator("tr", has_text="old/disk").locator("time").all()
    deleted, expires = (datetime.fromisoformat(one.get_attribute("datetime")) for one in times)
    assert (deleted >= created, expires - deleted) == (True, timedelta(days=30))
    review(page, "recycle-bin")
    site.visit("/recycle-bin?search=old/")
    with dialog(page, "restore") as form:
        _submit(form)
        _expect_in_view(form.get_by_role("alert"), "The directory /old does not exist")
        _fill(form, {"new_name": "back"})
        expect(form.locator("pre")).to_contain_text("volume recover old/disk back --id")
    with volumes.open("back") as file:
        assert file.read(2) == b"xx"


def test_connect_creates_missing_directories_on_request(site):
    typed = {"name": "a/b/new", "size": "4M", "via": "nbd"}
    _submit(_open(site, Case("/connect", "Create and connect", "", typed)))
    site.page.get_by_role("button", name="Create the directory a and").click()
    follow(site.page, "Create the directory a/b and continue", "button")
    expect(site.page.locator("h1")).to_have_text("Connect a/b/new")


def test_log_out_succeeds_after_the_login_has_ended(site):
    page = site.page
    site.visit("/account")  # which is not refreshed
    Logins(site.session).revoke(page.request.get(f"{site.url}/api/v1/login").json()["id"])
    follow(page, "Log out", "button")
    expect(page.locator("h1")).to_have_text("Log in")


def test_nbd_client_is_not_shown_as_the_server(site):
    site.create("served")
    handle = connect(site.up.ready["nbd_of_name"].replace("NAME", "served"))
    site.visit("/volumes?search=served")
    expect(site.page.locator("#list")).to_contain_text("NBD client through")
    handle.shutdown()
