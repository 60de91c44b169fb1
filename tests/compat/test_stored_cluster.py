# SPDX-License-Identifier: BSD-3-Clause
"""The current build opens everything in a secured cluster that a release wrote.

Each tests/golden/cluster-COMMIT.tar.xz has identities, CSI records and a file system. From 40912317
on, it also has shadow files, iSCSI exports, a Ceph link and web tokens. From a93e1b36 on, it also
has patches, volume descriptions, a staged and a moved file system, a password and the daily
report's history. From de8bc43a on, it also has a backup of file metadata with a deleted directory.
From 266153f2 on, it also has the report of a failing disk.

To write an archive, copy this file and the helpers that you have changed into a built checkout of
the release, and run as root:

    PYTHONPATH=tests unshare --uts --mount sh -c \\
        'hostname stored && mount -t tmpfs none /sys/dev/block && mount -t tmpfs none /run &&
        .venv/bin/python -P -m compat.test_stored_cluster ARCHIVE'

The mounts keep the IDs of the machine and its disk out of the archive.

To write an existing archive again, take those files from the commit that added the archive.

The keys in the archives protect nothing else. Their trash expires from July 2036, and their
certificates, tokens and passwords from December 2036.
"""

import json
import shutil
import sys
import tempfile
from pathlib import Path

import pytest
from compat import exports, file_tree, patches, report_history, shadows, staged_files
from gateway.proto.csi_records_pb2 import StagedRecord
from support import smart
from support.csi import MIB, block, controller, mount, status
from support.forked import copygate_after
from support.fs import Shares, needs_fuse
from support.secured import SecuredStack, unix_socket
from support.tools import ROOT, run
from support.waiting import wait_until
from support.web import Http, Web

from gateway.api import join
from gateway.api.logins import Logins
from gateway.base.session import Session
from gateway.csi.catalog import Catalog
from gateway.csi.publications import Publications
from gateway.csi.staged import StagedVolumes
from gateway.errors import AccessError, FencedError
from gateway.fs.data.volume import read_claim, write_claim
from gateway.fs.manage import open_link
from gateway.fs.service import home
from gateway.library.connection import Connection
from gateway.security.identity import VARIABLE, Identity

# Newest first: pytest groups the tests of a cluster by the index of its parameter.
ARCHIVES = ("2a18b7a1", "266153f2", "de8bc43a", "a93e1b36", "40912317", "f637c743")
DATA_FORMATS = dict.fromkeys(ARCHIVES, 4) | {"40912317": 3, "f637c743": 2}
STORED = (
    *("mds", "mds-backup", "chunkserver", "fs-0", "fs-1", "identities", "staged", "backups", "key"),
    *("answers.json", "metadata-backups", exports.POOL_FILE, staged_files.BUCKET_FILE),
)
SMALL_LOG = ("--wal-size", "64M")
TEN_YEARS_S = 10 * 365 * 86400
PASSWORD = "stored in an archive"  # noqa: S105
# A recovery first waits for clients and further chunkservers, and this cluster has none.
SHORT_RECOVERY = """
import functools
from gateway.mds.config import MdsConfig
from gateway.mds.rebuild import recover
MdsConfig.__init__ = functools.partialmethod(MdsConfig.__init__, lease_s=2)
recover.GATHER_MS = 0
"""


def write(stack, volume, data):
    with Connection(stack.session).volumes.open(volume, "r+b") as file:
        file.write(data)


def read(stack, volume):
    with Connection(stack.session).volumes.open(volume) as file:
        return file.read(4)


def publications(stack):
    return Publications(Catalog(stack.session, "kubernetes"))


def staged_record(stack, volume):
    return StagedRecord(
        volume_id=volume,
        path="/staged",
        capability=mount("ext4", "noatime"),
        grant=publications(stack).grant(volume, "a"),
        complete=True,
        targets={"/pod": {"capability": mount("ext4"), "read_only": True}},
    )


