# SPDX-License-Identifier: BSD-3-Clause
"""Starting the web server, and its logins when the cluster changes."""

import re
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor, as_completed
from importlib.metadata import version

import pytest
from support.process import free_address, tcp_accepts
from support.stack import Stack, hanging
from support.tools import copygate, run
from support.up import Up
from support.waiting import wait_until
from support.web import Http, Web

from gateway.api import join
from gateway.api.logins import Logins
from gateway.api.volumes import Volumes
from gateway.errors import ConfigError
from gateway.proto import security_pb2 as sec
from gateway.rpc.endpoint import Endpoint
from gateway.web.settings import Settings
from gateway.web.site import SLOW_MAX

PASSWORD = {"name": "admin", "password": "correct horse battery"}


def test_up_prints_a_link_and_takes_its_server_along(tmp_path):
    with Up(tmp_path, "--web", free_address()) as up:
        browser = Http(up.ready["web"])
        browser("GET /volumes", 401)
        assert browser.log_in(up.ready["web_login"]).ok
        wait_until(lambda: "Healthy" in browser.get("/").text, "a healthy cluster")
        assert up.uri in browser.get("/connect/disk?via=nbd").text
        up.daemon.kill()
        wait_until(lambda: not tcp_accepts(int(browser.url.rpartition(":")[2])))
        log = up.answer.stat()
        up.daemon.environment["JOURNAL_STREAM"] = f"{log.st_dev}:{log.st_ino}"
        up.daemon.start()
        assert up.ready["web_login"] is None
        assert browser("GET /volumes")["total"] == 1


