# SPDX-License-Identifier: BSD-3-Clause
"""Queries a cluster for its daily report."""

import time
from collections.abc import Iterator

from gateway import cancellation
from gateway.base.session import Session
from gateway.errors import CopygateError
from gateway.health import devices, failed_units, health, planned
from gateway.health.condition import BACKUP
from gateway.health.status import Status
from gateway.proto.cluster_pb2 import ClusterStatusRequest, ClusterStatusResponse
from gateway.proto.timeline_pb2 import GetTimelineRequest, GetTimelineResponse
from gateway.report import history
from gateway.report.history import DAY_S, moment
from gateway.report.result import Backups, Certificates, ChunkserverScrub, DailyReport, Fault
lazy from gateway.client.link import identity_for

SETTLE_S = 45
_POLL_S = 0.5
_LATE, _FAILED = "backup_late", "backup_failed"


def daily_report(session: Session) -> DailyReport:
    """Needs the role admin or monitor."""
    return _gather(session, _timeline(session), health.status(session))[0]


def gather_settled(session: Session) -> tuple[DailyReport, list[Fault]]:
    """The report, the failed jobs, and all faults that the MDS remembers, also of earlier days.

    It waits while the MDS has just started, because its status then has false faults and lacks
    true ones. The timeline is read on both sides of the status, to see a start in between.
    """
    deadline = time.monotonic() + SETTLE_S
    while time.monotonic() < deadline:
        if not (timeline := _timeline(session)).settling:
            status = health.status(session)
            if not _timeline(session).settling:
                return _gather(session, timeline, status)
        cancellation.sleep(_POLL_S)
    raise CopygateError("the MDS keeps restarting or stalling", hint="check its log")


def _timeline(session: Session) -> GetTimelineResponse:
    return session.call(GetTimelineRequest())


def _gather(
    session: Session, timeline: GetTimelineResponse, status: Status
) -> tuple[DailyReport, list[Fault]]:
    began = moment(timeline.now_s - DAY_S)
    faults = history.all_faults(timeline, status)
    response = session.call(ClusterStatusRequest(conditions=True))
    is_checked = response.HasField("conditions") and not (
        status.not_fit or status.volumes_unchecked
    )
    backups = _backups(status) if is_checked else None
    certificates = _certificates(session, response)
    shown = {
        *(backups.problems if backups else ()),
        *(certificates.warnings if certificates else ()),
    }
    report = DailyReport(
        name=cluster_name(status),
        cluster=status.cluster,
        began=began,
        ended=moment(timeline.now_s),
        state=status.state,
        faults=tuple(fault for fault in faults if fault.ended is None or fault.ended >= began),
        faults_omitted=moment(timeline.coverage.omitted_s) >= began,
        gaps=tuple(history.gaps(timeline)),
        capacity=tuple(history.capacity(timeline, pool) for pool in status.pools),
        load=history.load(timeline),
        backups=backups,
        scrubs=tuple(ChunkserverScrub(s.id, s.scrub) for s in status.chunkservers if s.needed),
        certificates=certificates,
        warnings=(
            *map(planned.sentence, status.planned),
            *(warning for warning in status.warnings if warning not in shown),
        ),
    )
    alerts = (*failed_units.problems(response), *devices.problems(status.chunkservers))
    units = (Fault(one.key, one.what, one.hint) for one in alerts)
    return report, [*units, *_failed_backups(status), *faults]


def _failed_backups(status: Status) -> Iterator[Fault]:
    """Each has its own key, so that one that lasts does not hide the next."""
    unlisted = status.volume_problems.get(_FAILED, 0)
    for one in status.volume_conditions:
        jobs = [job for job in one.condition.jobs if (job.kind, job.state) == (BACKUP, "failed")]
        problems = [problem for problem in one.condition.problems if problem.code == _FAILED]
        unlisted -= bool(jobs)
        for job, problem in zip(jobs, problems, strict=True):
            yield Fault(f"{_FAILED} {one.volume} {job.target}", problem.what, problem.hint)
    if unlisted > 0:
        what = f"the backups of {unlisted} more volumes have failed"
        yield Fault(f"{_FAILED} {unlisted}", what, None)


def cluster_name(status: Status) -> str:
    """How the report and its mails name the cluster. With etcd, the leader's host would change."""
    if status.etcd and status.cluster:
        return f"cluster {status.cluster[:8]}"
    host = next((d.host for d in status.daemons if d.kind == "mds" and d.host), status.mds_grpc)
    return f"{host} ({status.cluster[:8]})" if status.cluster else host


def _backups(status: Status) -> Backups:
    problems = (problem for one in status.volume_conditions for problem in one.condition.problems)
    return Backups(
        late=status.volume_problems[_LATE],
        failed=status.volume_problems[_FAILED],
        problems=tuple(f"{p.what}; {p.hint}" for p in problems if p.code in (_LATE, _FAILED)),
    )


def _certificates(session: Session, response: ClusterStatusResponse) -> Certificates | None:
    if not response.HasField("certificates"):
        return None
    told, identity = response.certificates, identity_for(session.grpc_address, session.identity)
    return Certificates(
        authority_expires=moment(told.authority.expires_s),
        first_expires=moment(told.first_expiry_s) if told.first_expiry_s else None,
        warnings=tuple(health.certificate_warnings(response, identity)),
    )
