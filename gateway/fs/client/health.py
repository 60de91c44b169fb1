# SPDX-License-Identifier: BSD-3-Clause
"""What a mount reports with each renewal of its lease."""

import time

from gateway.fs.client.storage import Storage
from gateway.proto import fs_pb2 as pb

TEXT_MAX = 1000
FULL_S = 5
"""A fast writer always fills the queue. That matters only if the data then waits."""


def describe(storage: Storage, *, is_full: bool) -> pb.MountHealth:
    """Has durations instead of times, because the clocks of machines can differ. `is_full`:
    the write queue takes no more data."""
    health = pb.MountHealth(lacks_space=storage.lacks_space)
    if (problem := storage.problem) is not None:
        health.problem.cause = _text(problem.cause) or "unknown error"
        health.problem.hint = _text(problem.hint)
        health.problem.duration_s = max(0, int(time.time() - problem.since_s))
    if (since_s := storage.queued_since) is not None:
        health.queue.bytes = storage.queued_bytes
        health.queue.age_s = max(0, int(time.time() - since_s))
        health.queue.full = is_full and health.queue.age_s >= FULL_S
    return health


def _text(text: str) -> str:
    """A path need not be valid Unicode."""
    return text[:TEXT_MAX].encode(errors="backslashreplace").decode()
