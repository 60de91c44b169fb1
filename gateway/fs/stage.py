# SPDX-License-Identifier: BSD-3-Clause
"""What commands do with the stage of a file system. Each step can be repeated."""

import contextlib
import secrets
import time
from functools import partial

from gateway.api.volumes import Volumes
from gateway.base.progress import Monitor
from gateway.base.session import Session
from gateway.base.streams import parallel
from gateway.base.timeouts import ProgressDeadline
from gateway.errors import (
    BusyError,
    CopygateError,
    InvalidArgumentError,
    NotFoundError,
    StorageError,
)
from gateway.fs import layout, registry
from gateway.fs.data import volume
from gateway.fs.data.backend import DamagedError, TakenError
from gateway.fs.data.slices import Slices
from gateway.fs.link import BlockingLink
from gateway.fs.report import stage_of, volume_of
from gateway.proto import fs_pb2 as pb
from gateway.units import format_size, parse_size
from gateway.volumes.space import DEFAULT_POOL

STREAMS = 16
TRIM_S = 15.0
"""A check or a backup holds the trims for longer. Then the volume stays."""
RECLAIM_S = 30.0


def bound(size: int | str | None) -> int:
    """Checks the argument of --stage. 0: no stage."""
    found = parse_size(str(size)) if size else 0
    if found and not layout.CHUNK <= found < layout.ADDRESS_MAX:
        raise InvalidArgumentError(
            f"{format_size(found)} is not a possible size for a stage",
            hint="give at least 4M; for example, 10G",
        )
    return found


def turn_on(cluster: Session, link: BlockingLink, size: int, pool: str | None) -> None:
    """Creates the volume if there is none, and sets the bound."""
    system = link.describe().file_system
    if not system.data:
        raise InvalidArgumentError(f"{system.name} has no use for a stage: its data is in a volume")
    stage = stage_of(system)
    stage.stage_id, stage.pool = system.stage_id or 1 + secrets.randbits(31), pool or ""
    volume.create(cluster, stage)
    found = Volumes(cluster).get(volume_of(stage)).pool or DEFAULT_POOL
    if pool and pool != found:
        raise InvalidArgumentError(
            f"the stage is in the pool {found}",
            hint="move its volume, or first remove it with `--stage none`",
            context={"volume": volume_of(stage)},
        )
    try:
        link.call(set_stage=pb.SetStage(uuid=system.uuid, bytes=size, id=stage.stage_id))
    except BusyError, NotFoundError:
        if not system.stage_id:
            volume.destroy(cluster, stage)
        raise


def turn_off(cluster: Session, link: BlockingLink, monitor: Monitor) -> None:
    """Moves all staged slices. The volume is removed unless the file system is in use."""
    system = link.describe().file_system
    if system.stage_id:
        link.call(set_stage=pb.SetStage(uuid=system.uuid))
        try:
            _empty(cluster, link, monitor)
        except CopygateError as error:
            error.message += "; new writes are no longer staged"
            raise
        deadline = ProgressDeadline(TRIM_S)
        while (found := link.describe()).totals.trims and not found.sessions:
            if deadline.has_expired(found.totals.trims):
                break
            monitor.check()
            time.sleep(0.2)
        link.call(retire_stage=pb.Empty())
        system = link.describe().file_system
    if system.former_stage_id:
        system.stage_id = system.former_stage_id
        volume.destroy(cluster, stage_of(system))


def _empty(cluster: Session, link: BlockingLink, monitor: Monitor) -> None:
    while (found := link.describe()).totals.staged and not found.file_system.stage_bytes:
        with contextlib.closing(Slices.open(cluster, found.file_system)) as slices:
            slices.open_stage(cluster, found.file_system, read_only=True)
            drain(link, slices, monitor)
        if stuck := stuck_slices(link, monitor):
            raise StorageError(
                f"{stuck} slices cannot leave the stage",
                hint="`copygate fs check` names their files; delete those, also from the trash, "
                "and run this command again",
            )


def stuck_slices(link: BlockingLink, monitor: Monitor) -> int:
    """Counts them after the service has removed the files that were just deleted for good."""
    deadline = ProgressDeadline(RECLAIM_S)
    while (found := link.describe()).stuck_slices:
        unlinked = found.totals.unlinked
        is_done = unlinked.inodes <= found.totals.held.inodes
        if is_done or deadline.has_expired(unlinked.inodes + unlinked.stored):
            break
        monitor.check()
        time.sleep(0.2)
    return found.stuck_slices


def drain(link: BlockingLink, slices: Slices, monitor: Monitor) -> None:
    """Moves as much as is staged at the start, and tries stuck slices again."""
    total, done = link.describe().totals.staged, 0
    request = pb.MoveStaged()
    while total:
        monitor.report("staged data", min(done, total), total)
        request.count, request.with_stuck = layout.MOVES_MAX if done < total else 0, True
        response = link.call(move_staged=request)
        if not response.staged:
            break
        request = pb.MoveStaged(after=response.next)
        outcomes = parallel(partial(_upload, slices), response.staged, STREAMS)
        for one, is_moved in zip(response.staged, outcomes, strict=True):
            (request.moved if is_moved else request.stuck).append(one)
            done += layout.padded(one.slice.length)


def _upload(slices: Slices, staged: pb.Staged) -> bool:
    part = staged.slice
    try:
        slices.backend.write(part.address, slices.read(part, 0, part.length))
    except DamagedError, TakenError:
        return False
    return True


def destroy(cluster: Session, system: pb.FileSystem) -> None:
    """Deletes the volume, and those that interrupted commands have left."""
    stage = pb.FileSystem(name=system.name, uuid=system.uuid)
    prefix, numbers = f"{volume_of(stage)}-stage-", {system.stage_id, system.former_stage_id}
    with contextlib.suppress(NotFoundError):
        for entry in Volumes(cluster).list(registry.directory_of(system.name)):
            with contextlib.suppress(ValueError):
                numbers.add(int(entry.path.removeprefix(prefix), 16))
    for stage.stage_id in numbers - {0}:
        volume.destroy(cluster, stage)
