# SPDX-License-Identifier: BSD-3-Clause
"""The API of volumes, their snapshots, clones and limits, and the recycle bin."""

from dataclasses import dataclass
from typing import Annotated, Any, Literal

from fastapi import APIRouter, Query

from gateway.api.clones import CloneResult
from gateway.api.limits import Limit
from gateway.api.snapshots import KeepRule, Schedule, SnapshotInfo, snapshot_info
from gateway.api.volumes import DirectoryInfo, VolumeDetails, VolumeInfo
from gateway.errors import NotFoundError
from gateway.transfer.rollback import check_rollback
from gateway.volumes import snapshots
from gateway.volumes.names import MARK, volume_path
from gateway.volumes.retention import parse_keep
from gateway.volumes.writing import refuse_in_use
from gateway.web.jobs import Job
from gateway.web.routes import Body, Page, SeenId, Selected, route
from gateway.web.site import User

router = APIRouter(tags=["Volumes"])
_ID = Query(ge=1, lt=1 << 63)
Level = Literal["ok", "warning", "fault"]


class NewVolume(Body):
    name: str
    size: int | str
    pool: str | None = None


class NewDirectory(Body):
    name: str


class NewSchedule(Body):
    """Such as every "1h", and keep "24h,7d"."""

    every: int | str
    keep: str


class NewSize(Body):
    size: int | str
    force: bool = False


class NewLimits(Body):
    """Each is a rate per second. A limit can also be "default" or "unlimited"."""

    iops: int | str | None = None
    read_iops: int | str | None = None
    write_iops: int | str | None = None
    bandwidth: int | str | None = None
    read_bandwidth: int | str | None = None
    write_bandwidth: int | str | None = None
    iops_burst: int | str | None = None
    read_iops_burst: int | str | None = None
    write_iops_burst: int | str | None = None
    bandwidth_burst: int | str | None = None
    read_bandwidth_burst: int | str | None = None
    write_bandwidth_burst: int | str | None = None
    burst_seconds: int | None = None
    clear: bool = False


class NewSnapshot(Body):
    volume: str
    name: str | None = None


class NewClone(Body):
    snapshot: str
    name: str
    pool: str | None = None


class Rollback(Body):
    snapshot: str
    take_over: bool = False
    keep_current: bool = True
    if_uuid: str | None = None


class Flatten(Body):
    name: str
    rate: int | str | None = None


@dataclass(frozen=True)
class Deleted:
    """Only a volume that was not deleted permanently can be recovered."""

    path: str
    permanent: bool


@dataclass(frozen=True)
class VolumeLimits:
    """The limits that apply to a volume: its own and its pool's."""

    path: str
    limits: tuple[Limit, ...]


def _search(user: User, selection: Selected, **which: Any) -> Page[VolumeInfo]:
    offset, limit = selection.offset, selection.limit
    found, total = user.cluster.volumes.search(
        selection.search.strip(), sort=selection.sort or "path", offset=offset, limit=limit, **which
    )
    return Page(found, total, offset, limit)


@route(router, "GET /volumes")
def list_volumes(
    user: User,
    selection: Selected,
    moving: bool = False,
    level: Level | None = None,
    directory: str = "",
) -> Page[VolumeInfo]:
    """All volumes, or those below a `directory`, or whose condition has a `level`. They can be
    sorted by path, size, created and pool."""
    return _search(user, selection, moving=moving, level=level, directory=directory)


@route(router, "POST /volumes", 201)
def create_volume(user: User, body: NewVolume) -> VolumeInfo:
    """As `copygate volume create`. A size is in bytes, or text such as "10G"."""
    return user.cluster.volumes.create(**body.model_dump())


@route(router, "GET /volumes/{name:path}")
def get_volume(user: User, name: str) -> VolumeDetails:
    """As `copygate volume info`. It asks the chunkservers for the used space."""
    with user.site.slow_request():
        return user.cluster.volumes.details(name)


@route(router, "PATCH /volumes/{name:path}")
def resize_volume(user: User, name: str, body: NewSize, if_id: SeenId = None) -> VolumeInfo:
    """As `copygate volume resize`."""
    user.check_id(name, if_id)
    return user.cluster.volumes.resize(name, **body.model_dump())


@route(router, "DELETE /volumes/{name:path}")
def delete_volume(
    user: User, name: str, with_snapshots: bool = False, if_id: SeenId = None, force: bool = False
) -> Deleted:
    """Moves a volume to the recycle bin. With `if_id`, only if it has that ID. A file system's
    data volume needs `force`."""
    user.cluster.volumes.delete(name, with_snapshots=with_snapshots, if_id=if_id, force=force)
    return Deleted(volume_path(name), permanent=False)


@route(router, "GET /directories")
def list_directories(user: User, selection: Selected) -> Page[DirectoryInfo]:
    """The directories at all depths. DELETE /volumes/NAME removes an empty one."""
    offset, limit = selection.offset, selection.limit
    found, total = user.cluster.volumes.search_directories(
        selection.search.strip(), sort=selection.sort or "path", offset=offset, limit=limit
    )
    return Page(found, total, offset, limit)


@route(router, "POST /directories", 201)
def create_directory(user: User, body: NewDirectory) -> DirectoryInfo:
    """As `copygate volume create --folder`."""
    return user.cluster.volumes.create_directory(body.name)