def start_file_service(shares, *options):
    service = shares.service(*options)
    service.environment[VARIABLE] = str(shares.stack.identities / "files")
    service.start()


def backup_options(stack, kind):
    return ("--key-file", stack.folder / "key") if kind == "encrypted" else ()


def moved_record(stack):
    with open_link(stack.session, "moved") as link:
        return link.describe().file_system


def volume_list(stack):
    listed = stack.copygate_json("volume", "list", "--recursive")
    return {one["path"]: [one["id"], one.get("size")] for one in listed}


# ---- What the release does


def store_users(stack):
    local = Session(unix_socket(stack, stack.mds), identity=str(stack.admin))
    join.renew(local, Identity(stack.admin))  # it was issued with the default lifetime
    for name in ("own", "readable", "secret"):
        stack.create_volume(name, "1M")
        write(stack, name, name.encode())
    stack.user("alice", write=["own"], read=["readable"])
    stack.user("disabled", write=["own"])
    stack.users.disable("disabled")
    stack.user("rotated", write=["own"])
    stack.users.rotate("rotated")
    return stack.copygate_json("user", "list")


def store_csi_records(stack):
    with controller(stack) as driver:
        for node in "ab":
            publications(stack).register(node)
        volume, deleted = driver.create("pvc-1", iops="500"), driver.create("pvc deleted")
        write(stack, deleted, b"kept")
        snapshot = driver.snapshot("snapshot-1", deleted)
        clone = driver.create("pvc-2", capability=block(), snapshot=snapshot)
        driver.DeleteVolume(volume_id=deleted)  # its snapshot holds it
        write(stack, volume, b"data")
        driver.publish(volume, "a")
    token = publications(stack).grant(volume, "a").token
    publications(stack).set_formatting(volume, "a", token, "a-uuid")
    (stack.folder / "staged").mkdir()
    StagedVolumes(stack.folder / "staged").put(staged_record(stack, volume))
    return {"volume": volume, "deleted": deleted, "snapshot": snapshot, "clone": clone}


def store_file_system(shares):
    stack = shares.stack
    stack.user("files", ["gateway"])
    start_file_service(shares)
    shares.fs("create", "shared", "--capacity", "1G", "--trash", "500w")
    point = shares.mount("shared")
    file_tree.write(point)
    shares.fs("unmount", point)
    (stack.folder / "key").write_text("5a" * 32)
    (stack.folder / "key").chmod(0o600)
    for kind in ("plain", "encrypted"):
        shares.fs("backup", "shared", stack.folder / "backups" / kind, *backup_options(stack, kind))
    return shares.fs("info", "shared")


def store_moved_file_system(shares):
    shares.fs("create", "moved", "--capacity", "1G", "--trash", "500w")
    point = shares.mount("moved")
    file_tree.write(point)
    shares.fs("unmount", point)
    start_file_service(shares, "--service", "second")
    shares.fs("move", "moved", "second")
    claim = moved_record(shares.stack).volume_claim.confirmed
    return {"info": shares.fs("info", "moved"), "claim": claim.hex()}


def store_file_metadata_backup(shares):
    shares.fs("create", "saved", "--service", "default", "--capacity", "1G", "--trash", "500w")
    point = shares.mount("saved")
    (point / "file").write_bytes(b"saved")
    (point / "empty").mkdir(0o751)
    (point / "empty").rmdir()
    shares.fs("unmount", point)
    folder = shares.stack.folder
    (folder / "metadata-backups").mkdir()
    shares.stack.copygate("mds", "--data", folder / "mds", "backup", folder / "metadata-backups")
    next((folder / "metadata-backups").glob("mds-*")).unlink()


def store_password(stack):
    with Web(stack).session(stack.identities / "alice") as session:
        Logins(session).set_password(PASSWORD)


