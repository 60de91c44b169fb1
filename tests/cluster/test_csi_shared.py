# SPDX-License-Identifier: BSD-3-Clause
"""ReadWriteMany claims, through the driver's processes and real FUSE mounts."""

import errno
import fcntl
import os

import pytest
from support.csi import MIB, block, controller, mount, status
from support.csi_shared import MANY, kubernetes
from support.fs import needs_fuse, program, raises_errno
from support.process import says
from support.tools import run
from support.waiting import wait_until

from gateway.api.snapshots import Snapshots
from gateway.csi.catalog import Catalog
from gateway.csi.shared import name_of
from gateway.csi.shared_claims import Claims
from gateway.errors import UnavailableError
from gateway.fs.link import BlockingLink
from gateway.proto import csi_pb2 as csi

pytestmark = needs_fuse

WRITER = """
import fcntl, os, sys
os.chdir(sys.argv[1])
log = os.open("log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
for number in range(40):
    os.write(log, f"{sys.argv[2]}{number}\\n".encode())
    with open("counter", "r+b", buffering=0) as counter:
        fcntl.flock(counter, fcntl.LOCK_EX)
        os.pwrite(counter.fileno(), b"%d" % (int(counter.read()) + 1), 0)
os.close(log)
"""


@pytest.fixture(scope="module")
def kube(tmp_path_factory):
    with kubernetes(tmp_path_factory.mktemp("shared")) as made:
        yield made


def exists(kube, volume):
    return name_of(volume) in [one.name for one in kube.systems.list()]


def test_two_nodes_share_a_log_and_a_lock_while_a_driver_restarts(kube):
    volume = kube.claim("log")
    for _ in range(2):
        for node in "ab":
            kube.driver.publish(volume, node, MANY)
        first, second = kube.a.use(volume, "log"), kube.b.use(volume, "log")
    assert len(kube.systems.get(name_of(volume)).mounts) == 2
    (first / "counter").write_text("0")
    with program(WRITER, first, "a") as one, program(WRITER, second, "b") as other:
        assert (one.wait(), other.wait()) == (0, 0)
    lines = (first / "log").read_text().split()
    assert sorted(lines, key=lambda line: line[0]) == [f"{w}{n}" for w in "ab" for n in range(40)]
    with (first / "counter").open() as held, (second / "counter").open() as wanted:
        fcntl.flock(held, fcntl.LOCK_EX)
        kube.a.driver.kill()
        kube.a.driver.start()
        kube.a.use(volume, "log")
        with pytest.raises(BlockingIOError):
            fcntl.flock(wanted, fcntl.LOCK_EX | fcntl.LOCK_NB)
        assert held.read() == "80"
    with status("FAILED_PRECONDITION", "mounted"):
        kube.driver.DeleteVolume(volume_id=volume)
    with status("FAILED_PRECONDITION", "published"):
        kube.a.unstage(volume)
    for _ in range(2):
        kube.a.leave(volume, "log")
        kube.b.leave(volume, "log")
        kube.driver.unpublish(volume, "a")
        kube.driver.DeleteVolume(volume_id=volume)
    assert not exists(kube, volume)


def test_full_claim_expands_while_it_is_mounted(kube):
    volume = kube.claim("full", size=4 * MIB)
    path = kube.a.use(volume, "full")
    with raises_errno(errno.ENOSPC):
        (path / "file").write_bytes(b"x" * 6 * MIB)
    assert [kube.driver.expand(volume, size * MIB) for size in (8, 8, 5)] == [8 * MIB] * 3
    (path / "file").write_bytes(b"x" * 6 * MIB)
    space, inodes = kube.a.stats(volume, "full").usage
    assert (space.total, space.used, space.available) == (8 * MIB, 6 * MIB, 2 * MIB)
    assert inodes.used == 2
    with status("NOT_FOUND"):
        kube.a.stats(volume, "other")
    kube.a.leave(volume, "full")


def test_pods_of_one_node_have_their_own_access(kube):
    volume = kube.claim("access")
    reader, writer = kube.a.use(volume, "reader", readonly=True), kube.a.use(volume, "writer")
    user = ("env", "-C", writer, "setpriv", "--reuid=1000", "--regid=1000", "--groups=2000")
    run(*user, "mkdir", "new", status=1)
    os.chown(writer, -1, 2000)  # what the kubelet does for fsGroup
    writer.chmod(0o2775)
    run(*user, "sh", "-c", "mkdir new && echo x > new/file")
    assert (reader / "new/file").stat()[4:6] == (1000, 2000)
    with raises_errno(errno.EROFS):
        (reader / "other").touch()
    with status("ALREADY_EXISTS"):
        kube.a.use(volume, "reader")
    with status("FAILED_PRECONDITION"):
        kube.a.take("fs://other", "reader")
    kube.a.leave(volume, "reader", "writer")


