# SPDX-License-Identifier: BSD-3-Clause
"""Measures the pools and directories that hold the data of file systems. The functions block."""

import os
from pathlib import Path

from gateway.api.volumes import Volumes
from gateway.base.session import Session
from gateway.fs.layout import ADDRESS_MAX
from gateway.fs.report import volume_of
from gateway.proto import fs_pb2 as pb
from gateway.volumes import space
from gateway.volumes.space import DEFAULT_POOL

HEADROOM_BYTES = 1 << 30


def headroom(size: int) -> int:
    """The part of a disk that the trash leaves free, for writers that cannot wait for it."""
    return min(size // 4, max(size // 50, HEADROOM_BYTES))


def identify(cluster: Session, system: pb.FileSystem) -> str:
    """The value for FileSystem.place. Empty if the service cannot measure the place."""
    if not system.data:
        return f"pool {Volumes(cluster).get(volume_of(system)).pool or DEFAULT_POOL}"
    folder = Path(system.data, system.uuid)
    try:
        return f"device {folder.stat().st_dev}" if folder.is_absolute() else ""
    except OSError:
        return ""


def free_bytes(cluster: Session, system: pb.FileSystem) -> int | None:
    """None: not known yet. A place that can never be measured has no limit."""
    if not system.place:
        return ADDRESS_MAX
    if system.data:
        disk = os.statvfs(Path(system.data, system.uuid))
        return disk.f_bavail * disk.f_frsize
    free = space.free_bytes(cluster, pool := system.place.removeprefix("pool "))
    return ADDRESS_MAX if free is None and space.capacity_bytes(cluster, pool) is None else free


def lacking(cluster: Session, system: pb.FileSystem, times: int = 1) -> int:
    """The bytes that the place lacks of its headroom, which a pool needs so many `times`. The
    system's `place` is not empty."""
    if system.data:
        disk = os.statvfs(Path(system.data, system.uuid))
        return max(0, headroom(disk.f_blocks * disk.f_frsize) - disk.f_bavail * disk.f_frsize)
    pool, status = system.place.removeprefix("pool "), cluster.status()
    replicas = next((one.replicas for one in status.pools if one.name == pool), status.replicas)
    # The pool's own figure leaves out disks that are offline, so an outage would empty the trash.
    disks = [
        (times * headroom(server.capacity_bytes) - server.space.room_bytes, server.zone)
        for server in status.chunkservers
        if (server.pool or DEFAULT_POOL) == pool
        and server.online
        and server.HasField("space")
        and not server.retiring
    ]
    # Writes fail only if a majority of a copyset's replicas is full, and those are in different
    # zones. The fullest disk stands for its zone.
    zones = {zone: lack for lack, zone in sorted(disks) if lack > 0}
    short = sorted(zones.values(), reverse=True)[replicas // 2 :]
    return short[0] * max(1, len(disks) // max(1, replicas)) if short else 0