def store_web_tokens(stack):
    with Web(stack).session(stack.identities / "alice") as session:
        logins = Logins(session)
        tokens = {name: logins.create("token", TEN_YEARS_S, name) for name in ("valid", "revoked")}
        logins.revoke(tokens["revoked"].id)
    return {name: token.secret for name, token in tokens.items()}


def make(archive):
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        found = home.of_directory(folder)
        assert not (found.machine or found.disk), "use the command in this module's docstring"
        stack = SecuredStack(
            folder, certificate_lifetime_s=TEN_YEARS_S, chunkserver_options=SMALL_LOG
        )
        with stack, Shares(stack) as shares:
            answers = {"users": store_users(stack)}
            stack.copygate("mds", "--data", folder / "mds", "backup", folder / "mds-backup")
            answers["csi"] = store_csi_records(stack)
            answers["fs"] = store_file_system(shares)
            answers["moved"] = store_moved_file_system(shares)
            answers["staged"] = staged_files.write(shares)
            store_file_metadata_backup(shares)
            answers["tokens"] = store_web_tokens(stack)
            store_password(stack)
            smart.report_disks(stack, smart.FAILING)
            answers["exports"] = exports.write(stack)
            answers["history"] = report_history.write(stack)
            patches.write(stack)
            shadows.write(stack)
            answers["volumes"] = volume_list(stack)
        patches.assert_in_use(folder / "chunkserver")
        shadows.assert_in_use(folder / "chunkserver")
        (folder / "answers.json").write_text(json.dumps(answers, indent=1))
        run("tar", "--sparse", "-C", folder, "-cJf", archive, *STORED)


# ---- What the current build finds


since_40912317 = pytest.mark.parametrize("stack", ARCHIVES[:-1], indirect=True)
since_a93e1b36 = pytest.mark.parametrize("stack", ARCHIVES[:-2], indirect=True)
since_266153f2 = pytest.mark.parametrize("stack", ARCHIVES[:-4], indirect=True)


def unpack(commit, folder):
    archive = ROOT / f"tests/golden/cluster-{commit}.tar.xz"
    run("tar", "--no-same-owner", "-C", folder, "-xf", archive)


