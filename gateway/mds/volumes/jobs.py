# SPDX-License-Identifier: BSD-3-Clause
"""The results of the backups and replications of volumes and file systems (decision 76)."""

from gateway.health.condition import BACKUP, REPLICA
from gateway.mds.store import Space, Transaction, parse, put_record, u64
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import tree
from gateway.mds.volumes.tree import Found
from gateway.proto import conditions_pb2 as co
from gateway.proto import nameserver2_pb2 as ns

JOBS_MAX = 16
"""For one volume."""
TARGET_MAX = 1024
ERROR_MAX = 300


def is_file_system(path: str) -> bool:
    """The jobs of a file system belong to its directory."""
    return path.rpartition("/")[0] == "/filesystems"


def find(txn: Transaction, path: str) -> Found:
    """Ignores owners: a backup that is refused for its owner must be able to say so."""
    return (tree.find if is_file_system(path) else tree.find_open_to_io)(txn, path, None)


def of_file(txn: Transaction, file_id: int) -> list[co.JobRecord]:
    """A damaged record counts as absent: the next run of each job writes it again."""
    found = txn.scan(Space.JOBS, u64(file_id), skip_damaged=True)
    return [job for _, value in found for job in parse(co.JobRecords, value).jobs]


def _put(txn: Transaction, file_id: int, jobs: list[co.JobRecord]) -> None:
    if jobs:
        put_record(txn, Space.JOBS, u64(file_id), co.JobRecords(jobs=jobs))
    else:
        txn.delete(Space.JOBS, u64(file_id))


def record(txn: Transaction, found: Found, request: co.RecordJobRequest, now_s: int) -> None:
    """Announces a job, or stores the result of an attempt. Writes only if something changes."""
    kind, target = request.kind, request.target
    if (
        kind not in (BACKUP, REPLICA)
        or not 1 <= len(target) <= TARGET_MAX
        or _printable(target) != target
    ):
        raise RefusalError(
            ns.kParaError,
            f"a job is a {BACKUP} or a {REPLICA}, with a target of 1 to {TARGET_MAX} characters",
        )
    if request.uuid not in (b"", found.info.uuid):
        raise RefusalError(ns.kFileIdNotMatch, f"{found.path} is now another volume")
    jobs = of_file(txn, found.info.id)
    before = [job.SerializeToString() for job in jobs]
    job = next((job for job in jobs if (job.kind, job.target) == (kind, target)), None)
    if job is None:
        if not request.max_age_s and not (kind == BACKUP and request.HasField("error")):
            return
        if len(jobs) >= JOBS_MAX and (unscheduled := [one for one in jobs if not one.max_age_s]):
            jobs.remove(unscheduled[0])
        if len(jobs) >= JOBS_MAX:
            raise RefusalError(
                ns.kParaError,
                f"{found.path} has reached the limit of {JOBS_MAX} scheduled jobs; see: "
                "copygate volume forget-jobs --help",
            )
        txn.require_space(urgent=True)  # the job may be failing because the disk is full
        jobs.append(job := co.JobRecord(kind=kind, target=target, since_s=now_s))
    job.max_age_s = request.max_age_s or job.max_age_s
    if request.HasField("error"):
        job.error = _printable(request.error[:ERROR_MAX]) or "unknown error"
    elif request.HasField("took_s"):
        job.last_success_s = max(1, now_s - request.took_s)
        job.ClearField("error")
        if not job.max_age_s:
            jobs.remove(job)
    if [job.SerializeToString() for job in jobs] != before:
        _put(txn, found.info.id, jobs)


def _printable(text: str) -> str:
    """The status shows the text to other users, in one line."""
    return "".join(char if char.isprintable() else " " for char in text)


def forget(txn: Transaction, file_id: int, target: str = "") -> list[co.JobRecord]:
    """Removes and returns the volume's jobs, or only those with this target."""
    jobs = of_file(txn, file_id)
    _put(txn, file_id, [job for job in jobs if target not in ("", job.target)])
    return [job for job in jobs if target in ("", job.target)]


def pass_on(txn: Transaction, old_id: int, new_id: int) -> None:
    """A move has given the volume a new ID."""
    _put(txn, new_id, forget(txn, old_id))
