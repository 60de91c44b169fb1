# SPDX-License-Identifier: BSD-3-Clause
"""Reports the results of a scheduled backup or replication to the MDS (decision 76)."""

import contextlib
import math
import os
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from gateway.base.session import Session
from gateway.errors import (
    CopygateError,
    InvalidArgumentError,
    NotFoundError,
    OperationCancelledError,
    UnavailableError,
    UnsupportedError,
)
from gateway.proto.conditions_pb2 import RecordJobRequest


def backup_target(target: str) -> str:
    """The name of a backup target that does not depend on the working directory."""
    return target.rstrip("/") if "://" in target else os.path.abspath(target)  # noqa: PTH100


class JobLog:
    """One run of a job. A result that cannot be recorded never makes the run fail.

    Without `max_age_s` the run is not scheduled. Its success then counts for a known job, and the
    failure of a backup is shown until the next success.
    """

    def __init__(
        self,
        session: Session,
        kind: str,
        target: str,
        max_age_s: int | None,
        notify: Callable[[str], None],
    ) -> None:
        self._session, self._notify, self._max_age_s = session, notify, max_age_s
        self._kind, self._target = kind, target.encode(errors="replace").decode()
        self._is_unsupported = self._has_warned = False

    def announce(self, paths: Iterable[str]) -> None:
        """From now on, these volumes become late unless an attempt succeeds."""
        self._send(dict.fromkeys(paths, b""))

    def fail(self, paths: Iterable[str], error: Exception) -> None:
        """Records that the run has failed before it reached these volumes."""
        self._fail(dict.fromkeys(paths, b""), error)

    @contextlib.contextmanager
    def attempt(self, paths: Iterable[str]) -> Iterator[None]:
        """Records the outcome of the block, unless it is cancelled or a volume is replaced."""
        began, uuids = time.monotonic(), self._send(dict.fromkeys(paths, b""))
        try:
            yield
        except (CopygateError, OSError) as error:
            self._fail(uuids, error)
            raise
        self._send(uuids, took_s=math.floor(time.monotonic() - began))

    def _fail(self, uuids: dict[str, bytes], error: Exception) -> None:
        is_shown = self._max_age_s or (
            self._kind == "backup" and not isinstance(error, InvalidArgumentError)
        )
        if is_shown and not isinstance(error, OperationCancelledError):
            self._send(uuids, error=str(error).encode(errors="replace").decode())

    def _send(self, uuids: dict[str, bytes], **result: Any) -> dict[str, bytes]:
        """Returns the UUIDs of the volumes for which the MDS has accepted the request."""
        accepted: dict[str, bytes] = {}
        for path, uuid in {} if self._is_unsupported else uuids.items():
            request = RecordJobRequest(
                fileName=path, uuid=uuid, kind=self._kind, target=self._target,
                max_age_s=self._max_age_s, **result,
            )  # fmt: skip
            try:
                accepted[path] = self._session.call(request).uuid
            except OperationCancelledError:
                raise
            except UnsupportedError:  # CurveBS
                self._is_unsupported = True
                break
            except NotFoundError:  # the job itself reports that
                continue
            except CopygateError as error:
                if self._max_age_s and not self._has_warned:
                    self._has_warned = True
                    self._notify(f"warning: cannot record the {self._kind} of {path}: {error}")
                if isinstance(error, UnavailableError):
                    break
        return accepted
