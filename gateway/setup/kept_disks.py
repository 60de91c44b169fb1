# SPDX-License-Identifier: BSD-3-Clause
"""Which data disks a machine may bring along with their data. Pure."""

from __future__ import annotations

from gateway.errors import BusyError, ExistsError, InvalidArgumentError, NotFoundError
from gateway.health.status import Chunkserver, Status
from gateway.setup.model import Facts, Machine, Place, Remote, Request


def check_disk(path: str, place: Place, request: Request, facts: Facts) -> None:
    """What can be checked before the cluster is known."""
    is_new = facts.machine is None
    if facts.cached and facts.cached.rebuilding and not is_new:
        raise BusyError("the cluster is being rebuilt", hint="add this disk afterwards")
    if request.rebuild and is_new and not place.cluster:
        raise NotFoundError(
            f"{path}/copygate has no chunkserver's data",
            hint="give only the cluster's data disks, and add empty ones after the rebuild",
        )
    if place.has_data and not (place.cluster and is_new and (request.replace or request.rebuild)):
        reuse = "; if this machine was reinstalled, add --join --replace with its former name"
        raise ExistsError(
            f"{path}/copygate is not empty",
            hint="use an empty disk" + reuse * bool(place.cluster and is_new),
        )


def _with_data(machine: Machine, facts: Facts) -> dict[str, Place]:
    places = {d.data: facts.places[d.data.removesuffix("/copygate")] for d in machine.disks}
    return {data: place for data, place in places.items() if place.has_data}


def _check_cluster(name: str, found: str, wanted: str | None) -> None:
    if found != wanted:
        raise ExistsError(
            f"{name} belongs to another cluster, {found}", hint=f"this cluster is {wanted}"
        )


def cluster_of(machine: Machine, facts: Facts) -> str:
    """The UUID that the disks and the backups of a rebuild have in common."""
    found = {data: place.cluster for data, place in _with_data(machine, facts).items()}
    of_mds = {path: uuid for path, uuid in facts.backups.items() if uuid}
    if len(of_mds) > 1 or len(facts.backups) - len(of_mds) > 1:
        raise InvalidArgumentError("give at most one backup mds-TIME.sqlite and one fs-TIME.sqlite")
    wanted = next(iter(found.values()))
    for name, uuid in (found | of_mds).items():
        _check_cluster(name, uuid, wanted)
    return wanted


def describe_rebuild(facts: Facts) -> str:
    lines = [
        "This makes new servers for these disks. If a former server is left, use --only-server "
        "there instead, and otherwise keep them all off.",
        "The volumes keep their data. The settings for backups and mail are lost.",
        "Users that are newer than the backup are lost."
        if any(facts.backups.values())
        else "Without a backup mds-TIME.sqlite, all users and the authority are lost.",
        "File systems lose all changes after their backup."
        if "" in facts.backups.values()
        else "Without a backup fs-TIME.sqlite, all file systems are lost.",
    ]
    return "\n".join(lines)


def chunkservers(
    machine: Machine, facts: Facts, remote: Remote, status: Status
) -> list[Chunkserver]:
    """Those of `machine.replaces` whose disks the joining machine has. Refuses all other data."""
    kept: list[Chunkserver] = []
    for data, place in _with_data(machine, facts).items():
        _check_cluster(data, place.cluster, remote.cluster.rebuilding or status.cluster)
        if remote.cluster.rebuilding:
            continue
        disk = next((d for d in status.chunkservers if d.id == remote.disks.get(place.disk)), None)
        if disk is None or disk.retiring:
            raise ExistsError(
                f"the cluster has given up the disk of {data}",
                hint="delete that directory, and run the command again",
            )
        if disk.server != machine.replaces:
            raise ExistsError(f"{data} is a disk of {disk.server}, not of {machine.replaces}")
        kept.append(disk)
    return kept