def test_only_what_the_driver_has_created_is_deleted(kube):
    replaced, watched = kube.claim("replaced"), kube.claim("watched")
    kube.systems.delete(name_of(replaced))
    for name in ("existing", name_of(replaced)):
        kube.systems.create(name)
    data = kube.systems.get(name_of(watched)).data.removeprefix("volume ")
    Snapshots(kube.stack.session).create(f"{data}@kept")
    for volume in ("fs://existing", replaced, watched):
        with status("FAILED_PRECONDITION", "not created"):
            kube.driver.DeleteVolume(volume_id=volume)
        assert kube.systems.get(name_of(volume)).state == "ready"
    kube.driver.expand("fs://existing", MIB)
    assert kube.systems.get("existing").capacity is None
    kept = kube.claim("kept")
    Claims(Catalog(kube.stack.session, "kubernetes"), keep=True).delete(kept)
    assert exists(kube, kept)
    assert kube.claim("kept") != kept


def test_creation_and_deletion_continue_after_each_lost_reply(kube, monkeypatch):
    claims = Claims(Catalog(kube.stack.session, "kubernetes"), keep=False)
    before, seen, call = len(kube.systems.list()), set(), BlockingLink.call

    def lossy(link, **operation):
        response = call(link, **operation)
        if str(operation) not in seen:
            seen.add(str(operation))
            raise UnavailableError("the reply is lost")
        return response

    def repeat(step, *arguments):
        with monkeypatch.context() as patch:
            patch.setattr(BlockingLink, "call", lossy)
            try:
                return step(*arguments)
            except UnavailableError:
                return repeat(step, *arguments)

    volume = repeat(claims.create, "lost", csi.CapacityRange(), {"pool": "", "trash": "0"})
    assert len(kube.systems.list()) == before + 1
    repeat(claims.delete, volume.volume_id)
    assert (len(kube.systems.list()), len(seen)) == (before, 6)


def test_claims_are_created_once_and_listed_with_block_volumes(kube):
    name = "_ä/" * 30
    made = {kube.claim(name, trash="7d") for _ in range(2)}
    assert [kube.systems.get(name_of(one)).trash_s for one in made] == [7 * 86400]
    made |= {kube.driver.create("block"), kube.claim("listed")}
    for other in ({"name": name}, {"name": "listed", "size": 99 * MIB}, {"name": "block"}):
        with status("ALREADY_EXISTS"):
            kube.claim(**other)
    pages = [kube.driver.ListVolumes(max_entries=1)]
    while token := pages[-1].next_token:
        pages.append(kube.driver.ListVolumes(max_entries=1, starting_token=token))
    assert [page.entries[0] for page in pages] == list(kube.driver.ListVolumes().entries)
    assert made <= {page.entries[0].volume.volume_id for page in pages}
    assert kube.driver.GetCapacity(parameters={"type": "shared"}).available_capacity


def test_unsupported_requests_are_refused_and_leave_nothing(kube):
    volume = kube.claim("source")
    before = len(kube.systems.list())
    for word, options in {
        "clones": {"clone": volume},
        "snapshots": {"snapshot": "a@b"},
        "raw": {"capability": block()},
        "discard": {"capability": mount("", "discard")},
        "cache-seconds": {"capability": mount("", "cache-seconds=61")},
        "iops": {"iops": "5"},
        "nfs": {"type": "nfs"},
        "soon": {"trash": "soon"},
        "pool": {"pool": "absent"},
    }.items():
        with status("INVALID_ARGUMENT", word):
            kube.claim("refused", **options)
    with status("INVALID_ARGUMENT", "snapshots"):
        kube.driver.snapshot("refused", volume)
    with status("INVALID_ARGUMENT", "clones"):
        kube.driver.create("refused", clone=volume)
    with status("INVALID_ARGUMENT", "type: shared"):
        kube.driver.create("refused", capability=MANY)
    with status("NOT_FOUND"):
        kube.a.stage("fs://absent", MANY)
    assert len(kube.systems.list()) == before
    kube.claim("refused")


def test_driver_is_not_ready_until_its_identity_may_write(kube, tmp_path):
    identity, ready = kube.stack.user("narrow", read=["kubernetes"]), tmp_path / "ready"
    ready.touch()
    with controller(kube.stack, "--identity", identity, "--ready-file", ready, name="n") as driver:
        wait_until(lambda: says(driver.daemon.log, "not ready"))
        assert not ready.exists()
        kube.stack.copygate("user", "set", "narrow", "--write", "kubernetes")
        wait_until(ready.exists)
        with status("PERMISSION_DENIED", "--write filesystems"):
            driver.create("denied", capability=MANY, type="shared")
