# SPDX-License-Identifier: BSD-3-Clause
"""Stand-ins for the upstream CSI sidecars: a program that polls the API and calls the driver.

It does only what the tests need. A VolumeSnapshot has no VolumeSnapshotContent here: its status
holds the driver's ID.
"""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

from support import csi
from support.kubernetes import CONTROLLER_PORT, DRIVER, HOST, REGISTRAR_PORT
from support.kubernetes.api import (
    ATTACHMENTS,
    CLAIMS,
    CLASSES,
    SNAPSHOTS,
    VOLUMES,
    Api,
    ApiError,
    is_ready,
    size_of,
)

MODES = {
    "ReadWriteOnce": "SINGLE_NODE_MULTI_WRITER",
    "ReadOnlyMany": "MULTI_NODE_READER_ONLY",
    "ReadWriteMany": "MULTI_NODE_MULTI_WRITER",
}
HELD, RELEASED = {"finalizers": [f"{DRIVER}/test"]}, {"finalizers": None}


def define_snapshots(api):
    """Installs a VolumeSnapshot API that accepts any fields."""
    group = "snapshot.storage.k8s.io"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema}
    for kind, plural, scope in (
        ("VolumeSnapshot", "volumesnapshots", "Namespaced"),
        ("VolumeSnapshotClass", "volumesnapshotclasses", "Cluster"),
    ):
        api.create(
            "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
            f"{plural}.{group}",
            {"annotations": {"api-approved.kubernetes.io": "unapproved, for tests"}},
            spec={
                "group": group,
                "scope": scope,
                "names": {"kind": kind, "plural": plural},
                "versions": [version | {"subresources": {"status": {}}}],
            },
        )


def capability(spec):
    """That of a PersistentVolume."""
    mode = MODES[spec["accessModes"][0]]
    if spec["volumeMode"] == "Block":
        return csi.block(mode)
    return csi.mount(spec["csi"]["fsType"], *spec.get("mountOptions", ()), mode=mode)


def provision(api, driver, claim):
    wanted, name = claim["spec"], f"pvc-{claim['metadata']['uid']}"
    if "volumeName" in wanted or api.get(VOLUMES, name):
        return
    storage_class = api.get(CLASSES, wanted["storageClassName"])
    options = storage_class.get("parameters", {})
    spec = {key: wanted[key] for key in ("accessModes", "volumeMode", "storageClassName")}
    spec["mountOptions"] = storage_class.get("mountOptions", [])
    spec["csi"] = {"driver": DRIVER, "fsType": options.pop("csi.storage.k8s.io/fstype", "ext4")}
    if source := wanted.get("dataSource"):
        options["snapshot"] = api.get(SNAPSHOTS, source["name"])["status"]["id"]
    size = size_of(wanted["resources"]["requests"]["storage"])
    volume = driver.CreateVolume(**csi.creation(name, size, capability(spec), **options)).volume
    spec["csi"]["volumeHandle"] = volume.volume_id
    spec["csi"]["volumeAttributes"] = dict(volume.volume_context)
    spec["capacity"] = {"storage": str(volume.capacity_bytes)}
    spec["claimRef"] = {key: claim["metadata"][key] for key in ("name", "namespace", "uid")}
    api.create(VOLUMES, name, spec=spec)


def delete(api, driver, volume):
    name = volume["metadata"]["name"]
    if volume["status"]["phase"] == "Released" and not any(
        each["spec"]["source"]["persistentVolumeName"] == name for each in api.list(ATTACHMENTS)
    ):
        driver.DeleteVolume(volume_id=volume["spec"]["csi"]["volumeHandle"])
        api.delete(VOLUMES, name)


