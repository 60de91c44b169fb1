# SPDX-License-Identifier: BSD-3-Clause
"""The CSI controller, called through gRPC, on a real cluster."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.csi import GIB, MIB, block, controller, creation, mount, session_of, status
from support.secured import SecuredStack
from support.tools import COPYGATE, run
from support.waiting import wait_until

from gateway.csi import replay
from gateway.csi.attachments import Attachments
from gateway.csi.catalog import Catalog
from gateway.csi.publications import Publications
from gateway.csi.reaper import Reaper
from gateway.errors import FencedError
from gateway.library.connection import Connection


@pytest.fixture
def driver(stack):
    with controller(stack) as client:
        yield client


@pytest.fixture
def session(stack):
    with session_of(stack) as made:
        for node in ("a", "b"):
            Publications(Catalog(made, "kubernetes")).register(node)
        yield made


@pytest.fixture
def cluster(session):
    return Connection(session)


def write(cluster, volume, data):
    with cluster.volumes.open(volume, "r+b") as file:
        file.write(data)


def read(cluster, volume):
    with cluster.volumes.open(volume) as file:
        return file.read(4)


def is_empty(cluster):
    return not cluster.volumes.list("kubernetes") and not cluster.volumes.list_deleted()


def test_volume_is_created_expanded_and_deleted_however_often_it_is_asked(driver, cluster):
    volume = driver.create("pvc-1", 10**9)
    assert driver.create("pvc-1", 10**9) == volume
    assert cluster.volumes.get(volume).size == 954 * MIB
    with status("ALREADY_EXISTS", "size"):
        driver.create("pvc-1", 2 * GIB)
    with status("ALREADY_EXISTS", "other parameters"):
        driver.create("pvc-1", 10**9, iops="100")
    assert [driver.expand(volume, size) for size in (2 * GIB, 2 * GIB, GIB)] == [2 * GIB] * 3
    assert cluster.volumes.get(volume).size == 2 * GIB
    with status("OUT_OF_RANGE"):
        driver.expand(volume, 1 << 50)
    for _ in range(2):
        driver.DeleteVolume(volume_id=volume)
    wait_until(lambda: is_empty(cluster))

    successor = driver.create("pvc-1")
    driver.DeleteVolume(volume_id=volume)
    assert [entry.volume.volume_id for entry in driver.ListVolumes().entries] == [successor]


def test_refused_requests_leave_nothing_behind(driver, cluster):
    big = driver.create("big", GIB)
    too_large = 2 * driver.GetCapacity().maximum_volume_size.value
    assert too_large < 1 << 50
    for code, fields in [
        ("INVALID_ARGUMENT", creation("")),
        ("INVALID_ARGUMENT", creation("v") | {"volume_capabilities": []}),
        ("INVALID_ARGUMENT", creation("v", -1)),
        ("INVALID_ARGUMENT", creation("v", capability=mount(mode="MULTI_NODE_MULTI_WRITER"))),
        ("INVALID_ARGUMENT", creation("v", capability=mount(mode="MULTI_NODE_SINGLE_WRITER"))),
        ("INVALID_ARGUMENT", creation("v", capability=block("MULTI_NODE_MULTI_WRITER"))),
        ("INVALID_ARGUMENT", creation("v", capability=mount("ntfs"))),
        ("INVALID_ARGUMENT", creation("v", pool="absent")),
        ("INVALID_ARGUMENT", creation("v", clone=big, pool="absent")),
        ("INVALID_ARGUMENT", creation("v", clone="")),
        ("NOT_FOUND", creation("v", snapshot="absent")),
        ("NOT_FOUND", creation("v", clone="kubernetes/absent")),
        ("NOT_FOUND", creation("v", clone="../ä@")),
        ("OUT_OF_RANGE", creation("v", 1 << 51)),
        ("OUT_OF_RANGE", creation("v", too_large)),
        ("OUT_OF_RANGE", creation("v", too_large, clone=big)),
        ("OUT_OF_RANGE", creation("v", clone=big) | {"capacity_range": {"limit_bytes": MIB}}),
    ]:
        with status(code):
            driver.CreateVolume(**fields)
    wait_until(lambda: not cluster.snapshots.list(big))
    assert [found.path for found in cluster.volumes.list("kubernetes")] == [f"/{big}"]
    assert cluster.volumes.get(driver.create("v", MIB, mount("xfs"))).size == 300 * MIB


def test_copies_keep_their_data_when_their_sources_are_deleted(driver, cluster):
    source = driver.create("source")
    write(cluster, source, b"old!")
    snapshot = driver.snapshot("snap", source)
    write(cluster, source, b"new!")
    clone = driver.create("clone", clone=source)
    driver.DeleteVolume(volume_id=source)
    assert driver.create("clone", clone=source) == clone
    with status("NOT_FOUND"):
        driver.create("late", clone=source)
    with status("NOT_FOUND"):
        driver.snapshot("late", source)

    restored = driver.CreateVolume(**creation("restored", GIB, snapshot=snapshot)).volume
    assert (restored.capacity_bytes, restored.content_source.snapshot.snapshot_id) == (
        GIB,
        snapshot,
    )
    driver.DeleteSnapshot(snapshot_id=snapshot)
    assert not driver.ListSnapshots().entries
    with status("NOT_FOUND"):
        driver.create("late", snapshot=snapshot)
    assert (read(cluster, restored.volume_id), read(cluster, clone)) == (b"old!", b"new!")

    for volume in (clone, restored.volume_id):
        driver.DeleteVolume(volume_id=volume)
    wait_until(lambda: is_empty(cluster))


def test_snapshot_alone_keeps_its_deleted_volume(driver, cluster):
    source = driver.create("source")
    write(cluster, source, b"kept")
    snapshot = driver.snapshot("snap", source)
    driver.DeleteVolume(volume_id=source)
    assert not driver.ListVolumes().entries
    assert read(cluster, driver.create("restored", snapshot=snapshot)) == b"kept"


def test_listings_come_in_pages(driver):
    volumes = [driver.create(f"v{number}") for number in range(5)]
    snapshots = [driver.snapshot(f"s{number}", volumes[number // 3]) for number in range(5)]
    assert driver.snapshot("s0", volumes[0]) == snapshots[0]
    with status("ALREADY_EXISTS"):
        driver.snapshot("s0", volumes[1])

    def pages(call, kind, **fields):
        found = [call(max_entries=2, **fields)]
        while found[-1].next_token:
            found.append(call(max_entries=2, starting_token=found[-1].next_token, **fields))
        return [[getattr(getattr(e, kind), f"{kind}_id") for e in page.entries] for page in found]

    assert pages(driver.ListVolumes, "volume") == [volumes[:2], volumes[2:4], volumes[4:]]
    list_snapshots = driver.ListSnapshots
    assert pages(list_snapshots, "snapshot") == [snapshots[:2], snapshots[2:4], snapshots[4:]]
    assert pages(list_snapshots, "snapshot", source_volume_id=volumes[1]) == [snapshots[3:]]
    assert pages(list_snapshots, "snapshot", snapshot_id=snapshots[1]) == [[snapshots[1]]]
    with status("ABORTED"):
        driver.ListVolumes(starting_token="7")  # noqa: S106


def test_two_controllers_agree_under_concurrent_calls(stack, driver, cluster):
    with controller(stack, name="second") as second, ThreadPoolExecutor(8) as pool:

        def until_success(client, method, *arguments, **options):
            def attempt():
                try:
                    return getattr(client, method)(*arguments, **options)
                except Exception as error:
                    if error.code().name != "ABORTED":
                        raise
                return None

            return wait_until(attempt)

        def everywhere(*arguments, **options):
            calls = [
                pool.submit(until_success, client, *arguments, **options)
                for client in [driver, second] * 4
            ]
            [result] = {call.result() for call in calls}
            return result

        for number in range(5):
            volume = everywhere("create", f"v{number}")
            everywhere("snapshot", f"s{number}", volume)
            everywhere("create", f"c{number}", clone=volume)
    assert len(cluster.volumes.list("kubernetes")) == 10
    assert len(driver.ListSnapshots().entries) == 5


def test_old_node_is_fenced_before_the_volume_moves(driver, session):
    volume = driver.create("v")
    with status("NOT_FOUND", "node"):
        driver.publish(volume, "unknown")
    driver.publish(volume, "a")
    with session.core() as client:
        writer = client.open_volume(volume, on_write=True)
        idle = client.open_volume(volume, on_write=True)
        writer.pwrite(b"a", 0)
        driver.publish(volume, "a")
        driver.unpublish(volume, "b")
        writer.pwrite(b"a", 0)
        with status("FAILED_PRECONDITION", "node a"):
            driver.publish(volume, "b")
        with status("ALREADY_EXISTS"):
            driver.publish(volume, "a", readonly=True)
        with status("FAILED_PRECONDITION", "published on a"):
            driver.DeleteVolume(volume_id=volume)

        driver.unpublish(volume, "a")
        for handle in (writer, idle):
            with pytest.raises(FencedError):
                handle.pwrite(b"x", 0)
        outsider = client.open_volume(volume)
        driver.publish(volume, "b")
        with pytest.raises(FencedError):
            outsider.pwrite(b"x", 0)


@pytest.mark.usefixtures("session")
def test_readers_share_a_volume_only_with_readers(driver):
    volume, reader = driver.create("v"), mount(mode="MULTI_NODE_READER_ONLY")
    driver.publish(volume, "a", reader)
    with status("FAILED_PRECONDITION"):
        driver.publish(volume, "b")
    driver.publish(volume, "b", reader)
    driver.unpublish(volume, "")
    driver.publish(volume, "b")
    with status("FAILED_PRECONDITION"):
        driver.publish(volume, "a", reader)


def test_partial_rollback_can_be_unpublished_but_not_published(driver, cluster):
    def interrupt(_):
        raise KeyboardInterrupt

    volume = driver.create("v")
    driver.publish(volume, "a")
    cluster.snapshots.create(f"{volume}@s")
    write(cluster, volume, b"late")
    with pytest.raises(KeyboardInterrupt):
        cluster.snapshots.rollback(f"{volume}@s", progress=interrupt)
    driver.unpublish(volume, "a")
    for call in (
        lambda: driver.publish(volume, "b", readonly=True),
        lambda: driver.snapshot("mixed", volume),
        lambda: driver.create("copy", clone=volume),
    ):
        with status("ABORTED", "partially rolled back"):
            call()
    cluster.volumes.accept(volume)
    driver.publish(volume, "b")


def test_existing_volume_can_be_used_but_not_deleted(driver, cluster):
    cluster.volumes.create("legacy", "64M")
    write(cluster, "legacy", b"mine")
    cluster.snapshots.create("legacy@monday")
    driver.publish("legacy", "a")
    driver.unpublish("legacy", "a")
    assert read(cluster, driver.create("copy", snapshot="legacy@monday")) == b"mine"
    with status("FAILED_PRECONDITION", "not created by this driver"):
        driver.DeleteVolume(volume_id="legacy")
    with status("FAILED_PRECONDITION", "not created by this driver"):
        driver.DeleteSnapshot(snapshot_id="legacy@monday")


def test_recycle_bin_keeps_a_deleted_volume_on_request(stack, cluster):
    with controller(stack, "--recycle-bin") as driver:
        volume = driver.create("v")
        write(cluster, volume, b"oops")
        driver.DeleteVolume(volume_id=volume)
    cluster.volumes.recover(volume)
    assert read(cluster, volume) == b"oops"


def test_outage_of_the_cluster_is_reported_as_unavailable(stack, driver):
    assert driver.GetCapacity().available_capacity > 0
    stack.mds.kill()
    assert driver.Probe().ready.value
    with status("UNAVAILABLE"):
        driver.create("v")


def test_scoped_identity_sets_limits_that_yield_to_the_administrators(tmp_path):
    with SecuredStack(tmp_path) as stack:
        identity = stack.user("kubernetes", write=["kubernetes"])
        for file in identity.iterdir():  # a Secret has only two of them
            if file.name not in ("identity.pem", "ca-cert.pem"):
                file.unlink()
        admin = Connection(stack.session)

        def rates(volume):
            return {limit.kind: limit.rate for limit in admin.limits.get(volume)}

        admin.volumes.create("private", "64M")
        with controller(stack, "--identity", identity) as driver:
            assert driver.GetCapacity(parameters={"pool": "default"}).available_capacity > 0
            volume = driver.create("v", iops="500", readIops="unlimited", bandwidth="10M")
            assert rates(volume) == {"iops": 500, "read_iops": None, "bandwidth": 10 * MIB}
            admin.limits.set_pool("default", iops=1000, read_iops=300, bandwidth="1M")
            assert rates(volume) == {"iops": 500, "read_iops": 300, "bandwidth": MIB}
            admin.limits.set_pool("default", clear=True)
            admin.limits.set(volume, iops=50)
            clone = driver.create("c", clone=volume, iops="9000", writeIops="70")
            assert rates(clone) == {"iops": 50, "write_iops": 70}

            Publications(Catalog(stack.session, "kubernetes")).register("a")
            driver.publish(clone, "a")
            driver.unpublish(clone, "a")
            driver.publish(clone, "a", readonly=True)
            with session_of(stack, identity) as scoped:
                catalog = Catalog(scoped, "kubernetes")
                token = Publications(catalog).grant(clone, "a").token
                assert rates(replay.create_clone(catalog, clone, "a", token)) == rates(clone)
                attachments = Attachments(scoped, "kubernetes")
                attachments.withdraw(*attachments.find("a", clone))
            with status("PERMISSION_DENIED"):
                driver.publish("private", "a")
            for one in (clone, volume):
                driver.DeleteVolume(volume_id=one)
            wait_until(lambda: is_empty(admin))


def test_other_snapshots_keep_a_deleted_volume_until_they_are_gone(driver, cluster):
    volume = driver.create("v")
    write(cluster, volume, b"kept")
    cluster.snapshots.create(f"{volume}@admin")
    driver.DeleteSnapshot(snapshot_id=driver.snapshot("own", volume))
    driver.DeleteVolume(volume_id=volume)
    assert not driver.ListVolumes().entries
    with status("NOT_FOUND"):
        driver.publish(volume, "a")
    copy = driver.create("copy", snapshot=f"{volume}@admin")
    assert read(cluster, copy) == b"kept"
    driver.DeleteVolume(volume_id=copy)
    wait_until(lambda: not cluster.volumes.list_deleted())
    cluster.snapshots.delete(f"{volume}@admin")
    wait_until(lambda: is_empty(cluster))


def test_reaper_spares_what_an_administrator_does_with_a_hidden_volume(stack, session, cluster):
    with controller(stack) as driver:
        binned, replaced = driver.create("binned"), driver.create("replaced")
        for volume in (binned, replaced):
            cluster.snapshots.create(f"{volume}@admin")
            driver.DeleteVolume(volume_id=volume)
    cluster.volumes.delete(binned, with_snapshots=True)
    cluster.volumes.rename(replaced, "rescued")
    cluster.volumes.create(replaced, "1M")
    assert Reaper(Catalog(session, "kubernetes")).sweep() == 2
    cluster.volumes.recover(binned)
    assert len(cluster.snapshots.list()) == len(cluster.volumes.list("kubernetes")) == 2


def test_command_lists_attachments_and_withdraws_them_with_fencing(stack, driver, session):
    def command(*words, status=0):
        program = [COPYGATE, "--mds", session.mds, "--mds-grpc", session.grpc_address, "--json"]
        program += ["--identity", session.identity, "csi", "attachment"]
        return json.loads(run(*program, *words, status=status).stdout)

    first, second, third = (driver.create(f"v{number}") for number in range(3))
    for volume, node in [(first, "a"), (second, "a"), (third, "b")]:
        driver.publish(volume, node)
    with session.core() as client, client.open_volume(first, on_write=True) as old:
        command("withdraw", first, "--node", "a", status=2)
        command("withdraw", first, "--node", "b", "--yes", status=3)
        old.pwrite(b"a", 0)
        assert command("withdraw", first, "--node", "a", "--yes")["volumes"] == [first]
        with pytest.raises(FencedError):
            old.pwrite(b"x", 0)
    assert command("withdraw", "--all", "--node", "a", "--yes")["volumes"] == [second]
    left = {"volume": third, "node": "b", "read_only": False, "state": "attached"}
    assert command("list") == [left]
    driver.publish(first, "b")
