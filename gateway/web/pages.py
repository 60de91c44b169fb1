# SPDX-License-Identifier: BSD-3-Clause
"""The pages of the cluster and its volumes. They only read: their forms call the API."""

import contextlib
from dataclasses import replace

from fastapi import APIRouter, Request, Response

from gateway.api import problems
from gateway.api.snapshots import SnapshotInfo
from gateway.api.volumes import VolumeInfo
from gateway.errors import AccessError, StorageError, UnavailableError
from gateway.health import advice, faults, planned
from gateway.health import filesystems as fs_health
from gateway.health.filesystems import FileSystemHealth, Finding
from gateway.health.health import describe_pools
from gateway.health.status import Chunkserver
from gateway.transfer.restore import begun_backup
from gateway.volumes import namespace, searching
from gateway.volumes.names import MARK
from gateway.web import api_cluster, api_exports, api_volumes, charts
from gateway.web.backup_target import backup_error, last_backups
from gateway.web.render import render
from gateway.web.routes import Selected, Selection
from gateway.web.site import User
from gateway.web.wording import for_page

router = APIRouter()
_FEW = Selection(limit=10)


def pool_names(user: User) -> list[str]:
    pools = describe_pools(user.session.status())
    names = (pool.name for pool in pools if pool.state != "unused")
    return sorted(names, key=lambda name: (name != "default", name))


@router.get("/")
def overview(request: Request, user: User) -> Response:
    status, rebuilds, moves = user.cluster.status(), None, None
    warnings = [faults.Problem(text, serious=False) for text in status.warnings]
    with contextlib.suppress(UnavailableError):  # the status says why
        if user.is_observer:
            warnings = list(problems.warnings(user.session, status))
            rebuilds = api_cluster.list_replica_moves(user, _FEW)
        if len(status.pools) > 1:
            moves = api_volumes.list_volumes(user, _FEW, moving=True)
    return render(
        request,
        "overview",
        status=status,
        headline=advice.headline(status).partition(": ")[2],
        planned=[*map(planned.sentence, status.planned)],
        problems=faults.find(status) + warnings,
        charts=charts.of(user.cluster.activity()),
        rebuilds=rebuilds,
        moves=moves,
        jobs=[job for job in user.site.jobs.of(user.login) if job.state == "running"],
    )


@router.get("/volumes")
def volumes(
    request: Request,
    user: User,
    selection: Selected,
    level: api_volumes.Level | None = None,
    directory: str = "",
) -> Response:
    page = api_volumes.list_volumes(user, selection, level=level, directory=directory)
    return render(
        request,
        "volumes",
        page=page,
        pools=pool_names(user),
        clients=searching.clients(user.session, [one.path for one in page.items]),
        backed_up=last_backups(user.site.backups, page.items),
    )


@router.get("/load")
def load(request: Request, user: User, selection: Selected) -> Response:
    page = api_cluster.list_volume_load(user, selection)
    return render(request, "load", sort="-iops", page=page)


@router.get("/directories")
def directories(request: Request, user: User, selection: Selected) -> Response:
    return render(request, "directories", page=api_volumes.list_directories(user, selection))


@router.get("/volumes/{name:path}")
def volume(request: Request, user: User, name: str, selection: Selected) -> Response:
    cluster = user.cluster
    found = cluster.volumes.get(name)
    if found.type == "snapshot":
        found = cluster.volumes.get(cluster.snapshots.get(name).volume)
    snapshots = [] if found.link else cluster.snapshots.list(found.path)
    exported = None
    with contextlib.suppress(StorageError):  # another export is damaged; the overview says so
        exported = api_exports.find(user, found.path)
    found = replace(found, condition=cluster.volumes.conditions(found.path).get(found.path))
    return render(
        request,
        "volume",
        volume=found,
        resumed=_snapshot_to_resume(user, found, snapshots),
        resumed_backup=_is_interrupted(found)
        and begun_backup(namespace.get(user.session, found.path)),
        schedule=cluster.snapshots.get_schedule(found.path),
        backed_up=last_backups(user.site.backups, [found]).get(found.path),
        backup_error=backup_error(found),
        clones=searching.clones(user.session, found.path),
        clients=namespace.clients(user.session, found.path),
        limits=cluster.limits.get(found.path),
        page=selection.page(reversed(snapshots)),
        snapshot_count=len(snapshots),
        exported=exported,
        jobs=[job for job in user.site.jobs.of(user.login) if job.volume == found.path][:3],
    )


def _is_interrupted(volume: VolumeInfo) -> bool:
    problems = volume.condition.problems if volume.condition else ()
    return any(one.code == "interrupted" for one in problems)


def _snapshot_to_resume(
    user: User, volume: VolumeInfo, snapshots: list[SnapshotInfo]
) -> SnapshotInfo | None:
    """That of an interrupted rollback, once no process can continue it."""
    if not (volume.partial_rollback and _is_interrupted(volume)):
        return None
    name = namespace.get(user.session, volume.path).rewrite_source.rpartition(MARK)[2]
    return next((one for one in snapshots if one.name == name and not one.deleting), None)


@router.get("/usage/{name:path}")
def usage(request: Request, user: User, name: str) -> Response:
    """A part of the volume's page. It is fetched only once, because it opens the volume."""
    found, may_read = user.cluster.volumes.get(name), user.login.roles != ("monitor",)
    with user.site.slow_request():
        used = user.cluster.volumes.used(name)[found.path] if may_read else None
    return render(request, "usage", volume=found, used=used, may_read=may_read)


@router.get("/jobs/{job_id}")
def job(request: Request, user: User, job_id: str) -> Response:
    """The notice that follows a job on every page."""
    return render(request, "job", job=replace(api_cluster.get_job(user, job_id)))


@router.get("/recycle-bin")
def recycle_bin(request: Request, user: User, selection: Selected) -> Response:
    return render(request, "recycle-bin", page=api_volumes.list_deleted(user, selection))


@router.get("/machines")
def machines(request: Request, user: User) -> Response:
    return render(request, "machines", machines=user.cluster.machines())


@router.get("/disks")
def disks(request: Request, user: User, selection: Selected) -> Response:
    def shown(disk: Chunkserver) -> tuple[str | None, ...]:
        place = disk.server, disk.data, disk.pool, disk.zone
        return str(disk.id), for_page(disk.condition), *place, *(d.serial for d in disk.devices)

    status = user.cluster.status()
    page = selection.page(status.chunkservers, shown=shown)
    return render(request, "disks", pools=status.pools, page=page)


@router.get("/filesystems")
def filesystems(request: Request, user: User, selection: Selected) -> Response:
    def findings(health: FileSystemHealth | None) -> tuple[list[Finding], list[Finding]]:
        return ([*fs_health.faults(health)], [*fs_health.warnings(health)]) if health else ([], [])

    page = api_cluster.list_filesystems(user, selection)
    return render(request, "filesystems", page=page, findings=findings)


@router.get("/users")
def users(request: Request, user: User, selection: Selected) -> Response:
    if not user.is_admin:
        raise AccessError("this page needs the role admin")
    is_secured = user.session.status().security.has_authority
    page = api_cluster.list_users(user, selection) if is_secured else None
    return render(request, "users", page=page)
