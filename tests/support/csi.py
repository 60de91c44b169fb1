# SPDX-License-Identifier: BSD-3-Clause
"""Calls a CSI driver as Kubernetes does, and runs `copygate csi`."""

import contextlib

import grpc
import pytest

from gateway.base.session import Session
from gateway.proto import csi_pb2 as csi
from support.process import Daemon, unix_accepts
from support.tools import COPYGATE
from support.waiting import LIMIT_S

MIB, GIB = 1 << 20, 1 << 30
METHODS = {m.name: m for s in csi.DESCRIPTOR.services_by_name.values() for m in s.methods}


def mount(kind="", *flags, mode="SINGLE_NODE_MULTI_WRITER"):
    return {"mount": {"fs_type": kind, "mount_flags": flags}, "access_mode": {"mode": mode}}


def block(mode="SINGLE_NODE_MULTI_WRITER"):
    return {"block": {}, "access_mode": {"mode": mode}}


@contextlib.contextmanager
def status(code, text=""):
    """Expects a call to fail with this status code and with the text in its message."""
    with pytest.raises(grpc.RpcError) as raised:
        yield
    assert raised.value.code().name == code, raised.value.details()
    assert text in raised.value.details()


def creation(name, size=64 * MIB, capability=None, *, snapshot=None, clone=None, **parameters):
    """The fields of a CreateVolumeRequest."""
    fields = {
        "name": name,
        "capacity_range": {"required_bytes": size},
        "volume_capabilities": [capability or mount()],
        "parameters": parameters,
    }
    if snapshot is not None:
        fields["volume_content_source"] = {"snapshot": {"snapshot_id": snapshot}}
    if clone is not None:
        fields["volume_content_source"] = {"volume": {"volume_id": clone}}
    return fields


class Client:
    """Has each RPC as a method that takes the request's fields."""

    def __init__(self, target, wait=True):
        self.wait = wait
        options = [("grpc.max_reconnect_backoff_ms", 200), ("grpc.enable_http_proxy", 0)]
        self.channel = grpc.insecure_channel(target, options)

    def __getattr__(self, name):
        method = METHODS[name]
        call = self.channel.unary_unary(
            f"/{method.containing_service.full_name}/{name}",
            lambda request: request.SerializeToString(),
            getattr(csi, method.output_type.name).FromString,
        )
        request = getattr(csi, method.input_type.name)
        options = {"timeout": 2 * LIMIT_S, "wait_for_ready": self.wait}
        return lambda **fields: call(request(**fields), **options)

    def create(self, *arguments, **options):
        """Takes the arguments of `creation`, and returns the volume's ID."""
        return self.CreateVolume(**creation(*arguments, **options)).volume.volume_id

    def snapshot(self, name, volume):
        return self.CreateSnapshot(name=name, source_volume_id=volume).snapshot.snapshot_id

    def publish(self, volume, node, capability=None, readonly=False):
        self.ControllerPublishVolume(
            volume_id=volume,
            node_id=node,
            volume_capability=capability or mount(),
            readonly=readonly,
        )

    def unpublish(self, volume, node):
        self.ControllerUnpublishVolume(volume_id=volume, node_id=node)

    def expand(self, volume, size):
        return self.ControllerExpandVolume(
            volume_id=volume, capacity_range={"required_bytes": size}
        ).capacity_bytes


class Kubelet(Client):
    """Calls the Node service with a staging path and target paths below one directory."""

    def __init__(self, target, root):
        super().__init__(target)
        self.root = root

    def staging(self, volume):
        return f"{self.root}/staged-{volume.replace('/', '-')}"

    def stage(self, volume, capability=None, **context):
        self.NodeStageVolume(
            volume_id=volume,
            staging_target_path=self.staging(volume),
            volume_capability=capability or mount(),
            volume_context=context,
        )

    def unstage(self, volume):
        self.NodeUnstageVolume(volume_id=volume, staging_target_path=self.staging(volume))

    def give(self, volume, pod, capability=None, readonly=False):
        """Publishes a staged volume, and returns the target path."""
        self.NodePublishVolume(
            volume_id=volume,
            staging_target_path=self.staging(volume),
            target_path=f"{self.root}/{pod}",
            volume_capability=capability or mount(),
            readonly=readonly,
        )
        return f"{self.root}/{pod}"

    def take(self, volume, pod):
        self.NodeUnpublishVolume(volume_id=volume, target_path=f"{self.root}/{pod}")

    def stats(self, volume, pod):
        return self.NodeGetVolumeStats(volume_id=volume, volume_path=f"{self.root}/{pod}")

    def grow(self, volume, pod):
        path = f"{self.root}/{pod}"
        return self.NodeExpandVolume(volume_id=volume, volume_path=path).capacity_bytes


def session_of(stack, identity=None):
    grpc_address = ",".join(f"127.0.0.1:{port}" for port in stack.grpc_ports)
    identity = identity or stack.env.get("COPYGATE_IDENTITY", "none")
    return Session(stack.mds_address, grpc_address, identity=str(identity))


@contextlib.contextmanager
def controller(stack, *options, name="csi"):
    """A controller process for the stack. Yields a Client, whose `daemon` is the process."""
    socket, session = stack.sockets / f"{name}.sock", session_of(stack)
    words = [COPYGATE, "--mds", session.mds, "--mds-grpc", session.grpc_address, "csi"]
    words += ["--endpoint", f"unix://{socket}", "--role", "controller", *map(str, options)]
    client = Client(f"unix:{socket}")
    log = stack.folder / f"{name}.log"
    client.daemon = Daemon(name, words, log, lambda: unix_accepts(socket), stack.env).start()
    try:
        yield client
    finally:
        client.channel.close()
        exit_status = client.daemon.stop()
    assert exit_status == 0
