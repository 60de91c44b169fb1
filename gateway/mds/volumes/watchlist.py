# SPDX-License-Identifier: BSD-3-Clause
"""Tracks in memory which volumes are unfinished, are being rewritten or have a late or failed job,
so that a status does not read every volume."""

import asyncio
import math
import time
from collections import Counter
from collections.abc import Mapping
from functools import partial
from itertools import islice

from gateway.health.condition import job_changes_s, job_code
from gateway.mds.store import Listener, Space, Store, Transaction, parse, u64
from gateway.mds.volumes import tree
from gateway.proto import conditions_pb2 as co
from gateway.proto import nameserver2_pb2 as ns
from gateway.unfinished import operation_of, rewrite_of

STEP = 2000
"""Records that one transaction reads. Other requests are served between the steps."""


class Watchlist:
    """Except for `load`, only the thread that runs transactions uses it."""

    def __init__(self, store: Store) -> None:
        self.marked: dict[bytes, int] = {}
        """The IDs of the unfinished volumes and those being rewritten, by their keys in FILES."""
        self.job_problems: dict[int, set[str]] = {}
        """The codes of each volume that has some, as of the last `behind`."""
        self.job_counts: Counter[str] = Counter()
        self._store = store
        self._listeners: dict[Space, Listener] = {Space.FILES: self._files, Space.JOBS: self._jobs}
        self._unread = dict.fromkeys(self._listeners, b"")
        self._loading = asyncio.Lock()
        self._follows = False
        self._in_bin: dict[bytes, int] = {}
        self._deleted: set[int] = set()
        self._records: dict[int, bytes] = {}
        self._paths: dict[int, str] = {}
        self._changed: set[int] = set()
        self._changes_s: dict[int, float] = {}
        self._next_change_s = math.inf
        self._refreshed_s = 0

    async def load(self, patience_s: float) -> bool:
        """Continues to read the store. Returns whether all of it has been read."""
        deadline = time.monotonic() + patience_s
        while self._unread:
            async with self._loading:
                for space, after in list(self._unread.items())[:1]:
                    last = await self._store.run(partial(self._read, space=space, after=after))
                    if last is None:
                        del self._unread[space]
                    else:
                        self._unread[space] = last
            if time.monotonic() >= deadline:
                break
        return not self._unread

    def _read(self, txn: Transaction, space: Space, after: bytes) -> bytes | None:
        if not self._follows:
            for followed, listener in self._listeners.items():
                self._store.follow(followed, listener)
            self._follows = True
        found = dict(txn.scan(space, after=after, limit=STEP, skip_damaged=True))
        self._listeners[space](found)
        return next(reversed(found), None)

    def _files(self, changes: Mapping[bytes, bytes | None]) -> None:
        moved = set()
        for key in changes:
            self.marked.pop(key, None)
            if (file_id := self._in_bin.pop(key, None)) is not None:
                self._deleted.discard(file_id)
                moved.add(file_id)
        for key, value in changes.items():
            info = parse(ns.FileInfo, value or b"")
            self._paths.pop(info.id, None)
            if value is not None and info.fileType == ns.INODE_DIRECTORY:
                self._paths.clear()
            if info.parentId == tree.RECYCLE_BIN_ID:
                self._in_bin[key] = info.id
                self._deleted.add(info.id)
                moved.add(info.id)
            elif rewrite_of(info) or operation_of(info):
                self.marked[key] = info.id
        self._changed.update(file_id for file_id in moved if file_id in self._records)

    def _jobs(self, changes: Mapping[bytes, bytes | None]) -> None:
        for key, value in changes.items():
            file_id = int.from_bytes(key, "big")
            self._changed.add(file_id)
            if value is None:
                self._records.pop(file_id, None)
                self._paths.pop(file_id, None)
            else:
                self._records[file_id] = value

    def behind(self, txn: Transaction, now_s: int, limit: int | None) -> dict[int, str]:
        """The paths of the volumes with a late or failed job. Each is read only once."""
        self._refresh(now_s)
        file_ids = list(islice(self.job_problems, limit))
        unknown = [i for i in file_ids if i not in self._paths]
        self._paths.update((i, path) for i, (path, _) in tree.by_id(txn, unknown).items())
        # An earlier release leaves the record of a volume that is gone.
        self._jobs({u64(i): None for i in unknown if i not in self._paths})
        self._refresh(now_s)
        return {i: self._paths[i] for i in file_ids if i in self._paths}

    def _refresh(self, now_s: int) -> None:
        """Assesses the jobs whose records have changed, or whose time has come."""
        if now_s < self._refreshed_s:  # the clock was set back
            self._changed.update(self._records)
        elif now_s >= self._next_change_s:
            self._changed.update(i for i, at_s in self._changes_s.items() if at_s <= now_s)
            later = (at_s for at_s in self._changes_s.values() if at_s > now_s)
            self._next_change_s = min(later, default=math.inf)
        self._refreshed_s = now_s
        while self._changed:
            self._assess(self._changed.pop(), now_s)

    def _assess(self, file_id: int, now_s: int) -> None:
        self.job_counts.subtract(self.job_problems.pop(file_id, ()))
        self._changes_s.pop(file_id, None)
        if file_id not in self._records or file_id in self._deleted:
            return
        jobs = parse(co.JobRecords, self._records[file_id]).jobs
        if codes := {code for job in jobs if (code := job_code(job, now_s))}:
            self.job_problems[file_id] = codes
            self.job_counts.update(codes)
        later = (at_s for job in jobs for at_s in job_changes_s(job) if at_s > now_s)
        self._changes_s[file_id] = min(later, default=math.inf)
        self._next_change_s = min(self._next_change_s, self._changes_s[file_id])
