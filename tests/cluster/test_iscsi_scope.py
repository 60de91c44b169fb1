# SPDX-License-Identifier: BSD-3-Clause
"""Commands change only the exports that they name, and copies of a disk keep its block size."""

import contextlib
import json
import socket

import copygate
import pytest
from support.iscsi import missing
from support.iscsi_service import PREFIX, reaches, secret_file
from support.process import free_address
from support.tools import RUN_FOLDER, run
from support.up import Up

from gateway.base.session import Session
from gateway.errors import BusyError, ExistsError
from gateway.iscsi.export_records import list_exports

pytestmark = pytest.mark.skipif(missing() is not None, reason=str(missing()))

HOST = "iqn.2026-11.test:x"
# A gateway waits in vain for a revision of another cluster.
NO_WAIT_FOR_REVISIONS = """
import functools
from gateway.iscsi.gateway import Gateway
Gateway.settled = functools.partialmethod(Gateway.settled, timeout_s=0)
"""


@pytest.fixture
def stack_factory(stack_factory):
    """Each stack has an open session."""

    def make():
        stack = stack_factory()
        stack.session = sessions.enter_context(stack.new_session())
        return stack

    with contextlib.ExitStack() as sessions:
        yield make


@pytest.fixture
def sites(tmp_path):
    with (
        Up(tmp_path / "here", volumes=["a:4M"]) as here,
        Up(tmp_path / "there") as there,
        Session(here.ready["mds"]) as here.session,
        Session(there.ready["mds"]) as there.session,
    ):
        yield here, there


def record_of(stack, volume):
    records = (entry.record for entry in list_exports(stack.session)[1])
    return next(r for r in records if any(lun.volume == f"/{volume}" for lun in r.luns))


def exported_block_size(stack, volume):
    copygate.Exports(stack.session).create(volume)
    return record_of(stack, volume).luns[0].block_size or 512


def test_commands_on_another_machine_add_no_gateway(stack, iscsi):
    iscsi.export("a")
    portal = free_address()
    for words in (("--acl", HOST), ("--portal", portal)):
        assert stack.copygate_json("iscsi", "export", "a", *words)["gateway"] == "g1"
    stack.copygate("iscsi", "unexport", "a")
    stack.copygate("iscsi", "export", "a", "--as-before")
    assert [(g.gateway, *g.portals) for g in record_of(stack, "a").gateways] == [("g1", portal)]
    stack.create_volume("b", "4M")
    assert copygate.Exports(stack.session).create("b", portals=[free_address()]).gateway == "g1"


def test_gateway_of_another_cluster_is_not_added(stack_factory, gateways):
    iscsi = gateways(prelude=NO_WAIT_FOR_REVISIONS)
    iscsi.daemon.start()
    other = stack_factory()
    other.create_volume("a", "4M")
    copygate.Exports(other.session).create("a", gateway="far")
    done = copygate.Exports(other.session, iscsi.folder).create("a", portals=[free_address()])
    assert done.gateway == "far"


def test_volumes_join_and_leave_a_target_only_by_name(stack):
    exports, volumes = copygate.Exports(stack.session), copygate.Volumes(stack.session)
    volumes.create("a", "4M")
    first = exports.create("a").iqn
    exports.delete("a")
    volumes.rename("a", "old")
    volumes.create("a", "4M")
    assert exports.create("a", acl=[HOST]).iqn == first
    before = record_of(stack, "a")
    with pytest.raises(ExistsError, match="access"):
        exports.create("old", as_before=True)
    exports.create("old", iqn=first)
    exports.delete("old", gateway=before.gateways[0].gateway)
    assert record_of(stack, "a") == before


