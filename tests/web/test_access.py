# SPDX-License-Identifier: BSD-3-Clause
"""Logins, roles and the checks of each request."""

import json
import re

import pytest
from support.process import free_port
from support.secured import unix_socket
from support.tools import copygate
from support.waiting import wait_until
from support.web import Http, Web

from gateway import errors
from gateway.api.logins import Logins
from gateway.library.connection import Connection
from gateway.web import attempts, backup_pages, connect_pages, pages


def _audit(stack, **wanted):
    [file] = (stack.folder / "mds").glob("audit*")
    assert "cgw_" not in file.read_text()
    records = map(json.loads, file.read_text().splitlines())
    return [record for record in records if wanted.items() <= record.items()]


def _browser(web, identity=None):
    browser = Http(web.url)
    assert browser.log_in(web.link(identity)).ok
    browser.headers.update(Origin=web.url, Cookie="=".join(browser.cookies.items()[0]))
    return browser


def test_every_route_needs_a_login(web, api):
    described = api("GET /openapi.json")["paths"]
    routes = [(method, path) for path, methods in described.items() for method in methods]
    routes += [
        ("get", one.path)
        for one in (*pages.router.routes, *connect_pages.router.routes, *backup_pages.router.routes)
    ]
    routes += [("get", "/api/v1/openapi.json"), ("get", "/account"), ("get", "/audit")]
    assert len(routes) > 40
    for client in (Http(web.url), Http(web.url, web.login("link").secret)):
        for method, path in routes:
            assert client.request(method, re.sub("{.*}", "x", path)).status_code == 401, path


def test_link_logs_in_once_and_logout_ends_the_login(web, secured):
    link, browser = secured.copygate("web", "login").stdout.strip(), Http(web.url)
    assert link.startswith(f"{web.url}/login#")
    cookie = browser.log_in(link).headers["set-cookie"]
    assert {"httponly", "samesite=lax"} <= set(cookie.lower().split("; "))
    assert Http(web.url).log_in(link).status_code == 401
    copy = Http(web.url, browser.cookies.values()[0])
    assert copy("GET /login")["roles"] == ["admin"]
    assert browser.post("/logout", headers={"Origin": web.url}).ok
    copy("GET /login", 401)


def test_token_expires(web):
    client = web.api(expires_s=1)
    wait_until(lambda: client.get("/api/v1/login").status_code == 401, interval=0.2)


def test_user_manages_only_own_tokens(web, secured):
    other, own = web.login("token"), ("--identity", secured.user("tom"), "web", "token")
    made = secured.copygate_json(*own, "create", "nightly")
    assert [one["id"] for one in secured.copygate_json(*own, "list")] == [made["id"]]
    secured.copygate(*own, "revoke", other.id, status=3)
    assert Http(web.url, made["secret"])("GET /login")["user"] == "tom"
    secured.copygate("web", "token", "revoke", made["id"])
    Http(web.url, made["secret"])("GET /login", 401)


def test_identity_also_counts_on_the_unix_socket(secured):
    local = ("--mds", unix_socket(secured, secured.mds), "--identity", secured.user("una"))
    made = copygate(*local, "web", "token", "create", "x", "--json")
    assert json.loads(made.stdout)["roles"] == ["client"]
    secured.users.disable("una")
    copygate(*local, "web", "token", "create", "x", status=6)


@pytest.mark.parametrize("change", ["disable", "delete", "rotate"])
def test_removing_a_user_ends_all_logins_for_good(web, secured, change):
    identity = secured.user(change)
    clients, link = (web.api(identity), _browser(web, identity)), web.link(identity)
    assert all(client("GET /login")["user"] == change for client in clients)
    getattr(secured.users, change)(change)
    if change == "disable":
        secured.users.enable(change)
    for client in clients:
        client("GET /volumes", 401)
    assert Http(web.url).log_in(link).status_code == 401


