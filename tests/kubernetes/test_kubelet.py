# SPDX-License-Identifier: BSD-3-Clause
"""The image and the chart under a real kubelet. Each test leaves the writer running."""

import contextlib
import json
import re

import pytest
from support.kubernetes import HOST, NODE_NAME
from support.kubernetes.api import (
    ATTACHMENTS,
    CLAIMS,
    DRIVER_PODS,
    EVENTS,
    NODES,
    PODS,
    SNAPSHOTS,
    VOLUMES,
    ApiError,
    is_ready,
    size_of,
)
from support.kubernetes.cluster import wait
from support.kubernetes.workloads import FILE_SYSTEMS, create_claim, pod_spec, remove, start_pods

pytestmark = [pytest.mark.vm, pytest.mark.timeout(5400)]

MIB = 1 << 20

# All users start together. The pause would lose an update if the lock did not hold.
APPEND_AND_COUNT = """
cd {directory}
touch ready-{name}
until [ -e ready-a -a -e ready-b -a -e ready-c ]; do sleep 1; done
for i in $(seq 20); do
    echo {name} $i >> log
    flock lock sh -ec 'read n < counter; sleep 0.1; echo $((n + 1)) > counter'
done
"""


def test_each_kind_of_claim_is_written_and_has_statistics(cluster, api, writer):
    mounts = dict(
        re.findall(r"^\S+ /(\w+) (\w+)", cluster.in_pod(writer.POD, "cat /proc/mounts"), re.M)
    )
    assert [mounts[name] for name in FILE_SYSTEMS] == ["ext4", "xfs", "fuse"]
    writer.check_continues(writer.synced()[0])

    def measured():
        summary = json.loads(api.request("GET", f"{NODES}/{NODE_NAME}/proxy/stats/summary"))
        volumes = [each for pod in summary["pods"] for each in pod.get("volume", ())]
        return {each["name"] for each in volumes if each.get("capacityBytes")}

    wait(lambda: measured() >= set(writer.CLAIMS), "the statistics of all claims")


def test_two_pods_and_another_machine_share_a_log_and_a_lock(cluster, api, writer, tmp_path):
    volume = api.get(VOLUMES, api.get(CLAIMS, "shared")["spec"]["volumeName"])
    cluster.copygate(
        "fs", "mount", volume["spec"]["csi"]["volumeHandle"].removeprefix("fs://"), tmp_path
    )
    try:
        (tmp_path / "counter").write_text("0\n")
        for name in "ab":
            script = APPEND_AND_COUNT.format(directory="/shared", name=name)
            api.create(PODS, name, spec=pod_spec(["shared"], script, restartPolicy="Never"))
        cluster.run("sh", "-ec", APPEND_AND_COUNT.format(directory=tmp_path, name="c"))
        wait(
            lambda: all(api.get(PODS, n)["status"]["phase"] == "Succeeded" for n in "ab"),
            "both pods",
        )
        assert (tmp_path / "counter").read_text() == "60\n"
        lines = sorted((tmp_path / "log").read_text().splitlines(), key=lambda line: line[0])
        assert lines == [f"{name} {n + 1}" for name in "abc" for n in range(20)]
    finally:
        cluster.copygate("fs", "unmount", tmp_path)
    remove(api, PODS, "a", "b")


def test_claims_grow_during_writes_after_a_second_pod_has_ended(cluster, api, writer):
    run, count = writer.synced()
    start_pods(api, second=pod_spec(writer.CLAIMS))
    writer.check_data(run, count, "second")
    remove(api, PODS, "second")
    for name in writer.CLAIMS:
        api.patch(CLAIMS, name, spec={"resources": {"requests": {"storage": "512Mi"}}})

    def sizes():
        return {size_of(api.get(CLAIMS, n)["status"]["capacity"]["storage"]) for n in writer.CLAIMS}

    wait(lambda: sizes() == {512 * MIB}, "the expansion")
    script = "blockdev --getsize64 /dev/raw; stat -fc '%b %S' /ext4 /xfs /shared"
    device, *file_systems = cluster.in_pod(writer.POD, script).splitlines()
    assert int(device) == 512 * MIB
    for blocks, block_size in map(str.split, file_systems):
        assert 400 * MIB < int(blocks) * int(block_size) <= 512 * MIB
    writer.check_continues(run)


def test_snapshots_of_mounted_claims_restore_writable_and_read_only(cluster, api, writer):
    synced, classes = writer.synced(), {"ext4": "copygate", "xfs": "xfs", "raw": "copygate"}
    for name in classes:
        source = {"persistentVolumeClaimName": name}
        spec = {"volumeSnapshotClassName": "copygate", "source": source}
        api.create(
            SNAPSHOTS,
            name,
            apiVersion="snapshot.storage.k8s.io/v1",
            kind="VolumeSnapshot",
            spec=spec,
        )
    wait(
        lambda: all(s.get("status", {}).get("readyToUse") for s in api.list(SNAPSHOTS)), "snapshots"
    )
    for name, storage_class in classes.items():
        source = {"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": name}
        create_claim(api, f"{name}-rw", "512Mi", storage_class, dataSource=source)
        create_claim(api, f"{name}-ro", "512Mi", storage_class, "ReadOnlyMany", dataSource=source)
    copies = [f"{name}-{access}" for name in classes for access in ("rw", "ro")]
    start_pods(api, reader=pod_spec(copies))
    writer.check_data(*synced, "reader", copies)
    paths = " ".join(f"/dev/{name}" if "raw" in name else f"/{name}/new" for name in copies)
    script = f"for p in {paths}; do if echo x | dd of=$p conv=fsync; then echo $p; fi; done"
    assert cluster.in_pod("reader", script).split() == [
        "/ext4-rw/new",
        "/xfs-rw/new",
        "/dev/raw-rw",
    ]
    remove(api, PODS, "reader")
    remove(api, CLAIMS, *copies)
    remove(api, SNAPSHOTS, *classes)
    wait(lambda: len(api.list(VOLUMES)) == len(writer.CLAIMS), "the deletion of the copies")


