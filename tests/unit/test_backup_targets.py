# SPDX-License-Identifier: BSD-3-Clause
"""Names of targets, file systems without hard links, and S3 settings against a loopback server."""

import contextlib
import errno
import json
import os
import stat
import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest
from support.s3_faults import S3

from gateway.backup import s3_settings
from gateway.backup.repository import Repository
from gateway.backup.s3_settings import INSTANCE_CREDENTIALS
from gateway.backup.store import UnansweredError
from gateway.backup.target import Target
from gateway.config.environment import check_backup_variables
from gateway.daemon import installation
from gateway.errors import AccessError, ConfigError, InvalidArgumentError, UnsupportedError
from gateway.health import health
from gateway.setup.actions import Actions


class Handler(BaseHTTPRequestHandler):
    """An S3 service without bulk delete, and the metadata service of an instance."""

    def answer(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.seen.append((self.command, self.path, self.headers.get("Authorization", "")))
        status, body = 200, "role"
        if self.path.endswith("/role"):
            keys = {"AccessKeyId": "instance", "SecretAccessKey": "s", "Token": "t"}
            body = json.dumps(keys | {"Expiration": "2099-01-01T00:00:00Z"})
        elif self.command == "POST":
            status = 501
        elif self.path.endswith("/denied"):
            status, body = 403, "<Error><Code>AccessDenied</Code><Message>No.</Message></Error>"
        elif "list-type" in self.path:
            time = "<LastModified>2026-01-01T00:00:00Z</LastModified>"
            keys = ("pieces/", "pieces/a/", "pieces/a/b", "pieces/c/")
            rows = "".join(f"<Contents><Key>{k}</Key><Size>0</Size>{time}</Contents>" for k in keys)
            body = f"<ListBucketResult>{rows}</ListBucketResult>"
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        # As Swift answers a write that another one overtook.
        attempts = sum(path == self.path for _, path, _ in self.server.seen)
        if not (self.path.endswith("/no-etag") or ("/overtaken" in self.path and attempts < 3)):
            self.send_header("ETag", '"1"')
        self.end_headers()
        self.wfile.write(body.encode())

    do_GET = do_PUT = do_POST = do_DELETE = answer  # noqa: N815

    def log_message(self, *_):
        pass


@pytest.fixture
def seen(monkeypatch, tmp_path):
    """The requests to a loopback server, which is the S3 endpoint and the metadata endpoint."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.seen = []
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        for name in [name for name in os.environ if name.startswith(("AWS_", "COPYGATE_S3"))]:
            monkeypatch.delenv(name)
        for name in ("AWS_ENDPOINT_URL", "AWS_METADATA_ENDPOINT"):
            monkeypatch.setenv(name, f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("HOME", str(tmp_path))
        yield server.seen
        server.shutdown()


@pytest.fixture
def keys(seen, monkeypatch):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test\r\n")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test\n")
    return seen


@pytest.mark.parametrize(
    "url", ["", " ", "me@nas:/b", "nas:b", "s3:b/p", "s3//b", r"\\nas\b", "~/b", "$DIR/b", "b\n"]
)
def test_target_is_refused_unless_it_is_meant_as_a_directory(url, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(InvalidArgumentError):
        Target(url, create=True)
    assert not list(tmp_path.iterdir())


def test_one_creator_wins_without_hard_links_or_directory_sync(tmp_path, monkeypatch):
    def link(*_):
        raise OSError(errno.EPERM, "no links")

    def fsync(descriptor):
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            raise OSError(errno.EINVAL, "as on SMB")

    monkeypatch.setattr(os, "link", link)
    monkeypatch.setattr(os, "fsync", fsync)
    with ThreadPoolExecutor(8) as pool:
        ids = pool.map(lambda _: Repository(Target(str(tmp_path)), None, create=True).id, range(8))
        assert len(set(ids)) == 1
    assert [path.name for path in tmp_path.iterdir()] == ["copygate-backups.json"]


def test_missing_credentials_are_reported_before_a_client_exists(seen, monkeypatch):
    monkeypatch.setattr("gateway.backup.target.Clients", lambda *_, **__: pytest.fail("a client"))
    with pytest.raises(ConfigError, match="no S3 credentials"):
        Target("s3://bucket")
    assert not seen


def test_instance_credentials_are_used_on_request(seen, monkeypatch):
    monkeypatch.setenv(INSTANCE_CREDENTIALS, "1")
    Target("s3://bucket").put("a", b"")
    assert "Credential=instance/" in seen[-1][2]


def test_profile_supplies_keys_and_region(seen, monkeypatch, tmp_path):
    (tmp_path / ".aws").mkdir()
    (tmp_path / ".aws/config").write_text("[profile b]\nregion = north\n")
    (tmp_path / ".aws/credentials").write_text("[b]\naws_access_key_id=p\naws_secret_access_key=s")
    monkeypatch.setenv("AWS_PROFILE", "b")
    Target("s3://bucket").put("a", b"")
    assert "Credential=p/" in seen[0][2]
    assert "/north/" in seen[0][2]


def test_named_profile_is_not_mixed_with_the_variables(keys, monkeypatch, tmp_path):
    endpoint = os.environ["AWS_ENDPOINT_URL"]
    (tmp_path / ".aws").mkdir()
    (tmp_path / ".aws/config").write_text(f"[profile b]\nendpoint_url={endpoint}\n[profile none]")
    (tmp_path / ".aws/credentials").write_text(
        "".join(f"[{name}]\naws_access_key_id=p\naws_secret_access_key=s\n" for name in "bc")
    )
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", f"{endpoint}/other")
    monkeypatch.setenv("AWS_REGION", "north")
    monkeypatch.setenv("AWS_SKIP_SIGNATURE", "true")
    Target("s3://bucket", profile="b").put("a", b"")
    [(_, path, authorization)] = keys
    assert path == "/bucket/a"
    assert "Credential=p/" in authorization
    assert "/us-east-1/" in authorization
    assert "amazonaws" in Target("s3://bucket", profile="c").place  # it sends no request
    for name in ("none", "absent"):
        with pytest.raises(ConfigError, match=name):
            Target("s3://bucket", profile=name)


OWN = "http://127.0.0.1:1"
NESTED = f"s3 =\n  addressing_style = path\n  endpoint_url = {OWN}\n"


@pytest.mark.parametrize(
    ("config", "endpoint"),
    [
        (f"[profile b]\nservices = x\nendpoint_url = {OWN}/all\n[services x]\n{NESTED}", OWN),
        (f"[profile b]\n{NESTED}", OWN),
        (f'[profile "b"]\nendpoint_url = {OWN}', OWN),
        (f"[profile b]\nservices = x\n[services x]\nsqs =\n  endpoint_url = {OWN}", None),
        ("[profile b]\nuse_fips_endpoint = false", None),
        (f"[profile b]\nservices = y\n[services x]\n{NESTED}", ConfigError),
        (f"[profile b]\nservices = x\n[services x]\ns3 =\nendpoint_url = {OWN}", ConfigError),
        (f"[profile b]\nendpoint-url = {OWN}", ConfigError),
        (f"[profile b]\noutput = json\n  endpoint_url = {OWN}", ConfigError),
        (f"[profile misspelt]\nendpoint_url = {OWN}", ConfigError),
        (f"endpoint_url = {OWN}", ConfigError),
    ],
)
@pytest.mark.usefixtures("keys")
def test_profiles_endpoint_is_never_replaced_by_amazons(config, endpoint, monkeypatch, tmp_path):
    """Only the settings are loaded, so no request is sent."""
    (tmp_path / "config").write_text(config)
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_PROFILE", "b")
    assert s3_settings.load(None, None).endpoint == os.environ["AWS_ENDPOINT_URL"]
    monkeypatch.delenv("AWS_ENDPOINT_URL")
    if endpoint is ConfigError:
        with pytest.raises(ConfigError):
            s3_settings.load(None, None)
        return
    assert s3_settings.load(None, None).endpoint == endpoint
    (tmp_path / ".aws").mkdir()
    (tmp_path / ".aws/credentials").write_text("[b]\naws_access_key_id=p\naws_secret_access_key=s")
    wanted = endpoint or s3_settings.amazon("us-east-1")
    assert s3_settings.of_profile("b", None, None).endpoint == wanted
    (tmp_path / "config").unlink()
    with pytest.raises(ConfigError, match="AWS_CONFIG_FILE"):
        s3_settings.load(None, None)


def test_new_bucket_needs_a_key_or_the_choice_of_none(tmp_path, monkeypatch):
    with S3(tmp_path) as s3:
        for name, value in s3.environment.items():
            monkeypatch.setenv(name, value)
        plain = Target(s3.url("plain"))
        with pytest.raises(ConfigError, match="need an encryption key"):
            Repository(plain, None, create=True)
        with pytest.raises(ConfigError, match="exclude each other"):
            Repository(plain, bytes(32), create=True, no_encryption=True)
        assert not s3.objects()
        assert Repository(plain, None, create=True, no_encryption=True).is_new
        assert not Repository(plain, None, create=True).is_new
        assert Repository(Target(s3.url("secret")), bytes(32), create=True).is_new


def test_setup_refuses_a_new_bucket_without_a_key(monkeypatch):
    actions, values = object.__new__(Actions), {"target": "s3://bucket"}
    monkeypatch.setattr(Actions, "_list_bucket", lambda *_: False)  # it needs systemd
    with pytest.raises(ConfigError, match="need an encryption key"):
        actions.try_backup(values)
    actions.try_backup(values | {"key_file": "/key"})
    server = SimpleNamespace(kind="mds", host="node2", version=installation.THIS.version)
    monkeypatch.setattr("gateway.setup.actions.session", contextlib.nullcontext)
    monkeypatch.setattr(health, "status", lambda _: SimpleNamespace(daemons=[server]))
    actions.try_backup(values | {"no_encryption": True})
    server.version = "0.7.0"  # its services would not start with the new key
    with pytest.raises(UnsupportedError, match="node2"):
        actions.try_backup(values | {"no_encryption": True})
    monkeypatch.setattr(Actions, "_list_bucket", lambda *_: True)
    actions.try_backup(values)


def test_endpoint_option_overrides_every_variable(keys, monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", os.environ["AWS_ENDPOINT_URL"] + "/other")
    Target("s3://bucket", endpoint=os.environ["AWS_ENDPOINT_URL"] + "\n").put("a", bytes(1 << 20))
    assert [path for _, path, _ in keys] == ["/bucket/a"]


@pytest.mark.usefixtures("keys")
def test_errors_are_short():
    with pytest.raises(AccessError) as denied:
        Target("s3://bucket").get("denied")
    assert denied.value.message == "the backup target denied permission to read: AccessDenied: No"
    bare = os.environ["AWS_ENDPOINT_URL"].removeprefix("http://")
    with pytest.raises(UnansweredError, match="does not use TLS"):
        Target("s3://bucket", endpoint=bare).get("a", first=True)
    with pytest.raises(ConfigError, match="not a valid S3 endpoint"):
        Target("s3://bucket", endpoint="http://127.0.0.1:port")


def test_objects_are_deleted_singly_without_bulk_delete(keys):
    target = Target("s3://bucket")
    target.delete(["a", "b"])
    target.delete(["c"])
    assert [method for method, _, _ in keys] == ["POST", "DELETE", "DELETE", "DELETE"]


@pytest.mark.usefixtures("keys")
def test_folder_markers_are_not_listed():
    assert [found.name for found in Target("s3://bucket").list("pieces")] == ["pieces/a/b"]


@pytest.mark.parametrize("name", ["KEY_FILE", "BACKUP_KEY_FILE", "BACKUP_CREATE_KYE_FILE"])
def test_misspelt_key_variable_is_refused_only_without_a_key(name, monkeypatch):
    right = "COPYGATE_BACKUP_CREATE_KEY_FILE"
    monkeypatch.setenv(f"COPYGATE_{name}", "key")
    with pytest.raises(ConfigError, match="would not be encrypted"):
        list(check_backup_variables([right], right))
    assert any(name in warning for warning in check_backup_variables([right], None))


@pytest.mark.parametrize("size", [1, 1 << 20])
def test_overtaken_write_is_repeated(keys, size):
    Target("s3://bucket").put("overtaken", bytes(size))
    assert [command for command, _, _ in keys] == ["PUT"] * 3
    with pytest.raises(UnansweredError, match="the reply is not S3"):
        Target("s3://bucket").put("no-etag", bytes(size))
