# SPDX-License-Identifier: BSD-3-Clause
"""Plans `disk replace` and `disk remove`. The planners are pure.

They store no progress: the cluster's chunkservers and the mounted disk show what is left to do.
"""

import os
from collections.abc import Container, Iterable, Iterator, Sequence
from dataclasses import replace

from gateway.errors import BusyError, ExistsError, InvalidArgumentError, NotFoundError
from gateway.health.status import Chunkserver
from gateway.rpc.endpoint import written
from gateway.setup import checks
from gateway.setup.actions import Actions
from gateway.setup.disk import actions
from gateway.setup.disk.actions import DiskFacts
from gateway.setup.model import Disk, Request
from gateway.setup.step import Step

_ADD_FIRST = (
    "mount the new disk elsewhere, and use `copygate disk add`, then `copygate disk remove`"
)


def replacement_steps(path: str, request: Request) -> list[Step]:
    path = os.path.realpath(path)  # which tolerates a dead disk
    return plan_replacement(path, request, actions.observe(path))


def removal_steps(path: str) -> list[Step]:
    return plan_removal(os.path.realpath(path), actions.observe(None))


def plan_replacement(path: str, request: Request, facts: DiskFacts) -> list[Step]:
    """The new disk is mounted at `path`. Its unit may have started on it already."""
    disk = _disk(path, facts)
    if disk.data == path:
        raise InvalidArgumentError(
            f"{path} is the directory of an adopted chunkserver",
            hint=_ADD_FIRST,
        )
    servers = _chunkservers(disk, facts)
    new = next((one for one in servers if one.id == facts.mounted), None)
    old = [one for one in servers if one is not new]
    if new is not None and not old and new.id == facts.last_replacement and _is_sound(new):
        return []
    if new is not None and (not old or new.retiring or new.disk_error):
        raise ExistsError(
            f"{path} still has the disk of {_named(new)}",
            hint=f"run `umount --lazy {path}`, mount an empty disk there, and repeat the command",
        )
    place = facts.general.places[path]
    if new is not None or facts.is_unregistered:
        place = replace(place, has_data=False, free_bytes=checks.DISK_OVERHEAD)
    general = replace(facts.general, places={path: place})
    checks.check_disk(path, disk.port, request, general)
    _check_majority(old, facts, without={one.id for one in old})
    steps = []
    if new is None or not new.online:
        text = f"start {disk.unit} on the new disk"
        steps.append(Step(text, actions.start_anew, disk, [one.id for one in servers]))
    steps += _empty(old)
    steps.append(Step(f"record the new disk at {path}", actions.record_replacement, disk))
    return [*steps, *_forget(old)]


def plan_removal(path: str, facts: DiskFacts) -> list[Step]:
    disk = _disk(path, facts)
    servers = _chunkservers(disk, facts)
    _check_majority(servers, facts, without=())
    _check_destinations(path, servers, facts)
    labels = "".join(f" ({device.label})" for one in servers[-1:] for device in one.devices)
    text = f"release {path}{labels}; erase it, because it has volume data and iSCSI secrets"
    return [
        *_empty(servers),
        Step(f"stop and disable {disk.unit}", actions.disable, disk),
        *_forget(servers),
        Step(text, actions.release, disk),
    ]


def _disk(path: str, facts: DiskFacts) -> Disk:
    disks = {one.data.removesuffix("/copygate"): one for one in facts.machine.disks}
    if path not in disks:
        raise NotFoundError(
            f"{path} is not a data disk of this machine; those are: {', '.join(disks) or 'none'}"
        )
    if disks[path].unit not in facts.general.applied.units:
        raise BusyError(f"{path} is not in use yet", hint="see: copygate setup")
    return disks[path]


def _chunkservers(disk: Disk, facts: DiskFacts) -> list[Chunkserver]:
    """All that this disk's unit has run and the cluster still lists."""
    machine = facts.machine
    return [
        one
        for one in facts.status.chunkservers
        if (one.server, one.data) == (machine.name, disk.data)
        or one.address == written(machine.address, disk.port)
    ]


def _is_sound(server: Chunkserver) -> bool:
    is_suspect = any(device.health in ("worn", "failing") for device in server.devices)
    return server.online and not (server.disk_error or server.retiring or is_suspect)


def _named(server: Chunkserver) -> str:
    return f"chunkserver {server.id}" + "".join(f" ({one.label})" for one in server.devices)


def _empty(servers: Sequence[Chunkserver]) -> Iterator[Step]:
    for one in servers:
        if one.needed:
            yield Step(f"put the replicas of {_named(one)} on other disks", Actions.retire, one.id)
    if ids := [one.id for one in servers if one.needed]:
        text = "wait for the replicas; after an interruption, the cluster continues with them"
        yield Step(text, Actions.drain, ids)


def _forget(servers: Iterable[Chunkserver]) -> list[Step]:
    return [Step(f"forget chunkserver {one.id}", Actions.forget, one.id) for one in servers]


def _check_majority(
    servers: Sequence[Chunkserver], facts: DiskFacts, without: Container[int]
) -> None:
    if copyset := checks.lacking_majority(facts.copysets, {one.id for one in servers}, without):
        hint = "start the chunkservers that are down"
        if sum(member.role != "learner" for member in copyset.members) < 3:
            hint = f"if the old disk works, mount it again; {_ADD_FIRST}"
        raise BusyError(
            f"giving up this disk could lose data: copyset {copyset.copyset} has no majority "
            "without it",
            hint=f"{hint}; otherwise see `copygate manual recovery`",
        )


def _check_destinations(path: str, servers: Sequence[Chunkserver], facts: DiskFacts) -> None:
    """The MDS also checks their space, before it moves anything."""
    ids, pools = {one.id for one in servers}, {one.pool for one in servers}
    others = (one for one in facts.status.chunkservers if one.id not in ids and one.pool in pools)
    zones = {one.zone for one in others if one.online and not (one.retiring or one.disk_error)}
    for copyset in (one for one in facts.copysets if one.change is None):
        staying = [one.zone for one in copyset.members if one.chunkserver not in ids]
        if len(staying) < len(copyset.members) and zones <= set(staying):
            raise BusyError(
                f"no other disk can take the replicas of {path}",
                hint="first use `copygate disk add`, or instead `copygate disk replace`",
            )
