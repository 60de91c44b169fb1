# SPDX-License-Identifier: BSD-3-Clause
"""Backups of a file system in S3: damaged files, outages, and a target with other keys."""

import errno
import json
from datetime import timedelta

import pytest
from support.csi import session_of
from support.fs import Shares, needs_fuse, raises_errno
from support.s3_faults import S3
from support.s3_servers import SECRET
from support.stack import temporary_stack

from gateway.base.progress import Monitor
from gateway.errors import CopygateError
from gateway.fs import salvage
from gateway.fs.backup import Backups
from gateway.fs.data import objects
from gateway.fs.data.backend import PassingError

pytestmark = needs_fuse


@pytest.fixture(scope="module")
def s3(tmp_path_factory):
    with S3(tmp_path_factory.mktemp("s3")) as server, pytest.MonkeyPatch.context() as patch:
        for name, value in server.environment.items():
            patch.setenv(name, value)
        yield server


@pytest.fixture(scope="module")
def shares(s3, tmp_path_factory):
    with temporary_stack(tmp_path_factory.mktemp("stack")) as stack, Shares(stack) as made:
        stack.env |= s3.environment
        made.service().start()
        yield made


def object_with(s3, content):
    [name] = [name for name in s3.objects("data") if s3.get(name) == content]
    return name


def lose(s3, content):
    s3.delete(object_with(s3, content))


def test_damaged_files_are_named_and_the_others_are_saved(shares, s3, tmp_path):
    shares.fs("create", "shared", "--data", s3.url("data"))
    point, target = shares.mount("shared"), tmp_path / "to"
    for name in ("good", "early", "late", "trashed"):
        (point / name).write_text(name)
    (point / "trashed").unlink()
    with session_of(shares.stack) as cluster:
        backups = Backups(cluster, str(target))

        def back_up():
            made = backups.create("shared", Monitor(), full=True)
            backups.prune(made, 1)
            return made

        back_up()
        s3.inject("corrupt", on="GET", name="/000000/")
        whole = back_up()
        assert (backups.list(), whole.damaged, whole.damaged_deleted) == ((whole,), 0, 0)

        for code in ("NoSuchBucket", "AccessDenied"):
            rule = s3.inject("error", on="GET", name="/000000/", times=None, code=code)
            with pytest.raises(CopygateError):
                back_up()
            rule.remove()

        lose(s3, b"trashed")
        saved = shares.fs("backup", "shared", target, "--full")
        assert (saved["damaged_files"], saved["damaged_deleted_files"]) == ([], ["/trashed"])
        lose(s3, b"early")
        has_late = back_up()
        lose(s3, b"late")
        back_up()
        last = back_up()
        kept = [whole.id, saved["backup"]["id"], has_late.id, last.id]
        assert [one.id for one in backups.list()] == kept
        assert (last.damaged, last.damaged_deleted) == (2, 1)

    manifest = json.loads((target / "filesystems/shared" / last.id / "manifest").read_text())
    assert manifest["format"] != 1  # the only one that earlier releases restore
    restored = shares.fs("restore", target, "shared", "copy", status=10)
    assert (restored["name"], restored["damaged_files"]) == ("copy", ["/early", "/late"])
    copy = shares.mount("copy")
    assert (copy / "good").read_text() == "good"
    with raises_errno(errno.EIO):
        (copy / "early").read_bytes()


def test_unreadable_object_costs_one_file_and_an_outage_the_backup(
    shares, s3, tmp_path, monkeypatch
):
    shares.fs("create", "refused", "--data", s3.url("data"))
    point, target = shares.mount("refused"), tmp_path / "to"
    for name in ("intact", "unlucky"):
        (point / name).write_text(name)
    unlucky = object_with(s3, b"unlucky")
    rule = s3.inject("error", on="GET", name=unlucky, times=None, code="InvalidObjectState")
    assert shares.fs("backup", "refused", target, status=10)["damaged_files"] == ["/unlucky"]
    checked = shares.stack.copygate("fs", "check", "refused", "--deep", status=10)
    assert ("damaged: /unlucky" in checked.stdout, "archive" in checked.stderr) == (True, True)
    rule.remove()

    rule = s3.inject("error", on="GET", name="/000000/", times=None, code="KMS.DisabledException")
    shares.fs("backup", "refused", target, status=8)
    shares.fs("check", "refused", "--deep", status=8)
    rule.remove()

    for name in ("PATIENCE", "FIRST_PATIENCE"):
        monkeypatch.setattr(objects, name, timedelta(0))
    with session_of(shares.stack) as cluster:
        backups = Backups(cluster, str(target))
        assert len(backups.list()) == 1
        s3.inject("error", on="GET", name=unlucky, times=2)  # ends when the first read gives up
        assert not backups.create("refused", Monitor(), full=True).damaged
        s3.inject("error", on="GET", name=unlucky, times=None)
        assert backups.create("refused", Monitor(), full=True).damaged == 1
        monkeypatch.setattr(salvage, "UNANSWERED_MAX", 0)
        with pytest.raises(PassingError):
            backups.create("refused", Monitor(), full=True)
    s3.clear()


def test_target_with_a_profile_gets_other_keys_than_the_data(shares, s3, tmp_path, monkeypatch):
    shares.fs("create", "empty", "--data", s3.url("empty"))
    with S3(tmp_path / "other") as other:
        other.keys = {"offsite"}
        config = tmp_path / "config"
        config.write_text(
            f"[profile offsite]\nendpoint_url={other.endpoint}\n"
            f"aws_access_key_id=offsite\naws_secret_access_key={SECRET}\n"
        )
        [key] = s3.keys
        monkeypatch.setattr(shares.stack, "env", dict(shares.stack.env))
        shares.stack.env |= {"AWS_CONFIG_FILE": str(config), "AWS_ACCESS_KEY_ID": key}
        shares.stack.env["AWS_SECRET_ACCESS_KEY"] = SECRET
        back_up = ("backup", "empty", other.url("to"), "--profile", "offsite")
        shares.fs(*back_up, status=2)
        assert not other.objects()
        shares.fs(*back_up, "--no-encryption")
        place = ("--data", s3.url("restored"))
        shares.fs("restore", other.url("to"), "empty", "again", "--profile", "offsite", *place)
        assert other.objects("to")
        assert s3.objects("restored")
        assert not s3.objects("to") | other.objects("restored")
