# SPDX-License-Identifier: BSD-3-Clause
"""Runs long operations in threads. Only the server that has started a job knows it."""

import contextlib
import logging
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from typing import Any, Literal

from gateway.api.logins import Login, Logins
from gateway.base.progress import Progress
from gateway.base.results import NOT_IN_JSON
from gateway.base.session import Session
from gateway.errors import AccessError, BusyError, CopygateError, OperationCancelledError
from gateway.library.connection import Connection
from gateway.web.failures import Error, internal_error

log = logging.getLogger("gateway.web")

RUNNING_MAX = 16
PER_USER_MAX = 4
KEPT_MAX = 200
RECHECK_S = 2.0
LIFETIME_S = 30 * 86400

Work = Callable[..., object]
"""Takes a Connection, and the keywords `progress`, `cancel` and `notice`."""


@dataclass
class Job:
    """A long operation. `result` is what the equivalent command prints with --json."""

    id: str
    operation: str
    volume: str
    user: str
    started: datetime
    state: Literal["running", "done", "failed", "cancelled"] = "running"
    progress: Progress | None = None
    notices: list[str] = field(default_factory=list)
    result: Any = None
    error: Error | None = None
    cancel: threading.Event = field(default_factory=threading.Event, metadata=NOT_IN_JSON)
    ended: threading.Event = field(default_factory=threading.Event, metadata=NOT_IN_JSON)


class Jobs:
    def __init__(self) -> None:
        self._jobs: list[Job] = []
        self._lock = threading.Lock()

    def start(self, session: Session, operation: str, volume: str, work: Work) -> Job:
        """Starts work that writes to a volume. Raises AccessError and BusyError.

        A job has a login of its own, so that logging out leaves no volume half rolled back.
        """
        session.authorize_io(volume, True, recheck=True)
        user = Logins(session).current().user
        with self._lock:
            running = {job.volume: job.user for job in self._jobs if job.state == "running"}
            if volume in running:
                raise BusyError(f"another job is working on {volume}")
            if len(running) >= RUNNING_MAX or [*running.values()].count(user) >= PER_USER_MAX:
                raise BusyError("too many jobs are running", hint="try again later")
            login = Logins(session).create("job", LIFETIME_S, operation)
            job = Job(login.id, operation, volume, login.user, datetime.now(UTC))
            older = [one for one in self._jobs[KEPT_MAX:] if one.state == "running"]
            self._jobs = [job, *self._jobs[:KEPT_MAX], *older]
        own = session.acting_as(login.secret or "", login.owner)
        threading.Thread(target=_run, args=(job, own, work), daemon=True).start()
        threading.Thread(target=_watch_access, args=(job, own), daemon=True).start()
        return job

    def of(self, login: Login) -> list[Job]:
        """The user's jobs, or all for an administrator. The newest is first."""
        return [job for job in self._jobs if job.user == login.user or "admin" in login.roles]

    def close(self) -> None:
        """Cancels the running jobs and waits for them."""
        for job in self._jobs:
            job.cancel.set()
        for job in self._jobs:
            job.ended.wait()


def _run(job: Job, session: Session, work: Work) -> None:
    report = partial(setattr, job, "progress")
    try:
        cluster = Connection(session)
        job.result = work(cluster, progress=report, cancel=job.cancel, notice=job.notices.append)
        job.state = "done"
    except CopygateError as error:
        job.error = Error.of(error)
        job.state = "cancelled" if isinstance(error, OperationCancelledError) else "failed"
        log.warning("%s of %s: %s; %s", job.operation, job.volume, error, job.error.hint)
    except Exception:
        job.error, job.state = Error.of(internal_error()), "failed"
        log.exception("%s of %s failed", job.operation, job.volume)
    finally:
        with contextlib.suppress(CopygateError):
            Logins(session).revoke(job.id)
        job.ended.set()


def _watch_access(job: Job, session: Session) -> None:
    """The job's IO has the web server's identity, so chunkservers do not stop it."""
    while not job.ended.wait(RECHECK_S) and not job.cancel.is_set():
        try:
            session.authorize_io(job.volume, True, recheck=True)
        except AccessError as error:
            if job.state == "running":
                job.notices.append(error.message)
                job.cancel.set()
        except CopygateError:
            continue  # IO also continues while no MDS responds
