# SPDX-License-Identifier: BSD-3-Clause
"""Words the SMART verdicts of disks. They are warnings of the status, and alerts of the mail."""

from collections.abc import Iterable, Iterator

from gateway.health.faults import Problem
from gateway.health.status import Chunkserver, Device
from gateway.proto.devices_pb2 import DiskReport


def describe(disk: DiskReport) -> tuple[Device, ...]:
    return tuple(
        Device(
            name=one.name,
            model=one.model or None,
            serial=one.serial or None,
            health=one.health,
            reason=one.reason or None,
            wear_percent=one.wear_percent if one.HasField("wear_percent") else None,
        )
        for one in disk.devices
    )


def problems(servers: Iterable[Chunkserver]) -> Iterator[Problem]:
    """A disk that was replaced, or is retired and empty, needs no more attention."""
    for server in (one for one in servers if one.needed and one.address):
        for device in (one for one in server.devices if one.health in ("worn", "failing")):
            yield Problem(
                f"the disk at {server.mount_point} on {server.server} ({device.label}) is "
                f"{device.health}: {device.reason}",
                "replace it; see: copygate manual recovery",
                serious=False,
                key=f"{device.health} disk {server.id} {device.serial}",
            )
