# SPDX-License-Identifier: BSD-3-Clause
"""The facts and actions for replacing or removing a disk."""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from gateway import filestat
from gateway.api.copysets import Copyset, Copysets
from gateway.base.session import Session
from gateway.chunkserver import rejoin
from gateway.chunkserver.identity import Identity
from gateway.daemon import data_disk
from gateway.errors import BusyError, CopygateError, InvalidArgumentError, StorageError
from gateway.health import health
from gateway.health.status import Status
from gateway.setup import layout, state, systemd
from gateway.setup import observe as observation
from gateway.setup.actions import Actions, in_cluster, patiently, session
from gateway.setup.model import Disk, Facts, Machine, Request

REPLACEMENT = state.DIRECTORY / "last-replacement"
"""The ID of the newest replacement, which tells a repeated command from a forgotten exchange."""


@dataclass(frozen=True, slots=True)
class DiskFacts:
    general: Facts
    machine: Machine
    status: Status
    copysets: Sequence[Copyset]
    mounted: int | None = None
    """The chunkserver whose data is on the disk that is mounted now."""
    is_unregistered: bool = False
    """The unit has just formatted that disk, and no cluster has admitted it."""
    last_replacement: int | None = None


def observe(path: str | None) -> DiskFacts:
    """Reads only the disk at `path`, because another one may be dead."""
    machine, general = state.finished_machine(), observation.observe(Request())
    with session("machine") as mds:
        status = patiently(lambda: health.status(mds))
        facts = DiskFacts(general, machine, status, patiently(Copysets(mds).list))
        if path is None:
            return facts
        data = Path(path, "copygate")
        try:
            places = dict(observation.places([path]))
            is_unregistered = _uuid(data) is not None and not Identity(data).record.cluster_uuid
        except (OSError, StorageError) as error:
            raise StorageError(
                f"the disk at {path} cannot be read: {error}",
                hint=f"run `umount --lazy {path}`, and mount an empty disk there",
            ) from error
        last = REPLACEMENT.read_text() if filestat.exists(REPLACEMENT) else ""
        return replace(
            facts,
            general=replace(general, places=places),
            mounted=patiently(lambda: _chunkserver_in(data, mds)),
            is_unregistered=is_unregistered,
            last_replacement=int(last) if last.isdecimal() else None,
        )


def _uuid(data: Path) -> str | None:
    with contextlib.suppress(InvalidArgumentError):
        return rejoin.disk_of(data)
    return None


def _chunkserver_in(data: Path, mds: Session) -> int | None:
    uuid = _uuid(data)
    return next((one.id for one in mds.status().chunkservers if one.uuid == uuid), None)


def start_anew(_: Actions, disk: Disk, earlier: Sequence[int]) -> None:
    """The MDS gives an address to a new chunkserver only when the earlier one is silent."""

    def check_stopped(mds: Session) -> None:
        if any(one.online and one.id in earlier for one in mds.status().chunkservers):
            raise BusyError(f"the earlier chunkserver of {disk.data} still reports")

    def check_started(mds: Session) -> None:
        new = _chunkserver_in(Path(disk.data), mds)
        if not any(one.online and one.id == new for one in mds.status().chunkservers):
            raise BusyError(f"{disk.unit} does not report", hint=f"see: journalctl -u {disk.unit}")

    systemd.systemctl("stop", disk.unit)
    in_cluster(check_stopped)
    systemd.start(disk.unit)
    in_cluster(check_started)
    with contextlib.suppress(CopygateError):  # only to show its serial number sooner
        systemd.systemctl("start", "--no-block", "copygate-disk-health.service")


def record_replacement(_: Actions, disk: Disk) -> None:
    in_cluster(lambda mds: REPLACEMENT.write_text(str(_chunkserver_in(Path(disk.data), mds))))


def disable(_: Actions, disk: Disk) -> None:
    systemd.systemctl("disable", "--now", disk.unit)


def release(_: Actions, disk: Disk) -> None:
    """The machine changes before the applied units, or the follower could start the disk again."""
    for path in (*map(Path, layout.paths_of(disk)), data_disk.record_of(Path(disk.data))):
        path.unlink(missing_ok=True)
    systemd.systemctl("daemon-reload")
    machine, applied = state.finished_machine(), state.load().applied
    disks = tuple(one for one in machine.disks if one != disk)
    state.save(state.MACHINE, replace(machine, disks=disks))
    units = tuple(unit for unit in applied.units if unit != disk.unit)
    state.save(state.APPLIED, replace(applied, units=units))
