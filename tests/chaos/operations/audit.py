# SPDX-License-Identifier: BSD-3-Clause
"""The end of a round: compares everything with the model, deletes it, and looks for remains."""

import contextlib
import math
import shutil

import copygate

from chaos.operations import backup_work, volume_work
from chaos.operations.admin import Busy
from chaos.operations.content import ProblemError
from chaos.operations.history import check_same
from chaos.operations.model import RefusedError


def compare_data(admin):
    """No operation runs. Returns the volumes and the snapshots that were compared."""
    volumes, found = admin.model.ready_volumes(), {e.uuid: e for e in volume_work.listing(admin)}
    problems = []
    for volume in volumes:
        try:
            _compare_volume(admin, volume, found)
        except ProblemError as problem:
            problems.append(str(problem))
    if problems:
        known = {volume.uuid for volume in volumes}
        others = [f"there is also {info}" for uuid, info in found.items() if uuid not in known]
        raise ProblemError("\n".join(problems + others))
    snapshots = [snapshot for snapshot in admin.model.snapshots.values() if snapshot.ready]
    for snapshot in snapshots:
        info = admin.do("site.snapshots.get", snapshot.name)
        if info.suspect or (snapshot.protected < math.inf and not info.protected):
            raise ProblemError(f"a snapshot is suspect or has lost its protection: {info}")
        check_same(admin.do("read", snapshot.name), snapshot.image, snapshot.name)
    deleted = {info.uuid for info in admin.do("site.volumes.list_deleted") if not info.purging}
    if different := deleted ^ {v.uuid for v in admin.model.all_volumes() if v.in_bin}:
        raise ProblemError(f"these are left over or missing in the recycle bin: {different}")
    return volumes, snapshots


def _compare_volume(admin, volume, found):
    if volume.uuid not in found:
        raise ProblemError(f"{volume.name} with the striping {volume.stripe} is missing")
    volume_work.check_identity(volume, found[volume.uuid])
    try:
        volume_work.read(admin, volume)
    except RefusedError:
        if not volume.rewriting:
            raise


def finish_everything(admin):
    """Brings back the deleted volumes, and ends the abandoned operations."""
    for volume in admin.model.all_volumes():
        if volume.in_bin:
            volume_work.undelete(admin, volume)

    def refusals():
        found = []
        for _ in list(admin.model.abandoned):
            try:
                volume_work.resume(admin)
            except RefusedError as refusal:
                found.append(refusal)
        return found

    admin.site.until(refusals, "the end of the abandoned operations")


def compare(admin):
    """Returns how much was compared."""
    volumes, snapshots = compare_data(admin)
    listed = {entry.path for entry in volume_work.listing(admin)}
    if left := listed - {volume.path for volume in volumes}:
        raise ProblemError(f"these volumes are left over: {sorted(left)}")
    for volume in volumes:
        volume_work.check_settings(admin, volume)
    for replica in admin.do("second.replication.list"):
        if replica.last:
            history = admin.model.volumes[replica.volume.lstrip("/")].history
            history.lifetime.check(admin.do("read_replica", replica.last), replica.last)
    if left := [s.path for s in admin.do("site.snapshots.list") if _is_temporary(s)]:
        raise ProblemError(f"temporary snapshots are left: {left}")
    backup_work.check_retained(admin)
    backups = backup_work.listing(admin)
    for info in backups:
        backup_work.check_backup(admin, info)
    return f"{len(volumes)} volumes, {len(snapshots)} snapshots and {len(backups)} backups"


def _is_temporary(snapshot):
    return snapshot.name.startswith("move-") and not snapshot.deleting


def delete_everything(admin):
    site = admin.site
    for snapshot in admin.do("site.snapshots.list"):
        if snapshot.protected:
            admin.do("site.snapshots.protect", snapshot.path, protected=False)
    for name in ("site", "second"):
        site.until(lambda name=name: _delete_volumes(admin, name), "the deletion of all volumes")
    for entry in admin.do("site.volumes.list"):
        admin.do("site.volumes.delete", entry.path)  # a directory
    if site.target.exists():
        ids = [info.id for info in backup_work.listing(admin)]
        with contextlib.suppress(RefusedError):
            final = copygate.NotFoundError
            admin.do("backups.prune", *ids, give_up=1, give_up_restores=True, final=final)
        files = [path for path in site.target.rglob("*") if path.is_file() and path.stat().st_size]
        if left := [str(path) for path in files if path.name != "copygate-backups.json"]:
            raise ProblemError(f"the backup target is not empty: {left}")
        shutil.rmtree(site.target)
    site.until(lambda: _remains(admin), "an empty cluster")


def _delete_volumes(admin, site):
    """Returns those that are left. A parent can go only after its clones."""
    left = []
    for entry in admin.do(f"{site}.volumes.list", recursive=True):
        if entry.type == "volume":
            try:
                volume_work.delete_path(admin, entry.path, busy=Busy.FINAL, site=site)
            except RefusedError as refusal:
                left.append(f"{entry.path}: {refusal}")
    return left


def _remains(admin):
    status = admin.do("site.status")
    disks = admin.site.cluster.disks.values()
    remains = {
        "volumes": status.volumes,
        "allocated": status.allocated,
        "sessions": status.sessions,
        "restores": status.waiting_restores,
        "recycle bin": admin.do("site.volumes.list_deleted"),
        "exports": admin.do("site.exports.list").exports,
        "chunks": [str(path) for disk in disks for path in disk.data.glob("chunks/*/chunk_*")],
        "at the second site": admin.do("second.status").allocated,
    }
    return {kind: found for kind, found in remains.items() if found}
