# SPDX-License-Identifier: BSD-3-Clause
"""Computes the condition of a volume from what the MDS knows about it. Pure.

Lists, the status, the metrics and the web page all show the result of `assess`. See decision 76.
"""

import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Literal

from gateway import held
from gateway.base.results import NOT_IN_JSON
from gateway.health.paths import ACTIVE, DOWN, REPORTS, SHARES, STANDBY, STRANDS
from gateway.proto.conditions_pb2 import JobRecord, LunFacts, VolumeFacts
from gateway.unfinished import LAZY_RESTORE, RECOVERY, REPLICATION
from gateway.units import format_period
from gateway.volumes.restore_state import part_path

BACKUP, REPLICA = "backup", "replica"
CEPH_FULL, NO_STANDBY = "ceph_full", "no_standby"
THEN = "; then "
"""Separates the steps of a hint. The status shows each on a line of its own."""
CLOCK_SKEW_S = 300
"""A result that is dated further in the future hides its real age, so it counts as late."""
PROBLEMS = {
    "interrupted": "interrupted rewrite",
    "held": "held",
    "restore_interrupted": "interrupted restore",
    "data_lost": "data lost",
    "not_served": "not served",
    CEPH_FULL: "Ceph pool full",
    NO_STANDBY: "no standby",
    "replicas_differ": "replicas differ",
    "path_lost": "path lost",
    "host_outdated": "host refused",
    "transfer_interrupted": "interrupted transfer",
    "unfinished": "unfinished and idle",
    "backup_failed": "backup failed",
    "backup_late": "backup late",
    "replica_failed": "replication failed",
    "replica_late": "replica late",
}
"""The code of each problem, and its summary."""

JobState = Literal["ok", "pending", "late", "failed"]
Redundancy = Literal["full", "reduced", "none", "unavailable", "external"]


@dataclass(frozen=True, slots=True)
class VolumeProblem:
    """A fault of a volume, or a warning if it is not serious."""

    code: str
    """Such as not_served or backup_late; docs/monitoring.md lists all."""
    what: str
    hint: str
    serious: bool
    gateways: tuple[str, ...] = field(default=(), repr=False, metadata=NOT_IN_JSON)
    """For no_standby: those whose paths are down."""


@dataclass(frozen=True, slots=True)
class ScheduledJob:
    """A backup or replication that is expected to be repeated, or a failed manual backup."""

    kind: str
    """Either backup or replica."""
    target: str
    state: JobState
    """A job is pending until its first result, or until that is late."""
    last_success: datetime | None
    """When the last successful attempt began."""
    max_age_s: int
    """0 for a manual backup."""
    error: str | None


@dataclass(frozen=True, slots=True)
class Condition:
    """Whether a volume is served, consistent, redundant and backed up."""

    level: Literal["ok", "warning", "fault"]
    summary: str
    """A few words, such as "not served, backup late"."""
    served: bool | None
    """Whether a gateway serves each iSCSI export of the volume. None: it has no export."""
    consistent: bool
    """False while an operation rewrites or fills the volume, or after that was interrupted."""
    redundancy: Redundancy
    """The lowest among the pools that hold its data, so the volume itself may be better off.
    "none" means one replica, and "external" a Ceph image."""
    jobs: tuple[ScheduledJob, ...]
    problems: tuple[VolumeProblem, ...]
    """Without the problems of pools, which the cluster's status reports once."""


@dataclass(frozen=True, slots=True)
class VolumeCondition:
    """A volume and its condition."""

    volume: str
    condition: Condition


def _remedy_for_loss(volume: str, facts: VolumeFacts) -> str:
    if found := re.fullmatch(r"/filesystems/([\w.-]+)/data-\w{8}(-stage-\w{8})?", volume):
        # A volume can be left over from an earlier file system of the same name.
        name, check = found[1], f"if `copygate fs info {found[1]}` shows this volume"
        if found[2]:
            steps = (
                f"{check}, delete the files that this names: copygate fs check {name}",
                f"remove them from the trash: copygate fs trash empty {name}",
                f"remove the stage: copygate fs set {name} --stage none",
            )
            return THEN.join(steps)
        return (
            f"{check}, copy out what is left, and delete the file system before you restore it "
            f"from a backup: copygate fs delete {name}"
        )
    return THEN.join(_replacement(shlex.quote(volume), facts))


