# SPDX-License-Identifier: BSD-3-Clause
"""Removes scheduled jobs that were given up from the conditions of their volumes."""

import contextlib
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

from gateway.base.session import Session
from gateway.errors import AccessError, InvalidArgumentError, NotFoundError
from gateway.health.volumes import conditions
from gateway.proto.conditions_pb2 import ForgetJobsRequest
from gateway.volumes import namespace
from gateway.volumes.jobs import backup_target
from gateway.volumes.names import volume_path


@dataclass(frozen=True, slots=True)
class ForgottenJob:
    """A scheduled backup or replica that is no longer expected."""

    volume: str
    kind: str
    target: str


def forget(session: Session, names: Sequence[str], target: str | None) -> tuple[ForgottenJob, ...]:
    """See Volumes.forget_jobs."""
    if target == "" or not (names or target):
        raise InvalidArgumentError("name the volumes, or the target of the jobs")
    targets = {target, backup_target(target)} if target else {""}
    paths = [volume_path(name) for name in names]
    for path in paths:  # before anything changes
        with contextlib.suppress(AccessError):  # the jobs of any owner can be forgotten
            namespace.entry(session, path)
    forgotten: list[ForgottenJob] = []
    for path in paths or _volumes_with(session, targets):
        for one in targets:
            with contextlib.suppress(NotFoundError):  # deleted since it was listed
                jobs = session.call(ForgetJobsRequest(fileName=path, target=one)).forgotten
                forgotten += (ForgottenJob(path, job.kind, job.target) for job in jobs)
    return tuple(forgotten)


def _volumes_with(session: Session, targets: set[str]) -> list[str]:
    paths = defaultdict(list)
    for path, item in namespace.walk(session, "/", recursive=True, all_owners=True):
        if not item.original_path:
            paths[item.owner].append(path)
    return [
        path
        for owner, owned in paths.items()
        for path, one in conditions(session.as_owner(owner), owned).items()
        if any(job.target in targets for job in one.jobs)
    ]
