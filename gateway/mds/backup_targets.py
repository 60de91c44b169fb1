# SPDX-License-Identifier: BSD-3-Clause
"""The backup targets that the cluster has written to, so that a lost one is not taken for new."""

import hashlib

from gateway.health.condition import BACKUP
from gateway.mds.store import Space, Transaction, parse, put_record
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto.conditions_pb2 import BackupTargetRecord, JobRecords

PREFIX = b"used-target/"
"""Not "backup...": a key that begins so marks a store that was restored from a backup."""
TARGETS_MAX = 256
"""Of one user. The target that was used longest ago is forgotten."""
RECORD_MAX = 8192
DAY_S = 86_400


def note(
    txn: Transaction, user: str, request: BackupTargetRecord, now_s: int
) -> BackupTargetRecord:
    """Returns the target's record, after storing the request's contents if it has any.

    `user` is empty for all who may use every volume. A damaged record counts as absent.
    """
    if request.ByteSize() > RECORD_MAX:
        raise ClusterRefusalError("INVALID_ARGUMENT", "the name of the backup target is too long")
    prefix = PREFIX + user.encode() + b"/"
    key = prefix + hashlib.sha256(request.target.encode()).digest()
    found = txn.scan(Space.CLUSTER, prefix, skip_damaged=True)
    records = {other: parse(BackupTargetRecord, value) for other, value in found}
    record = records.pop(key, BackupTargetRecord(target=request.target))
    if not (record.contents or user) and _has_succeeded(txn, request.target):
        record.contents.append("")
    is_current = record.contents == request.contents and 0 <= now_s - record.used_s < DAY_S
    if not request.contents or is_current:
        return record
    if len(records) >= TARGETS_MAX:
        txn.delete(Space.CLUSTER, min(records, key=lambda other: records[other].used_s))
    request.used_s = now_s
    put_record(txn, Space.CLUSTER, key, request)
    return request


def _has_succeeded(txn: Transaction, target: str) -> bool:
    """The result of a scheduled backup can be older than the records of targets."""
    found = txn.scan(Space.JOBS, containing=target.encode(), skip_damaged=True)
    jobs = (job for _, value in found for job in parse(JobRecords, value).jobs)
    return any((job.kind, job.target) == (BACKUP, target) and job.last_success_s for job in jobs)