def _replacement(name: str, facts: VolumeFacts) -> Iterator[str]:
    for path in dict.fromkeys(lun.volume for lun in facts.luns):
        yield f"remove the iSCSI export: copygate iscsi unexport {shlex.quote(path)}"
    yield (
        f"stop the clients of {name}, and save what is left: "
        f"copygate export {name} IMAGE --skip-damaged"
    )
    yield from facts.obstacles
    yield f"delete the damaged volume: copygate volume delete {name} --with-snapshots --permanent"
    yield (
        "import the saved IMAGE, or restore the latest backup: "
        f"copygate backup restore TARGET {name} {name}"
    )


def assess(facts: VolumeFacts) -> Condition:
    """The only place that decides a volume's condition."""
    problems = [*_of_rewrite(facts)] or [*_of_unfinished(facts)]
    if facts.data_lost:
        volume = facts.volume.partition("@")[0]
        hint = _remedy_for_loss(volume, facts)
        what = f"volume {volume} has lost data: IO to the lost ranges fails"
        problems.append(VolumeProblem("data_lost", what, hint, serious=True))
    if facts.replicas_differ:  # the chunkservers report the fault
        what = f"the replicas of volume {facts.volume.partition('@')[0]} or its snapshots differ"
        hint = "reads may return wrong data; see: copygate status"
        problems.append(VolumeProblem("replicas_differ", what, hint, serious=False))
    if facts.ceph_full:
        what = f"volume {facts.volume} cannot be written: its Ceph pool is full"
        hint = "free space in Ceph, or raise the pool's quota; see: ceph df detail"
        problems.append(VolumeProblem(CEPH_FULL, what, hint, serious=True))
    for lun in facts.luns:  # no gateway can take a held volume
        problems += (replace(p, hint=facts.remedy) if facts.held else p for p in of_lun(lun))
    for job in facts.jobs:
        problems += _of_job(facts.volume, job, facts.now_s)
    redundancy = _redundancy(facts)
    words = [*dict.fromkeys(PROBLEMS[problem.code] for problem in problems)]
    if facts.rewrite and facts.has_writer:
        words.append("being rewritten")
    if facts.unfinished and not facts.is_idle:
        words.append(f"unfinished {facts.unfinished}")
    words += _of_pools(facts)
    is_blocked = redundancy == "unavailable" or facts.pool.state == "full"
    is_faulty = is_blocked or any(problem.serious for problem in problems)
    served = all(map(_is_served, facts.luns)) if facts.luns else None
    # Only the gateway of a served LUN would report that an image is gone.
    is_known = redundancy != "external" or served
    return Condition(
        level="fault" if is_faulty else "warning" if words else "ok",
        summary=", ".join(words) or ("ok" if is_known else "image not monitored"),
        served=served,
        consistent=not (facts.rewrite or facts.unfinished),
        redundancy=redundancy,
        jobs=tuple(_job(job, facts.now_s) for job in facts.jobs),
        problems=tuple(problems),
    )


def with_link_error(condition: Condition) -> Condition:
    """For a linked volume that the caller cannot read. Only its machine may be at fault."""
    words = "not readable from this machine"
    return replace(
        condition,
        level="fault" if condition.level == "fault" else "warning",
        summary=words if condition.level == "ok" else f"{condition.summary}, {words}",
    )


def _redundancy(facts: VolumeFacts) -> Redundancy:
    if not facts.HasField("pool"):
        return "external"
    pools = [facts.pool, *facts.parent_pools]
    states = {pool.state for pool in pools}
    lacks_data = facts.lacks_parent or (facts.unfinished == LAZY_RESTORE and facts.is_idle)
    if lacks_data or facts.data_lost or not states <= {"healthy", "degraded", "full"}:
        return "unavailable"
    if facts.backup or any(pool.replicas == 1 for pool in pools):
        return "none"
    return "full" if states == {"healthy"} else "reduced"


