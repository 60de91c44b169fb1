# SPDX-License-Identifier: BSD-3-Clause
"""The backup of the metadata, its loss, and the recovery."""

import contextlib
import shutil

import copygate

from chaos.metadata import FIRST
from chaos.operations import volume_work
from chaos.operations.content import ProblemError
from chaos.operations.model import RefusedError


def back_up(admin):
    """Returns the file, and the clones in it."""
    clones = [volume for volume in admin.model.ready_volumes() if volume.clone]
    backup = admin.site.folder / admin.model.name("mds")
    admin.site.on_metadata("backup", backup)
    admin.site.note("backed up the metadata")
    return backup, clones


def destroy_one(admin, volumes):
    for volume in volumes:
        with contextlib.suppress(RefusedError):
            volume_work.delete(admin, volume, permanent=True)
            return


def lose_and_recover(admin, backup):
    """All chunkservers run, so nothing about volumes may be lost. Users are those of the backup."""
    with admin.site.outdated:
        _restore(admin.site, backup)
        result = _recover(admin)
    if admin.random.random() < 0.25:
        _recover(admin)
    for user in result.users:
        if user.name.startswith("user"):
            admin.do("site.users.delete", user.name, done=copygate.NotFoundError)
    admin.counts["recovery"] += 1


def _restore(site, backup):
    servers = [site.daemons[host] for host in site.metadata_hosts]
    for server in servers:
        server.kill()
    site.note("lost the metadata")
    if site.cluster.metadata.etcd:
        site.until(lambda: site.on_metadata("restore", "--set-aside", backup, check=False), "etcd")
    else:
        shutil.rmtree(site.cluster.metadata.disk.path / FIRST)
        site.on_metadata("restore", backup)
    for server in servers:
        server.launch()
    for server in servers:
        server.wait_ready()


def _recover(admin):
    result = admin.do("recover_metadata", long=True)
    admin.site.note(f"recovered: {result.done}; unknown: {result.unknown}")
    if result.unknown_volumes:
        raise ProblemError(f"the recovery does not know {result.unknown_volumes}")
    return result