def attach(api, driver, attachment):
    name, node = attachment["metadata"]["name"], attachment["spec"]["nodeName"]
    deleted = "deletionTimestamp" in attachment["metadata"]
    if attachment["status"]["attached"] and not deleted:
        return
    spec = api.get(VOLUMES, attachment["spec"]["source"]["persistentVolumeName"])["spec"]
    if deleted:
        driver.unpublish(spec["csi"]["volumeHandle"], node)
        api.patch(ATTACHMENTS, name, metadata=RELEASED)
    else:
        api.patch(ATTACHMENTS, name, metadata=HELD)
        driver.publish(spec["csi"]["volumeHandle"], node, capability(spec))
        api.patch(ATTACHMENTS, name, status={"attached": True})


def resize(api, driver, claim):
    size, status = size_of(claim["spec"]["resources"]["requests"]["storage"]), claim["status"]
    known = status.get("allocatedResources") or status.get("capacity")
    if not known or size <= size_of(known["storage"]):
        return
    spec = api.get(VOLUMES, claim["spec"]["volumeName"])["spec"]
    reply = driver.ControllerExpandVolume(
        volume_id=spec["csi"]["volumeHandle"],
        capacity_range={"required_bytes": size},
        volume_capability=capability(spec),
    )
    capacity = {"storage": str(reply.capacity_bytes)}
    api.patch(VOLUMES, claim["spec"]["volumeName"], spec={"capacity": capacity})
    pending = {"allocatedResourceStatuses": {"storage": "NodeResizePending"}}
    status = pending if reply.node_expansion_required else {"capacity": capacity}
    api.patch(CLAIMS, claim["metadata"]["name"], status=status | {"allocatedResources": capacity})


def snapshot(api, driver, wanted):
    name = wanted["metadata"]["name"]
    if "status" not in wanted:
        claim = api.get(CLAIMS, wanted["spec"]["source"]["persistentVolumeClaimName"])
        volume = api.get(VOLUMES, claim["spec"]["volumeName"])["spec"]["csi"]["volumeHandle"]
        api.patch(SNAPSHOTS, name, metadata=HELD)
        created = driver.snapshot(f"snapshot-{wanted['metadata']['uid']}", volume)
        api.patch(SNAPSHOTS, name, status={"readyToUse": True, "id": created})
    elif "deletionTimestamp" in wanted["metadata"]:
        driver.DeleteSnapshot(snapshot_id=wanted["status"]["id"])
        api.patch(SNAPSHOTS, name, metadata=RELEASED)


STEPS = {
    CLAIMS: (provision, resize),
    VOLUMES: (delete,),
    ATTACHMENTS: (attach,),
    SNAPSHOTS: (snapshot,),
}


def registrar():
    """Serves the kubelet's two calls. A PluginInfo consists of four short strings."""
    fields = ("CSIPlugin", DRIVER, f"/var/lib/kubelet/plugins/{DRIVER}/csi.sock", "1.0.0")
    info = b"".join(bytes([n << 3 | 2, len(s)]) + s.encode() for n, s in enumerate(fields, 1))
    methods = {
        "GetInfo": grpc.unary_unary_rpc_method_handler(lambda *_: info),
        "NotifyRegistrationStatus": grpc.unary_unary_rpc_method_handler(lambda *_: b""),
    }
    service = grpc.method_handlers_generic_handler("pluginregistration.Registration", methods)
    server = grpc.server(ThreadPoolExecutor(2), [service])
    server.add_insecure_port(f"{HOST}:{REGISTRAR_PORT}")
    server.start()
    return server


def reconcile(api, driver):
    for kind, steps in STEPS.items():
        for item in api.list(kind):
            for step in steps:
                try:
                    step(api, driver, item)
                except (grpc.RpcError, ApiError) as error:
                    print(step.__name__, item["metadata"]["name"], error, flush=True)


def main(folder):
    api, _server = Api(folder), registrar()
    while True:
        time.sleep(2)
        if pod := next(filter(is_ready, api.driver_pods("controller")), None):
            driver = csi.Client(f"{pod['status']['podIP']}:{CONTROLLER_PORT}", wait=False)
            with driver.channel:
                reconcile(api, driver)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
