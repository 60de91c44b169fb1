# SPDX-License-Identifier: BSD-3-Clause
"""Keeps the last report about each chunkserver's physical disks, which outlives the disks."""

from gateway.daemon.smart import DEVICES_MAX, TEXT_MAX
from gateway.mds.store import Space, Transaction, parse, put_record, u32
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto.cluster_pb2 import ClusterStatusResponse
from gateway.proto.devices_pb2 import DiskReport, RecordDisksRequest

PREFIX = b"disk/"
VALID_S = 2 * 3600
"""The machines report twice an hour. An older good verdict is shown as unknown."""


def record(txn: Transaction, request: RecordDisksRequest, now_s: int) -> None:
    """Ignores unknown chunkservers."""
    stored = _stored(txn)
    for disk in request.disks:
        texts = [disk.mount_point]
        texts += [t for d in disk.devices for t in (d.name, d.model, d.serial, d.health, d.reason)]
        is_plain = all(text.isprintable() and len(text) <= TEXT_MAX for text in texts)
        if not is_plain or len(disk.devices) > DEVICES_MAX:
            raise ClusterRefusalError("INVALID_ARGUMENT", "a report must be short, printable text")
        if txn.get(Space.CHUNKSERVERS, u32(disk.chunkserver_id)) is None:
            continue
        disk.checked_s = now_s
        if not _knows_less(disk, stored.get(disk.chunkserver_id)):
            put_record(txn, Space.CLUSTER, PREFIX + u32(disk.chunkserver_id), disk)


def _knows_less(new: DiskReport, old: DiskReport | None) -> bool:
    """A dying disk stops answering. Its serial number and its last verdict must stay."""
    if old is None or any(one.health != "unknown" for one in new.devices):
        return False
    before, now = ({one.serial for one in disk.devices if one.serial} for disk in (old, new))
    had_verdict = any(one.health != "unknown" for one in old.devices)
    return now < before or (now == before and had_verdict)


def add_to(txn: Transaction, status: ClusterStatusResponse, now_s: int) -> None:
    stored = _stored(txn)
    for server in status.chunkservers:
        if (disk := stored.get(server.id)) is None:
            continue
        is_outdated = now_s - disk.checked_s > VALID_S or not server.online or server.disk_error
        for device in disk.devices:
            if is_outdated and device.health == "good":
                device.ClearField("health")
        server.disk.CopyFrom(disk)


def _stored(txn: Transaction) -> dict[int, DiskReport]:
    values = (value for _, value in txn.scan(Space.CLUSTER, PREFIX, skip_damaged=True))
    return {one.chunkserver_id: one for one in (parse(DiskReport, value) for value in values)}