def _of_pools(facts: VolumeFacts) -> Iterator[str]:
    """The words name the pool, because its fault need not affect every volume in it."""
    if facts.HasField("pool") and facts.pool.state != "healthy":
        yield f"pool {facts.pool.state}"
    for pool in facts.parent_pools:
        if pool.state != "healthy":
            yield f"parent's pool {pool.name} {pool.state}"
    if facts.lacks_parent:
        yield "parent lost"


def _of_unfinished(facts: VolumeFacts) -> Iterator[VolumeProblem]:
    if not facts.is_idle:
        return
    if facts.backup:
        what, hint = describe_restore(facts.volume, facts.backup)
    else:
        what = f"volume {facts.volume} is unfinished, and its {facts.unfinished} is not copying"
        hint = (
            f"if the {facts.unfinished} has ended, run it again; to discard the volume, run: "
            f"copygate volume delete {shlex.quote(facts.volume)}"
        )
    # Only a lazily restored volume can be in use, and its reads need the restoring process.
    is_used = facts.unfinished == LAZY_RESTORE
    yield VolumeProblem("restore_interrupted" if is_used else "unfinished", what, hint, is_used)


def describe_restore(volume: str, backup: str) -> tuple[str, str]:
    """The description of an interrupted restore, and the way to resume it."""
    name = re.sub(r"\.part-[0-9a-f]{8}$", "", volume)
    arguments = name if part_path(name) == volume else f"{volume} --lazy"
    return (
        f"volume {volume} is waiting for an interrupted restore",
        f"run: copygate backup restore TARGET {backup} {arguments}; to abandon the restore, run: "
        f"copygate volume delete {shlex.quote(volume)}",
    )


def _of_rewrite(facts: VolumeFacts) -> Iterator[VolumeProblem]:
    if not facts.rewrite or facts.has_writer:
        return
    if facts.rewrite == RECOVERY:
        what = f"volume {facts.volume} is held after {held.cause(facts.held or ['changes'])}"
        yield VolumeProblem("held", what, facts.remedy, serious=True)
    elif facts.rewrite == REPLICATION:  # only the replica's snapshots are used, and they are intact
        what = f"the last transfer to the replica {facts.volume} was interrupted"
        yield VolumeProblem("transfer_interrupted", what, facts.remedy, serious=False)
    else:
        yield VolumeProblem(
            "interrupted",
            f"volume {facts.volume} is inconsistent: its {facts.rewrite} was interrupted",
            facts.remedy,
            serious=True,
        )


def _is_served(lun: LunFacts) -> bool:
    return any(path.state == ACTIVE for path in lun.paths)


def of_lun(lun: LunFacts) -> Iterator[VolumeProblem]:
    """Yields a fault if no gateway is active or only one of several is left, or else a warning if
    a path is lost. A host with an outdated cache is another warning."""
    if names := lun.outdated_hosts:
        more = f" and {len(names) - 1} more" * (len(names) > 1)
        what = f"{lun.volume} has changed behind the cache of {names[0]}{more}, whose IO fails"
        remedy = "on that host, take the disk offline, log out on all paths, and log in again"
        yield VolumeProblem("host_outdated", what, remedy, serious=False)
    lost = [f"gateway {path.gateway} {path.problem}" for path in lun.paths if path.problem]
    if _is_served(lun):
        if lost:
            yield _of_lost_paths(lun, "; ".join(lost))
        return
    if lun.floating:
        yield _of_floating(lun, lost)
        return
    name = shlex.quote(lun.volume)
    waiting = [
        f"gateway {path.gateway} is on standby" for path in lun.paths if path.state == STANDBY
    ]
    if waiting:
        remedy = f"close other writers or run `copygate iscsi take {name}`"
    elif any(path.problem.startswith(REPORTS) for path in lun.paths):
        remedy = "correct the reported error"
    else:
        remedy = "start or check its gateways"
    remedy += f", or remove the export with `copygate iscsi unexport {name}`"
    if any(path.problem.startswith(STRANDS) for path in lun.paths):
        remedy = "log each host in to every gateway"  # a takeover would cut other hosts off
    yield VolumeProblem(
        "not_served",
        f"the iSCSI export of {lun.volume} is not served: "
        + ("; ".join(lost + waiting) or "it has no gateway"),
        remedy,
        serious=True,
    )