@pytest.fixture(scope="module", params=ARCHIVES)
def stack(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("stored")
    unpack(request.param, folder)
    data_format = int.from_bytes((folder / "chunkserver/format").read_bytes()[8:12], "little")
    assert data_format == DATA_FORMATS[request.param]
    if data_format >= 3:
        shadows.assert_in_use(folder / "chunkserver")
    if data_format >= 4:
        patches.assert_in_use(folder / "chunkserver")
    with SecuredStack(folder, chunkserver_options=SMALL_LOG) as started:
        yield started


@pytest.fixture(scope="module")
def answers(stack):
    return json.loads((stack.folder / "answers.json").read_text())


@pytest.fixture(scope="module")
def shares(stack, answers):
    with Shares(stack) as made:
        start_file_service(made)
        if "moved" in answers:
            start_file_service(made, "--service", "second")
        yield made


def test_identities_keep_their_rights_and_revocations(stack, answers):
    def run_as(user, *words):
        return stack.copygate("--identity", stack.identities / user, *words, status=None)

    listed = {user["name"]: user for user in stack.copygate_json("user", "list")}
    for user in answers["users"]:
        for key in ("roles", "scope", "state"):
            assert listed[user["name"]][key] == user[key]
    assert run_as("alice", "export", "readable", "-").stdout.startswith("readable")
    assert run_as("alice", "user", "renew").returncode == 0
    assert run_as("alice", "snapshot", "create", "own@mine").returncode == 0
    refused = [
        run_as("alice", "snapshot", "create", "readable@mine"),
        run_as("alice", "volume", "info", "secret"),
        run_as("disabled", "volume", "info", "own"),
        run_as("rotated", "volume", "info", "own"),
        stack.copygate("--identity", "none", "volume", "info", "own", status=None),
    ]
    assert [done.returncode for done in refused] == [AccessError.exit_code] * 5
    newcomer = stack.user("newcomer", read=["secret"])
    assert Identity(newcomer).read().authority == Identity(stack.admin).read().authority


def test_csi_records_keep_volumes_snapshots_and_grants(stack, answers):
    volume, deleted, snapshot, clone = answers["csi"].values()
    assert StagedVolumes(stack.folder / "staged").get(volume) == staged_record(stack, volume)
    assert publications(stack).formatting(volume) == "a-uuid"
    with controller(stack) as driver:
        assert {entry.volume.volume_id for entry in driver.ListVolumes().entries} == {volume, clone}
        [listed] = driver.ListSnapshots().entries
        assert (listed.snapshot.snapshot_id, listed.snapshot.source_volume_id) == (
            snapshot,
            deleted,
        )
        assert driver.create("pvc-1", iops="500") == volume
        assert driver.create("pvc-2", capability=block(), snapshot=snapshot) == clone
        with status("ALREADY_EXISTS"):
            driver.create("pvc-1", iops="100")
        restored = driver.create("pvc-3", snapshot=snapshot)
        assert [read(stack, one) for one in (volume, clone, restored)] == [
            b"data",
            b"kept",
            b"kept",
        ]
        with status("FAILED_PRECONDITION", "published"):
            driver.publish(volume, "b")
        driver.unpublish(volume, "a")
        driver.publish(volume, "b")
        assert driver.expand(volume, 128 * MIB) == 128 * MIB


def check_file_system(shares, name, stored):
    info = shares.fs("info", name)
    for key in ("capacity", "trash_s", "files", "live_bytes", "trashed_bytes"):
        assert info[key] == stored[key]
    shares.assert_clean(name)
    shares.fs("trash", "restore", name, file_tree.DELETED)
    point = shares.mount(name)
    file_tree.compare(point)
    (point / "new").write_bytes(b"n" * MIB)
    file_tree.compare(point)
    assert (point / "new").read_bytes() == b"n" * MIB


@needs_fuse
def test_file_system_keeps_every_file_and_accepts_writes(shares, answers):
    check_file_system(shares, "shared", answers["fs"])


@needs_fuse
@pytest.mark.parametrize("kind", ["plain", "encrypted"])
def test_file_system_backup_restores_every_file(stack, shares, answers, kind):
    target = stack.folder / "backups" / kind
    shares.fs("restore", target, "shared", kind, *backup_options(stack, kind))
    check_file_system(shares, kind, answers["fs"])


@needs_fuse
@since_a93e1b36
def test_staged_data_is_read_from_the_stage_and_uploaded(shares, answers):
    staged_files.compare(shares, answers["staged"])


@needs_fuse
@since_a93e1b36
def test_moved_file_system_keeps_its_service_files_and_claim(stack, shares, answers):
    record = moved_record(stack)
    claim = read_claim(stack.session, record)
    assert claim and claim == record.volume_claim.confirmed
    assert claim.hex() == answers["moved"]["claim"]
    assert shares.fs("info", "moved")["service"] == "second"
    check_file_system(shares, "moved", answers["moved"]["info"])
    write_claim(stack.session, record, claim[::-1])
    refusal = shares.fs("check", "moved", status=FencedError.exit_code)
    assert "does not match" in refusal["error"]["message"]


@since_40912317
def test_exports_and_ceph_link_keep_data_logins_and_reservations(stack, answers):
    with exports.serving(stack, answers["exports"]) as portals:
        for volume in exports.BLOCK_SIZES:
            exports.compare(portals[volume], volume, answers["exports"][volume])


@since_40912317
def test_web_tokens_keep_their_scope_and_revocation(stack, answers):
    with Web(stack) as web:
        api = Http(web.url, answers["tokens"]["valid"])
        assert api("GET /login")["user"] == "alice"
        api("POST /snapshots", 201, volume="own", name="web")
        api("POST /snapshots", 403, volume="readable", name="web")
        Http(web.url, answers["tokens"]["revoked"])("GET /login", 401)


@since_a93e1b36
def test_password_logs_in_with_the_scope_of_its_user(stack):
    with Web(stack) as web:
        browser = Http(web.url)
        for password, expected in ((PASSWORD[::-1], 401), (PASSWORD, 200)):
            done = browser.post("/login/password", json={"name": "alice", "password": password})
            assert done.status_code == expected
        assert {one["path"] for one in browser("GET /volumes")["items"]} == {"/own", "/readable"}


@since_a93e1b36
def test_report_history_keeps_faults_capacity_and_load(stack, answers):
    report_history.compare(stack, answers["history"])


@since_266153f2
def test_disk_report_keeps_its_serial_number_and_verdict(stack):
    [machine] = stack.copygate_json("machine", "list")
    [disk] = stack.copygate_json("machine", "info", machine["name"])["disks"]
    [device] = disk["devices"]
    assert (device["serial"], device["health"]) == (smart.FAILING_SERIAL, "failing")


@since_a93e1b36
def test_patches_are_applied_and_replaced_by_slots(stack):
    patches.compare(stack)
    assert stack.chunkserver.stop() == 0
    found = patches.in_checkpoint(stack.data), patches.in_slots(stack.data)
    stack.chunkserver.start()
    assert found == ((), patches.PATCHED)
    patches.compare(stack)


@since_40912317
def test_data_in_shadow_files_is_read_and_written_back(stack):
    shadows.compare(stack)
    assert stack.chunkserver.stop() == 0
    stack.chunkserver.start()  # it deletes the inherited files that its last checkpoint released
    wait_until(lambda: not any((stack.data / "shadows").iterdir()), "the shadows to be deleted")
    shadows.compare(stack)


@pytest.mark.parametrize("commit", ARCHIVES[:-2])
def test_descriptions_recover_the_volumes_that_a_metadata_backup_lacks(commit, tmp_path):
    unpack(commit, tmp_path)
    shutil.rmtree(tmp_path / "mds")
    assert patches.VOLUME.encode() not in (tmp_path / "mds-backup").read_bytes()
    stack = SecuredStack(tmp_path, chunkserver_options=SMALL_LOG)
    stack.mds.argv[:1] = copygate_after(SHORT_RECOVERY)
    try:
        stack.copygate("mds", "--data", tmp_path / "mds", "restore", tmp_path / "mds-backup")
        for daemon in (stack.mds, stack.chunkserver):
            daemon.environment[VARIABLE] = str(stack.identities / daemon.name)
            daemon.start()
        assert stack.copygate_json("mds", "recover")["unknown_volumes"] == []
        answers = json.loads((tmp_path / "answers.json").read_text())
        assert volume_list(stack) == answers["volumes"]
        patches.compare(stack)
        assert read(stack, answers["csi"]["clone"]) == b"kept"
    finally:
        stack.stop(clean=False)


@needs_fuse
@pytest.mark.parametrize("commit", ARCHIVES[:-3])
def test_file_metadata_backup_restores_files_and_deleted_directories(commit, tmp_path):
    unpack(commit, tmp_path)
    shutil.rmtree(tmp_path / "fs-0")
    [backup] = (tmp_path / "metadata-backups").glob("fs-0-*")
    with SecuredStack(tmp_path, chunkserver_options=SMALL_LOG) as stack, Shares(stack) as shares:
        start_file_service(shares, "--restore", backup)
        shares.fs("trash", "restore", "saved", "/empty")
        point = shares.mount("saved")
        assert (point / "file").read_bytes() == b"saved"
        assert (point / "empty").stat().st_mode & 0o777 == 0o751


if __name__ == "__main__":
    make(Path(sys.argv[1]).absolute())
