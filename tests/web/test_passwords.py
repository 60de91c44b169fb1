# SPDX-License-Identifier: BSD-3-Clause
"""Passwords and cookies, through the commands and the web server."""

import json
import os
import pty
import subprocess

import pytest
from support.tools import COPYGATE
from support.web import Http, Web

from gateway.api.logins import Logins
from gateway.errors import AccessError
from gateway.mds.security.passwords import ADDRESS_FAILURES_MAX

RIGHT, OTHER = "correct h\u00f6rse battery", "another long phrase"


def _set(web, identity=None):
    with web.session(identity) as session:
        Logins(session).set_password(RIGHT)


def _log_in(web, name, password=RIGHT, status=200, **headers):
    browser = Http(web.url)
    response = browser.post(
        "/login/password", json={"name": name, "password": password}, headers=headers
    )
    assert response.status_code == status, response.text
    browser.headers["Origin"] = web.url
    return browser


def test_password_has_the_present_scope_and_is_audited_without_secrets(web, secured, cluster):
    cluster.volumes.create("pams", "4M")
    cluster.volumes.create("not-pams", "4M")
    own = ("--identity", secured.user("pam", read=["pams"]), "web", "password")
    _log_in(web, "pam", status=401)
    made = secured.copygate_json(*own, "set", stdin=f"{RIGHT}\r\n".encode("utf-8-sig"))
    assert made["expires"][:16] == secured.users.get("pam").expires.isoformat()[:16]
    _log_in(web, "pam", OTHER, 401)
    _log_in(web, OTHER, "typed into the wrong field", 401)
    browser = _log_in(web, "pam")
    assert [one["path"] for one in browser("GET /volumes")["items"]] == ["/pams"]
    browser("DELETE /volumes/pams", 403)
    secured.users.change("pam", remove=["pams"])
    browser("GET /volumes/pams", 403)
    browser("PUT /password", 403, password=OTHER, current=OTHER)
    browser("PUT /password", 400, password="\ud800" * 12, current=RIGHT)
    browser("PUT /password", password=OTHER, current=RIGHT)
    secured.copygate(*own, "remove")
    browser("GET /login", 401)
    secured.copygate(*own, "remove", status=3)

    audit = (secured.folder / "mds/audit.log").read_text()
    for text in (audit, secured.mds.log.read_text(), web.log.read_text()):
        assert not any(secret in text for secret in ("rse battery", OTHER, "argon2"))
    records = [one for one in map(json.loads, audit.splitlines()) if one.get("login_of") == "pam"]
    assert [(one["event"], one["action"]) for one in records] == [
        ("refusal", "LogIn"), ("change", "LogIn"), ("refusal", "SetPassword"),
    ]  # fmt: skip
    assert {one["arguments"]["client_address"] for one in records} == {"127.0.0.1"}


@pytest.mark.parametrize("change", ["disable", "delete", "rotate", "rejoin"])
def test_password_ends_with_the_identity(web, secured, tmp_path, change):
    name = f"password-{change}"
    _set(web, secured.user(name, ["monitor"]))
    browser = _log_in(web, name)
    if change == "rejoin":
        secured.users.rotate(name, graceful=True, output=tmp_path / "new")
    else:
        getattr(secured.users, change)(name)
    if change == "disable":
        secured.users.enable(name)
    if change == "delete":
        secured.users.create(name, roles=["admin"], output=tmp_path / "new")
    browser("GET /login", 401)
    _log_in(web, name, status=401)


def test_servers_of_one_cluster_share_logins_and_limits(web, secured):
    _set(web, secured.user("sam", ["monitor"]))
    with Web(secured, "--behind-proxy", "--url", "http://a.example") as second:
        client = Http(second.url)
        client.cookies = _log_in(web, "sam").cookies
        assert client("GET /login")["user"] == "sam"
        with web.session() as session:  # as a third server
            for _ in range(ADDRESS_FAILURES_MAX):
                with pytest.raises(AccessError, match="wrong"):
                    Logins(session).log_in("sam", OTHER, "203.0.113.5")
        body, headers = {"name": "sam", "password": OTHER}, {"X-Forwarded-For": "203.0.113.5"}
        answers = [
            Http(second.url).post("/login/password", json=body, headers=headers) for _ in "123"
        ]
        assert answers[-1].status_code == 429
        _log_in(second, "sam", **{"X-Forwarded-For": "203.0.113.6"})


def test_forged_requests_neither_log_in_nor_change_a_password(web, secured):
    identity = secured.user("fred", ["monitor"])
    browser = Http(web.url)
    browser.log_in(web.link(identity))
    for origin in ("http://other.example", "null", None):
        sent = browser.put("/api/v1/password", json={"password": RIGHT}, headers={"Origin": origin})
        assert sent.status_code == 403
    _set(web, identity)
    _log_in(web, "fred", status=403, Origin="http://other.example")


def test_two_clusters_with_one_url_keep_their_logins(web, stack):
    with Web(stack, "--url", web.url) as other:
        first, second = Http(web.url), Http(other.url)
        second.cookies = first.cookies
        first.log_in(web.link())
        assert second("GET /login", 401)["error"]["message"] == "not logged in"  # no failed guess
        assert second.post("/login", json={"link": other.link()}, headers={"Origin": other.url}).ok
        assert (first("GET /login")["user"], second("GET /login")["user"]) == ("admin", "(plain)")


def test_password_is_read_from_a_file_or_a_prompt(web, secured, tmp_path):
    own = ("--identity", str(secured.user("tty", ["monitor"])), "web", "password", "set")
    (tmp_path / "file").write_text(f"{RIGHT}\n", encoding="utf-16", newline="\r\n")
    secured.copygate(*own, "--password-file", tmp_path / "file")
    _log_in(web, "tty")
    secured.copygate(*own, stdin=b"short\n", status=2)
    main, terminal = pty.openpty()
    argv = [
        "setsid",
        "--ctty",
        COPYGATE,
        "--mds",
        secured.mds_address,
        "--mds-grpc",
        web.grpc,
        *own,
    ]
    with subprocess.Popen(argv, stdin=terminal, stderr=terminal, stdout=terminal) as command:
        os.close(terminal)
        shown = b""
        for prompt in (b"for tty:", b"confirmation:"):
            while prompt not in shown:
                shown += os.read(main, 1024)
            os.write(main, f"{OTHER}\n".encode())
    assert command.returncode == 0
    assert OTHER.encode() not in shown + os.read(main, 1024)
    os.close(main)
    _log_in(web, "tty", OTHER)


def test_only_name_of_a_cluster_without_users_works_in_any_case(stack):
    with Web(stack) as web, web.session() as session:
        Logins(session).set_password(RIGHT)
        assert Logins(session).log_in("Admin", RIGHT, "127.0.0.1").roles == ("admin",)