@route(router, "GET /recycle-bin")
def list_deleted(user: User, selection: Selected) -> Page[VolumeInfo]:
    """As `copygate volume list --deleted`."""
    return _search(user, selection, deleted=True)


@route(router, "POST /recycle-bin/{name:path}")
def recover_volume(
    user: User, name: str, volume_id: Annotated[int, _ID], new_name: str | None = None
) -> VolumeInfo:
    """As `copygate volume recover`."""
    return user.cluster.volumes.recover(name, volume_id=volume_id, new_name=new_name)


@route(router, "DELETE /recycle-bin/{name:path}")
def purge_volume(user: User, name: str, volume_id: Annotated[int, _ID]) -> Deleted:
    """Destroys a deleted volume with its snapshots."""
    user.cluster.volumes.delete(name, permanent=True, volume_id=volume_id)
    return Deleted(volume_path(name), permanent=True)


@route(router, "GET /limits/{name:path}")
def get_limits(user: User, name: str) -> VolumeLimits:
    """As `copygate volume limit` without options."""
    return VolumeLimits(volume_path(name), user.cluster.limits.get(name))


@route(router, "PATCH /limits/{name:path}")
def set_limits(user: User, name: str, body: NewLimits, if_id: SeenId = None) -> VolumeLimits:
    """Replaces each given limit together with its burst."""
    user.check_id(name, if_id)
    return VolumeLimits(volume_path(name), user.cluster.limits.set(name, **body.model_dump()))


@route(router, "GET /snapshots")
def list_snapshots(user: User, selection: Selected, volume: str = "") -> Page[SnapshotInfo]:
    """The snapshots of one volume or of all."""
    return selection.page(user.cluster.snapshots.list(volume or None))


@route(router, "POST /snapshots", 201)
def create_snapshot(user: User, body: NewSnapshot, if_id: SeenId = None) -> SnapshotInfo:
    """Without a name, the snapshot's number becomes its name."""
    user.check_id(body.volume, if_id)
    return user.cluster.snapshots.create(body.volume + (MARK + body.name if body.name else ""))


@route(router, "DELETE /snapshots/{name:path}")
def delete_snapshot(user: User, name: str, if_uuid: str | None = None) -> Deleted:
    """Deletes the snapshot VOLUME@NAME. With `if_uuid`, only if it has that UUID."""
    user.cluster.snapshots.delete(name, if_uuid=if_uuid)
    return Deleted(volume_path(name), permanent=True)


@route(router, "GET /schedules/{name:path}")
def get_schedule(user: User, name: str) -> Schedule:
    """As `copygate snapshot schedule` without options."""
    return user.cluster.snapshots.get_schedule(name)


@route(router, "PUT /schedules/{name:path}")
def set_schedule(
    user: User, name: str, body: NewSchedule, if_id: SeenId = None, if_keep: str | None = None
) -> Schedule:
    """The MDS then takes snapshots, and deletes the scheduled ones that `keep` does not keep.
    With `if_keep`, only if those are the present rules; "none" stands for no schedule."""
    user.check_id(name, if_id)
    if if_keep is not None:
        seen = [] if if_keep == "none" else parse_keep(if_keep)
        if get_schedule(user, name).keep != tuple(KeepRule(r.count, r.periodS) for r in seen):
            raise NotFoundError(
                "the schedule was changed in the meantime", hint="look at it, and set it again"
            )
    user.cluster.snapshots.set_schedule(name, **body.model_dump())
    return get_schedule(user, name)


@route(router, "DELETE /schedules/{name:path}")
def remove_schedule(user: User, name: str, if_id: SeenId = None) -> Schedule:
    """Existing snapshots are kept."""
    user.check_id(name, if_id)
    user.cluster.snapshots.remove_schedule(name)
    return get_schedule(user, name)


@route(router, "POST /clones", 201)
def create_clone(user: User, body: NewClone, if_uuid: str | None = None) -> CloneResult:
    """As `copygate clone`. It copies no data. With `if_uuid`, the snapshot must have that UUID."""
    if if_uuid is not None:
        snapshots.find(user.session, body.snapshot, if_uuid=if_uuid)
    return user.cluster.clones.create(**body.model_dump())


@route(router, "POST /rollback", 202)
def roll_back(user: User, body: Rollback) -> Job:
    """Starts `copygate snapshot rollback`. A cancelled rollback leaves a mix of both states."""
    found = snapshot_info(
        check_rollback(user.session, body.snapshot, take_over=body.take_over, if_uuid=body.if_uuid)
    )
    refuse_in_use(user.session, found.volume, take_over=body.take_over)
    options = body.model_dump(exclude={"snapshot"}) | {"if_uuid": found.uuid}
    return user.site.jobs.start(
        user.session,
        "rollback",
        found.volume,
        lambda cluster, **monitor: cluster.snapshots.rollback(found.path, **options, **monitor),
    )


@route(router, "POST /flatten", 202)
def flatten(user: User, body: Flatten, if_id: SeenId = None) -> Job:
    """Starts `copygate flatten`. `rate` limits the bytes per second."""
    user.check_id(body.name, if_id)
    return user.site.jobs.start(
        user.session,
        "flatten",
        user.cluster.volumes.get(body.name).path,
        lambda cluster, **monitor: cluster.clones.flatten(**body.model_dump(), **monitor),
    )