def test_up_leaves_what_exists_and_keeps_its_gateway_name(tmp_path):
    def up(*volumes, options=()):
        iscsi = ("--iscsi", portal, "--run-dir", str(RUN_FOLDER / "scope"))
        return Up(tmp_path, *iscsi, *options, volumes=volumes)

    def exports(running):
        listed = json.loads(running.copygate("iscsi", "list", "--json").stdout)["exports"]
        return {
            e["luns"][0]["volume"]: (
                e["iqn"],
                e["luns"][0]["read_only"],
                [(g["gateway"], g["portals"]) for g in e["gateways"]],
            )
            for e in listed
        }

    portal, name = free_address(), tmp_path / "data" / "gateway-name"
    with up("a:8M") as running:
        assert name.read_text().strip() == socket.gethostname()
        running.copygate("iscsi", "unexport", "a")
        running.copygate("volume", "resize", "a", "16M")
    name.write_text("earlier-host-name\n")
    with up("a:8M") as running:
        running.copygate("iscsi", "export", "a", "--read-only", "--portal", free_address())
        before = exports(running)
        assert [gateway for gateway, _ in before["/a"][2]] == ["earlier-host-name"]
    with up("b:8M", "a:32M") as running:
        assert exports(running)["/a"] == before["/a"]
        assert reaches(running.ready["iscsi"]["a"]["portals"][0])
        assert reaches(portal, "b")
        size = json.loads(running.copygate("volume", "info", "a", "--json").stdout)["size"]
        assert size == 16 << 20
        for kept in ("keeps its size", "keeps its portal", "write-protected"):
            assert kept in running.answer.read_text()
    with up("b", options=["--read-only"]) as running:
        assert exports(running)["/b"][1]


def test_longest_chap_names_log_in_and_discover(iscsi, tmp_path):
    user, mutual, secret, own = "u" * 223, "m" * 223, "secret-of-alice", "secret-of-gate"
    words = ["--chap", user, "--chap-secret-file", secret_file(tmp_path, secret)]
    words += ["--mutual-chap", mutual, "--mutual-chap-secret-file", secret_file(tmp_path, own)]
    (portal,) = iscsi.export("a", *words, "--discovery-chap")["portals"]
    env = {"LIBISCSI_CHAP_USERNAME": user, "LIBISCSI_CHAP_PASSWORD": secret}
    env |= {"LIBISCSI_CHAP_TARGET_USERNAME": mutual, "LIBISCSI_CHAP_TARGET_PASSWORD": own}
    url = f"iscsi://{portal}/{PREFIX}:a/1"
    run("iscsi-readcapacity16", url, env=env)
    assert f"{PREFIX}:a" in run("iscsi-ls", f"iscsi://{portal}", env=env).stdout
    for wrong in (user[:-1], user + "u"):
        env["LIBISCSI_CHAP_USERNAME"] = wrong
        assert run("iscsi-readcapacity16", url, env=env, status=None).returncode
        assert PREFIX not in run("iscsi-ls", f"iscsi://{portal}", env=env, status=None).stdout


def test_restored_backup_has_the_block_size(stack, tmp_path):
    exports = copygate.Exports(stack.session)
    stack.create_volume("a", "4M")
    exports.create("a", block_size=4096)
    stack.copygate("backup", "create", "a", tmp_path / "target")
    exports.create("a", block_size=512)
    backups = copygate.Backups(stack.session, str(tmp_path / "target"))
    backups.restore("a", "whole")
    assert exported_block_size(stack, "whole") == 4096
    early = []
    backups.restore(
        "a", "lazy", lazy=True, on_ready=lambda: early.append(exported_block_size(stack, "lazy"))
    )
    assert early == [4096]

    (stored,) = (tmp_path / "target" / "pools").iterdir()
    stored.unlink()  # as in a backup of an earlier release
    exports.create("a", block_size=4096)
    backups.restore("a", "earlier")
    assert exported_block_size(stack, "earlier") == 4096
    stored.write_bytes(b"damaged")
    copygate.Volumes(stack.session).rename("a", "gone")
    notices = []
    backups.restore("a", "damaged", notice=notices.append)
    assert any("--4kn" in notice for notice in notices)


def test_failback_keeps_the_block_size_and_refuses_the_old_export(sites, monkeypatch):
    def replicate(source, destination, **options):
        copygate.Replication(source.session).replicate("a", destination.ready["mds"], **options)

    here, there = sites
    copygate.Exports(here.session).create("a", block_size=4096)
    replicate(here, there)
    copygate.Replication(there.session).promote("a")
    assert exported_block_size(there, "a") == 4096

    copygate.Clones(there.session).flatten("a")
    replicate(there, here)
    volumes, replication = copygate.Volumes(here.session), copygate.Replication(here.session)
    volumes.rename("a", "old")
    volumes.rename("old", "older")
    with pytest.raises(BusyError, match="/older"):
        replication.promote("a")
    replication.promote("a", "rehearsal")
    here.copygate("iscsi", "unexport", "older")
    assert volumes.accept("older")
    here.copygate("iscsi", "export", "older", "--iqn", f"{PREFIX}:salvage")
    replication.promote("a")
    assert exported_block_size(here, "a") == 4096