def _of_lost_paths(lun: LunFacts, lost: str) -> VolumeProblem:
    export, hint = f"the iSCSI export of {lun.volume}", "see: copygate iscsi list"
    left = [path.gateway for path in lun.paths if path.state != DOWN]
    if len(left) == 1 < len(lun.paths):
        what = f"{export} has lost its last standby, and would stop with {left[0]}: {lost}"
        down = tuple(path.gateway for path in lun.paths if path.state == DOWN)
        return VolumeProblem(NO_STANDBY, what, hint, serious=True, gateways=down)
    return VolumeProblem("path_lost", f"{export} has lost a path: {lost}", hint, serious=False)


def _of_floating(lun: LunFacts, lost: list[str]) -> VolumeProblem:
    what = f"the iSCSI export of {lun.volume} is not served at {lun.floating}"
    remedy = "see: copygate iscsi list; on each gateway, see: journalctl -u copygate-portal"
    if any(path.problem.startswith(SHARES) for path in lun.paths):
        what = f"the floating address {lun.floating} of {lun.volume} has several holders"
        remedy = "allow IP protocol 112 (VRRP) between the gateways, and check their links"
    reasons = "; ".join(lost) or "no gateway has that address"
    return VolumeProblem("not_served", f"{what}: {reasons}", remedy, serious=True)


def is_late(age_s: float, max_age_s: int) -> bool:
    """Whether a backup or replica of this age is too old, or has an implausible date."""
    return not -CLOCK_SKEW_S <= age_s <= max_age_s


def _counted_from(job: JobRecord) -> int:
    return job.last_success_s or job.since_s


def job_state(job: JobRecord, now_s: int) -> JobState:
    """A job that is killed or never runs again records nothing, and so becomes late."""
    if job.error:
        return "failed"
    if is_late(now_s - _counted_from(job), job.max_age_s):
        return "late"
    return "ok" if job.last_success_s else "pending"


def job_code(job: JobRecord, now_s: int) -> str | None:
    """The code of the job's problem, if it has one."""
    code = f"{job.kind}_{job_state(job, now_s)}"
    return code if code in PROBLEMS else None


def job_changes_s(job: JobRecord) -> tuple[int, int]:
    """The times at which `job_state` can change without a new record."""
    return _counted_from(job) - CLOCK_SKEW_S, _counted_from(job) + job.max_age_s + 1


def _job(job: JobRecord, now_s: int) -> ScheduledJob:
    last = datetime.fromtimestamp(job.last_success_s, UTC) if job.last_success_s else None
    state = job_state(job, now_s)
    return ScheduledJob(job.kind, job.target, state, last, job.max_age_s, job.error or None)


def _of_job(volume: str, job: JobRecord, now_s: int) -> Iterator[VolumeProblem]:
    if (code := job_code(job, now_s)) is None:
        return
    age_s = now_s - _counted_from(job)
    if not job.max_age_s:
        history = "not scheduled"
    elif age_s < 0:
        history = "its record is dated in the future"
    elif job.last_success_s:
        history = f"last success {format_period(age_s)} ago"
    else:
        history = f"no success in {format_period(age_s)}"
    name = f"the {'backup' if job.kind == BACKUP else 'replication'} of {volume} to {job.target}"
    yield VolumeProblem(
        code,
        f"{name} failed ({history}): {job.error}" if job.error else f"{name} is late ({history})",
        "check the job, or if it was given up, run: "
        f"copygate volume forget-jobs {shlex.quote(volume)} --target {shlex.quote(job.target)}",
        serious=False,
    )