def test_claim_comes_free_while_a_log_collector_holds_its_mount(cluster, api):
    create_claim(api, "held", "16Mi")
    user = pod_spec(["held"], securityContext={"runAsUser": 1000, "fsGroup": 2000})
    start_pods(api, user=user)
    cluster.in_pod("user", "echo kept > /held/file")
    volume = api.get(CLAIMS, "held")["spec"]["volumeName"]
    host_path = {"name": "host", "hostPath": {"path": "/var/lib"}}
    start_pods(api, collector=pod_spec(["host"], volumes=[host_path]))
    assert volume in cluster.in_pod("collector", "cat /proc/mounts")

    def is_attached():
        return volume in str(cluster.copygate("csi", "attachment", "list"))

    assert is_attached()
    remove(api, PODS, "user")
    wait(lambda: volume not in str(api.list(ATTACHMENTS)), "the detachment")
    assert not is_attached()
    start_pods(api, user=user)
    assert cluster.in_pod("user", "cat /held/file") == "kept\n"
    remove(api, PODS, "user", "collector")
    remove(api, CLAIMS, "held")
    wait(lambda: not api.get(VOLUMES, volume), "the deletion of the volume")


def upgrade(cluster, *settings):
    """Returns the name of the node's new pod."""

    def names():
        return {pod["metadata"]["name"] for pod in cluster.api.driver_pods("node")}

    old = names()
    cluster.helm(*settings)
    return wait(lambda: names() - old, "a new pod on the node").pop()


def test_writes_continue_through_an_upgrade_of_the_chart(cluster, writer):
    run, _ = writer.synced()
    upgrade(cluster, *(f"{part}.resources.requests.cpu=51m" for part in ("node", "shared")))
    cluster.wait_for_driver()
    writer.check_continues(run)


def test_bad_upgrade_is_not_ready_and_can_be_undone(cluster, api, writer):
    run, _ = writer.synced()
    pod = upgrade(cluster, f"mds={HOST}:1")

    def failed_probes():
        events = api.list(f"{EVENTS}?fieldSelector=involvedObject.name={pod},reason=Unhealthy")
        return sum(event["count"] for event in events)

    def complains():
        with contextlib.suppress(ApiError):  # the container is starting
            log = api.request("GET", f"{DRIVER_PODS}/{pod}/log?container=driver")
            return "not ready" in (log or "")

    try:
        wait(complains, "the driver's complaint")
        before = failed_probes()
        wait(lambda: failed_probes() > before + 1, "more probes")
        assert not is_ready(api.get(DRIVER_PODS, pod))
    finally:
        upgrade(cluster)
    cluster.wait_for_driver()
    writer.check_continues(run)


def reboot(cluster, writer, command):
    """Checks that synced data survives. Returns the writer's last run."""

    def boot_id():
        return cluster.api.get(NODES, NODE_NAME)["status"]["nodeInfo"]["bootID"]

    (run, count), before = writer.synced(), boot_id()
    with (cluster.folder / "node.log").open(errors="replace") as console:
        console.read()
        cluster.on_node(f"systemd-run --on-active=1 --timer-property=AccuracySec=1 {command}")
        wait(lambda: boot_id() != before, "the reboot")
        output = console.read()
    assert "reboot: Restarting system" in output
    assert not re.findall(r".*(?:blocked for more than|issuing SIGKILL).*", output)
    wait(lambda: writer.synced()[0] > run, "the writer's next run")
    cluster.wait_for_driver()
    writer.check_data(run, count)
    return run


def test_reboot_without_a_drain_keeps_unsynced_data(cluster, api, writer):
    """The writer stops before the driver. The pod `late` outlives it, and keeps its claim busy."""
    create_claim(api, "late", "16Mi")
    script = "trap 'sleep 40; echo > /late/too-late; exit' TERM; sleep 1000000 & wait"
    last = {"priorityClassName": "system-node-critical", "terminationGracePeriodSeconds": 60}
    start_pods(api, late=pod_spec(["late"], script, **last))
    cluster.on_node("echo 0 > /proc/sys/vm/dirty_writeback_centisecs")
    cluster.in_pod("late", "echo unsynced > /late/file")
    run = reboot(cluster, writer, "systemctl reboot")
    ends = " ".join(f"/{name}/{run}.end" for name in FILE_SYSTEMS)
    assert cluster.in_pod(writer.POD, f"cat {ends}").split() == ["unsynced"] * 3
    assert "Ending clean mount" in cluster.on_node("dmesg | grep XFS")
    remove(api, PODS, "late")
    start_pods(api, late=pod_spec(["late"]))
    assert cluster.in_pod("late", "cat /late/file") == "unsynced\n"
    remove(api, PODS, "late")
    remove(api, CLAIMS, "late")


@pytest.mark.parametrize("option", ["", "--force"], ids=["units", "last phase"])
def test_reboot_does_not_hang_without_graceful_node_shutdown(cluster, writer, option):
    """With --force, containers run until the last phase, as some runtimes always let them."""
    reboot(cluster, writer, f"sh -c 'systemctl stop kubelet; systemctl reboot {option}'")
