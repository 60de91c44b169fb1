# SPDX-License-Identifier: BSD-3-Clause
"""Decides what would stop working if some services were stopped now. Pure."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass

from gateway.health import filesystems, paths
from gateway.health.status import Status
from gateway.proto.cluster_pb2 import CopysetStatus
from gateway.proto.export_pb2 import GatewayReport
from gateway.proto.iscsi_pb2 import ExportRecord

ServiceId = tuple[str, str]
"""A kind (etcd, mds, chunkserver, fs or iscsi), and an address, ID or gateway name."""
_NAMED = 3


@dataclass(frozen=True, slots=True)
class Survey:
    """The state of a cluster's services."""

    status: Status
    copysets: Sequence[CopysetStatus] = ()
    exports: Sequence[ExportRecord] = ()
    gateways: Sequence[GatewayReport] = ()
    """Those that run."""

    @property
    def targets(self) -> paths.Targets:
        return {one.gateway: {t.iqn: t for t in one.targets} for one in self.gateways}


@dataclass(frozen=True, slots=True)
class Obstacle:
    what: str
    is_permanent: bool = False
    """The cluster lacks this redundancy even when it is healthy, so waiting does not help."""


def obstacles(survey: Survey, stopping: Collection[ServiceId]) -> list[Obstacle]:
    """Empty if all clients would continue without these services."""

    def names(kind: str) -> set[str]:
        return {name for its_kind, name in stopping if its_kind == kind}

    status = survey.status
    servers = {one.address: not one.problem for one in status.metadata_servers}
    members = {one.address: not one.problem for one in status.etcd}
    found = [Obstacle(status.not_fit)] if status.not_fit else []
    found += _too_few("etcd would lose its quorum", members, names("etcd"), len(members) // 2 + 1)
    found += _too_few("no other metadata server runs", servers, names("mds"), 1)
    for name in sorted({one.name for one in status.file_services if one.needed}):
        own = (one for one in status.file_services if one.name == name)
        running = {one.address: one.state in ("leads", "standby") for one in own}
        what = f"{filesystems.service_title(name)} has no standby elsewhere"
        found += _too_few(what, running, names("fs"), 1)
    found += _of_copysets(survey, set(map(int, names("chunkserver"))))
    found += _of_exports(survey, names("iscsi"))
    return found


def _too_few(
    what: str, is_up: Mapping[str, bool], stopping: set[str], needed: int
) -> Iterator[Obstacle]:
    others = [up for name, up in is_up.items() if name not in stopping]
    if len(others) < len(is_up) and sum(others) < needed:
        yield Obstacle(what, is_permanent=len(others) < needed)


def _of_copysets(survey: Survey, stopping: set[int]) -> Iterator[Obstacle]:
    """Each copyset must keep a majority that takes writes, or a replica that can do so alone."""
    unfit = dict(_unfit(survey.status))
    failing = {one.id for one in survey.status.chunkservers if one.is_failing}
    slow = {one.id for one in survey.status.chunkservers if one.slow}
    lacking, weakened, sole = 0, 0, 0
    blocked, slowed, at_risk = [], [], []
    for copyset in survey.copysets:
        members = {one.chunkserver_id for one in copyset.members}
        voters = {one.chunkserver_id for one in copyset.members if not one.learner}
        if stopping.isdisjoint(members):
            continue
        others = members - stopping
        has_grant = _has_grant(copyset) and len(members) > 1
        if has_grant and (len(voters) == 1 or copyset.holder) and _holder(copyset) in stopping:
            sole += 1
        elif not has_grant and len(voters) <= 2 and 2 * len(voters - stopping) <= len(voters):
            lacking += 1
        elif not _keeps_majority(copyset, others):
            weakened += 1
        elif not _keeps_majority(copyset, others - unfit.keys()):
            blocked.append(others & unfit.keys())
        elif not _keeps_majority(copyset, others - unfit.keys() - slow):
            slowed.append(others & slow)
        elif not _keeps_majority(copyset, others - unfit.keys() - failing):
            at_risk.append(others & failing)
    if sole:
        yield Obstacle(f"it has the only current copy of {sole} copysets")
    if lacking:
        yield Obstacle(f"{lacking} copysets have fewer than three replicas", is_permanent=True)
    if weakened:
        yield Obstacle(
            f"{weakened} copysets would lose their majority: a replica is offline, behind or moving"
        )
    if blocked:
        causes = [f"chunkserver {i} {unfit[i]}" for i in sorted(set().union(*blocked))]
        yield Obstacle(f"{len(blocked)} copysets would take no writes: {listed(causes)}")
    yield from _dependence("slow", slowed, is_permanent=False)
    yield from _dependence("failing", at_risk, is_permanent=True)


def _dependence(kind: str, disks: Sequence[set[int]], *, is_permanent: bool) -> Iterator[Obstacle]:
    if disks:
        names = listed([*map(str, sorted(set().union(*disks)))])
        what = f"{len(disks)} copysets would depend on the {kind} disk of chunkserver {names}"
        yield Obstacle(what, is_permanent)


def _unfit(status: Status) -> Iterator[tuple[int, str]]:
    """The running chunkservers that would not take a write, and why. A replica that is not being
    written looks current also on a disk that hangs, so one stalled replica counts for its disk."""
    stalled = {one.chunkserver for one in status.repair.stalls} if status.repair else set()
    for one in status.chunkservers:
        if one.is_full:
            yield one.id, "is full"
        elif one.self_check or one.unreachable:
            yield one.id, "cannot be reached"
        elif one.id in stalled:
            yield one.id, "does not advance"


def _has_grant(copyset: CopysetStatus) -> bool:
    """Whether one replica can continue alone, or will be able to again."""
    is_moving = copyset.grant == CopysetStatus.CLOSED and copyset.HasField("change")
    return copyset.HasField("grant") and (copyset.grant != CopysetStatus.CLOSED or is_moving)


def _holder(copyset: CopysetStatus) -> int:
    return copyset.holder or next(one.chunkserver_id for one in copyset.members if not one.learner)


def _continues_alone(copyset: CopysetStatus, usable: set[int]) -> bool:
    """A move can close an open grant at any moment."""
    if not copyset.HasField("grant") or (copyset.change.add and not copyset.holder):
        return False
    voters = [one for one in copyset.members if not one.learner]
    able = {one.chunkserver_id for one in voters if one.online and not one.lagging} & usable
    if copyset.grant == CopysetStatus.HELD:
        return copyset.holder in able
    return bool(able) and (len(voters) == 1 or copyset.grant == CopysetStatus.OPEN)


def _keeps_majority(copyset: CopysetStatus, usable: set[int]) -> bool:
    """A new replica can get its vote at any moment, so the majority must hold with it too."""
    if copyset.state == CopysetStatus.LEADERLESS:  # only a leader knows which are current
        return False
    if _continues_alone(copyset, usable):
        return True
    online = [one for one in copyset.members if one.online and one.chunkserver_id in usable]
    current = sum(not (one.learner or one.lagging or one.copying) for one in online)
    promoted = current + sum(one.learner for one in online)
    voters = sum(not one.learner for one in copyset.members)
    return 2 * current > voters and 2 * promoted > len(copyset.members)


def _of_exports(survey: Survey, stopping: set[str]) -> Iterator[Obstacle]:
    targets = survey.targets
    single, down, unused, contested = [], [], [], []
    for record in survey.exports:
        own = stopping.intersection(one.gateway for one in record.gateways)
        for lun in record.luns if own else ():
            facts = paths.describe(record, lun, targets, str)
            up = {
                one.gateway
                for one in facts.paths
                if one.state != paths.DOWN or one.problem.startswith((paths.STRANDS, paths.SHARES))
            }
            hosts = {gateway: targets[gateway][record.iqn].recent_hosts for gateway in up}
            if own <= targets.keys() - up:  # a gateway without a report may still serve
                continue
            if len(own) == len(record.gateways):
                single.append(lun.volume)
            elif up <= own:
                down.append(lun.volume)
            elif record.floating:  # its hosts follow the address, unless the network is split
                if len(paths.holders(record, targets)) > 1 and any(map(hosts.get, own)):
                    contested.append(lun.volume)
            elif max(hosts.get(one, 0) for one in own) > sum(hosts[one] for one in up - own):
                unused.append(lun.volume)
    if single:
        yield Obstacle(f"no other machine exports {listed(single)}", is_permanent=True)
    if down:
        yield Obstacle(f"the other iSCSI paths of {listed(down)} are down")
    if contested:
        yield Obstacle(f"hosts use {listed(contested)} here, and its address has several holders")
    if unused:
        yield Obstacle(f"a host of {listed(unused)} is logged in only here", is_permanent=True)


def listed(names: Sequence[str]) -> str:
    more = f" and {len(names) - _NAMED} more" if len(names) > _NAMED else ""
    return ", ".join(names[:_NAMED]) + more
