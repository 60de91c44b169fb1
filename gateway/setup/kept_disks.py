# SPDX-License-Identifier: BSD-3-Clause
"""Which data disks a machine may bring along with their data. Pure."""

from gateway.errors import ExistsError, InvalidArgumentError, NotFoundError
from gateway.health.status import Chunkserver, Status
from gateway.setup.model import Facts, Machine, Place, Remote, Request

_OTHER_DISK = "use an empty disk instead, and keep this one until you have checked the volumes"


def check_disk(path: str, place: Place, request: Request, facts: Facts) -> None:
    """What can be checked before the cluster is known."""
    machine = facts.machine
    is_rebuilding = bool(machine and facts.cached and facts.cached.rebuilding)
    if (request.rebuild or is_rebuilding) and not place.cluster:
        raise NotFoundError(
            f"{path}/copygate has no chunkserver's data",
            hint="mount the cluster's data disk there; add empty disks after the rebuild",
        )
    if machine and machine.rebuilds and (request.rebuild or is_rebuilding):  # a forgotten disk
        _check_cluster(f"{path}/copygate", place.cluster, machine.rebuilds)
    elif place.has_data and (
        machine or not (place.cluster and (request.replace or request.rebuild))
    ):
        raise ExistsError(f"{path}/copygate is not empty", hint=_use_of(place, machine))


def _use_of(place: Place, machine: Machine | None) -> str:
    if machine and place.cluster and place.cluster == machine.rebuilds:
        return "if the rebuild has left this disk out, use `copygate recover from-disks`"
    if machine or not place.cluster:
        return "use another disk that is empty"
    return "to keep its data, see `copygate recover`; otherwise use another disk that is empty"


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
        "This makes new servers for these disks, so all former servers must be lost. If two are "
        "left, use `copygate machine replace` instead. If one is left, run there: "
        "copygate recover last-server --keep-disks",
        "The volumes keep their data. The settings for backups and mail are lost.",
        "Users that are newer than the backup are lost."
        if any(facts.backups.values())
        else "Without a backup mds-TIME.sqlite, all users and the authority are lost.",
        "File systems lose all changes after their backup."
        if "" in facts.backups.values()
        else "Without a backup fs-TIME.sqlite, all file systems are lost.",
    ]
    return "\n".join(lines)


def describe_unnamed(machine: Machine, facts: Facts) -> str:
    """Empty unless a machine that replaces another one has brought only some of its disks."""
    status = facts.remote.status if facts.remote else None
    if not (status and machine.replaced_disks and _with_data(machine, facts)):
        return ""
    lost = (one.data for one in status.chunkservers if one.id in machine.replaced_disks)
    return (
        f"{machine.replaces} also had {', '.join(lost)}. This gives up each of those disks, and "
        "rebuilds its replicas. If a disk still exists, mount it and add it with --disk instead."
    )


def check_late(machine: Machine, facts: Facts, remote: Remote) -> None:
    """A finished rebuild knows the disks of a forgotten machine only by their IDs."""
    disks = {place.disk for place in _with_data(machine, facts).values()}
    if "" not in remote.disks or not disks.isdisjoint(remote.disks):
        raise InvalidArgumentError(
            "the cluster is not being rebuilt",
            hint="use `copygate machine replace` with the machine's former name",
        )


def chunkservers(
    machine: Machine, facts: Facts, remote: Remote, status: Status
) -> list[Chunkserver]:
    """Those of `machine.replaces` whose disks the joining machine has. Refuses all other data."""
    kept: list[Chunkserver] = []
    for data, place in _with_data(machine, facts).items():
        _check_cluster(data, place.cluster, remote.cluster.rebuilding or status.cluster)
        if machine.rebuilds:
            continue
        if any(one.uid in place.gave_up for one in remote.cluster.servers):
            raise ExistsError(
                f"{data} has continued alone with the last server, so it differs from the cluster",
                hint=_OTHER_DISK,
            )
        disk = next((d for d in status.chunkservers if d.id == remote.disks.get(place.disk)), None)
        if disk is None or disk.retiring:
            raise ExistsError(f"the cluster has given up the disk of {data}", hint=_OTHER_DISK)
        if disk.server != machine.replaces:
            raise ExistsError(f"{data} is a disk of {disk.server}, not of {machine.replaces}")
        kept.append(disk)
    return kept