def test_up_fails_if_the_port_is_taken(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        done = copygate("up", "--data", tmp_path, "--no-chunkserver", "--web", address, status=1)
    assert "in use" in done.stderr


@pytest.mark.parametrize(
    "options",
    [
        {"listen": Endpoint("203.0.113.1", 80)},
        {"listen": Endpoint("::", 80)},
        {"behind_proxy": True},
        {"tls_key": "key.pem"},
        {"given_url": "https://a.example"},
        {"given_url": "https://a.example/../b", "behind_proxy": True},
        {"given_url": "https://user@a.example", "behind_proxy": True},
        {"given_url": "https://[1.2]", "behind_proxy": True},
    ],
)
def test_unsafe_or_invalid_settings_are_refused(options):
    with pytest.raises(ConfigError):
        Settings(**{"listen": Endpoint("127.0.0.1", 80)} | options)


def test_server_option_before_a_subcommand_is_refused(stack, tmp_path):
    url = "https://a.example"
    for command in (["login"], ["token", "create", "t"]):
        assert "--url" in stack.copygate("web", "--url", url, *command, status=2).stderr
    config = tmp_path / "web.toml"
    config.write_text(f'[web]\nurl = "{url}"\nbehind_proxy = true\n')
    assert stack.copygate("--config", config, "web", "login", "--url", url).stdout.startswith(url)


def test_requests_that_wait_for_a_chunkserver_leave_threads_for_others(stack):
    with Web(stack) as web, web.session() as session, ThreadPoolExecutor(3 * SLOW_MAX) as pool:
        volumes, token = Volumes(session), web.login("token").secret
        volumes.create("v", "4M")
        with volumes.open("v", "r+b") as file:
            file.write(b"data")
        with hanging(*stack.chunkservers):
            calls = [Http(web.url, token).get for _ in range(3 * SLOW_MAX)]
            waiting = [pool.submit(call, "/api/v1/volumes/v") for call in calls]
            assert any("too many requests" in one.result().text for one in as_completed(waiting))
            assert Http(web.url, token).get("/").ok
        assert {one.result().status_code for one in waiting} == {200, 503}
        assert Http(web.url, token)("GET /volumes/v")["used"] > 0


def test_https_works_with_files_from_windows(stack, tmp_path):
    cert, key, authority = (tmp_path / name for name in ("cert.pem", "key.pem", "trusted.pem"))
    request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=web -addext subjectAltName=IP:127.0.0.1"
    run("openssl", *request.split(), "-keyout", key, "-out", cert)
    authority.write_text(cert.read_text())
    for file in (cert, key):
        file.write_text(file.read_text(), encoding="utf-16", newline="\r\n")
    stack.copygate("web", "--listen", "127.0.0.1:0", "--tls-cert", cert, status=2)
    with Web(stack, "--tls-cert", cert, "--tls-key", key) as web:
        browser = Http(web.url.replace("http", "https"))
        browser.verify = str(authority)
        assert "Secure" in browser.log_in(web.link()).headers["set-cookie"]
        assert browser("GET /login")["kind"] == "browser"


def test_renewed_certificate_is_served_and_a_damaged_one_is_not(stack, tmp_path):
    def renew(*kind):
        request = ("req", "-x509", "-newkey", *kind, "-nodes", "-subj", "/CN=web", "-keyout", "-")
        file.write_text(text := run("openssl", *request).stdout)
        return text[text.index("-----BEGIN CERTIFICATE") :]

    def served():
        return ssl.get_server_certificate(("127.0.0.1", web.port))

    file = tmp_path / "identity.pem"
    first = renew("rsa:2048")
    with Web(stack, "--tls-cert", file) as web:
        file.write_text(first)  # without its key
        wait_until(lambda: served() == first and "previous certificate" in web.log.read_text())
        second = renew("ec", "-pkeyopt", "ec_paramgen_curve:P-256")
        wait_until(lambda: served() == second, interval=0.2)


def test_page_reveals_nothing_without_a_login(stack):
    def answers():
        stranger = Http(web.url)
        stranger.cookies["any"] = "cookie"
        yield from (stranger.get(path) for path in ("/", "/login", "/missing", "/api/v1/status"))
        yield from (Http(web.url, "cgw_wrong").get(path) for path in ("/", "/api/v1/status"))
        yield Http(web.url).log_in("cgw_wrong")
        yield Http(web.url).post("/login/password", json=PASSWORD)

    with Web(stack) as web:
        name = re.search(r'id="cluster">(\S+) \((\w+)\)', web.api().get("/").text)
        found = [*answers()]
        stack.mds.stop()
        found += answers()
        assert {401, 503} <= {one.status_code for one in found}
        for fact in (*name.groups(), stack.grpc_port, version("copygate")):
            assert not [one.url for one in found if re.search(rf"\b{fact}\b", one.text)], fact
        assert str(stack.grpc_port) in web.log.read_text().partition("cannot check a login")[2]


def test_login_of_a_plain_caller_ends_with_plain_connections(web, secured):
    def allow_plain(*lines):
        request = sec.SetPolicyRequest(allow_plain=lines)
        join.call(secured.session, "SetPolicy", request, sec.SecurityState)

    allow_plain("any")
    plain = web.api("none")
    assert plain("GET /login")["user"] == "(plain)"
    allow_plain()
    plain("GET /login", 401)


def test_restored_metadata_revives_no_login(stack, tmp_path):
    data = ("--data", stack.folder / "mds")
    with Web(stack) as web:
        old = web.api()
        stack.copygate("web", "password", "set", stdin=PASSWORD["password"].encode())
        stack.copygate("mds", *data, "backup", tmp_path / "backup")
        old("POST /volumes", 201, name="later", size="4M")
        stack.mds.stop()
        old("GET /login", 503)
        stack.copygate("mds", *data, "restore", "--set-aside", tmp_path / "backup")
        stack.mds.start()
        wait_until(lambda: old.get("/").status_code == 401, interval=0.2)
        assert web.api().get("/").status_code == 200
        assert Http(web.url).post("/login/password", json=PASSWORD).status_code == 401


def test_login_survives_a_failover(etcd, tmp_path):
    options = ("--etcd-prefix", "web-failover", "--leader-lease", "60")
    with Stack(tmp_path, etcd=etcd.endpoints, mds_options=options) as stack, Web(stack) as web:
        api = web.api()
        api("POST /volumes", 201, name="kept", size="4M")
        with web.session() as session:
            Logins(session).set_password(PASSWORD["password"])
            leader = session.client._servers.current
        stack.metadata_servers[web.grpc.split(",").index(leader)].stop()
        wait_until(lambda: api.get("/api/v1/volumes").ok, interval=0.2)
        assert api("GET /volumes")["total"] == 1
        assert Http(web.url).post("/login/password", json=PASSWORD).ok