def test_client_has_exactly_its_scope(web, secured, cluster):
    cluster.volumes.create_directory("in")
    for name in ("in/a", "inner", "base", "gone"):
        cluster.volumes.create(name, "4M")
        cluster.snapshots.create(f"{name}@s")
    cluster.volumes.delete("gone", with_snapshots=True)
    cluster.clones.create("base@s", "shared")
    carol = web.api(secured.user("carol", write=["in"], read=["base", "shared"]))
    page = carol("GET /volumes")
    assert [one["path"] for one in page["items"]] == ["/base", "/in/a", "/shared"]
    assert (page["total"], carol("GET /recycle-bin")["total"]) == (3, 0)
    assert carol("GET /volumes/base")["used"] == 0
    carol("GET /volumes/inner", 403)
    carol("GET /users", 403)
    carol("DELETE /snapshots/base@s", 403)
    carol("PATCH /limits/in/a", 403, clear=True)
    carol("PATCH /exports/in/a", 403, read_only=True)
    carol("POST /rollback", 403, snapshot="base@s", keep_current=False)
    carol("POST /flatten", 403, name="shared")
    carol("POST /volumes", 201, name="in/b", size="4M")
    carol("POST /rollback", 202, snapshot="in/a@s")
    for action, volume in (("CreateFile", "/in/b"), ("AuthorizeIo", "/in/a")):
        [record] = wait_until(lambda a=action, v=volume: _audit(secured, action=a, volume=v))
        assert (record["user"], record["via"]) == ("carol", "webserver")
    secured.users.change("carol", remove=["base"])
    carol("GET /volumes/base", 403)


def test_monitor_changes_nothing_and_opens_no_volume(web, secured, cluster):
    cluster.volumes.create("watched", "4M")
    monitor = web.api(secured.user("mona", ["monitor"]))
    assert monitor("GET /volumes/watched")["used"] is None
    assert monitor("DELETE /volumes/watched", 403)["error"]["exit_code"] == 6
    assert monitor("GET /users?search=mona")["total"] == 1


def test_login_cannot_create_lasting_access(web, secured):
    acting = secured.session.acting_as(web.login("token").secret, "copygate")
    with pytest.raises(errors.AccessError):
        Logins(acting).create("token", 60)
    with pytest.raises(errors.AccessError):
        Connection(acting).users.create("spare", roles=["admin"])


def test_only_a_gateway_can_be_a_web_server(web, secured):
    identity = secured.user("nogateway", ["monitor"])
    with web.session(identity) as session, pytest.raises(errors.AccessError, match="gateway"):
        Logins(session.acting_as(web.login("token").secret, "copygate")).current()
    secured.copygate("--identity", identity, "web", "--listen", "127.0.0.1:0", status=6)


def test_login_keeps_its_owner(web, api):
    other = web.api(owner="tenant")
    assert other("POST /volumes", 201, name="rented", size="4M")["owner"] == "tenant"
    assert other("GET /volumes")["total"] == 1
    assert api("GET /volumes?search=rented")["total"] == 0
    with pytest.raises(errors.InvalidArgumentError, match="root"):
        web.api(owner="root", password="x")  # noqa: S106


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({}, 404),
        ({"Host": "localhost:1", "Origin": "http://localhost:1"}, 404),  # an SSH tunnel
        ({"Origin": "http://127.0.0.1:1"}, 403),
        ({"Origin": "null"}, 403),
        ({"Origin": None}, 403),
        ({"Host": "other.example", "Origin": "http://other.example"}, 421),
    ],
)
def test_host_and_origin_are_checked(web, headers, status):
    response = _browser(web).delete("/api/v1/volumes/absent", headers=headers)
    assert response.status_code == status
    assert "default-src 'none'" in response.headers["content-security-policy"]


def test_large_requests_are_refused(api):
    for data in (b" " * 70_000, iter([b" " * 35_000] * 2)):
        assert api.post("/login", data=data).status_code == 413
    api("GET /volumes?search=" + "x" * 5000, 414)


def test_second_server_behind_a_proxy_limits_attempts_by_client(web, secured):
    token, public = web.login("token").secret, f"https://Storage.example:{free_port()}/a/b/"
    with Web(secured, "--behind-proxy", "--url", public) as second:

        def status(secret, address="203.0.113.1", prefix="/a/b"):
            headers = {"X-Forwarded-For": f"{secret[-3:]}, {address}"}
            return Http(second.url + prefix, secret).get("/volumes", headers=headers).status_code

        assert status(token) == status(token, prefix="") == 200
        assert {status("revoked") for _ in range(attempts.ATTEMPTS_MAX + 1)} == {401}
        assert 429 in (status(f"guess{n}") for n in range(2 * attempts.ATTEMPTS_MAX + 1))
        assert (status(token), status("guess", "203.0.113.2")) == (200, 401)
        cookie = Http(second.url).log_in(web.link()).headers["set-cookie"]
        assert {"Secure", "Path=/a/b"} <= set(cookie.split("; "))
        assert public.lower().rstrip("/") in Logins(secured.session).servers()
    wait_until(lambda: Logins(secured.session).servers() == (web.url,))
