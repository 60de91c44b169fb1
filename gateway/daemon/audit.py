# SPDX-License-Identifier: BSD-3-Clause
"""The audit log: one JSON line for each change and each refusal. See docs/monitoring.md."""

import contextlib
import json
import logging
import os
import threading
import time
from collections import Counter
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

from gateway.errors import reason_of
from gateway.rpc.endpoint import host_of

log = logging.getLogger(__name__)

FILE_NAME = "audit.log"
FILE_BYTES_MAX = 16 << 20
OLD_FILES = 4
RECENT_BYTES = 2 << 20
TEXT_MAX = 1024
WINDOW_S = 10.0
REFUSALS_PER_CALLER = 20
REFUSALS_MAX = 200
"""Refusals that are written in one window, of one user at one host and in total."""
FAILED = "failed"
"""The result of a refusal for another reason than access. Such refusals have limits of their own,
so that they cannot hide a denial."""


class AuditLog:
    """Appends to ``path``, or to the daemon's log if ``path`` is None or cannot be written.

    Threads may share it. Only `recent` raises. Callers must not pass secrets.
    """

    def __init__(
        self, path: Path | None, daemon: str, *, now_s: Callable[[], float] = time.monotonic
    ) -> None:
        self._path = path
        self._daemon = daemon
        self._now_s = now_s
        self._lock = threading.RLock()
        self._window_s = now_s()
        self._written: Counter[tuple[bool, str, str]] = Counter()
        self._refusals: Counter[bool] = Counter()
        self._suppressed = 0
        self._failing = False

    def change(
        self, action: str, *, user: str, address: str, volume: str = "", **details: object
    ) -> None:
        """Records a change. Changes are never suppressed."""
        self._write("change", action=action, user=user, address=address, volume=volume, **details)

    def refusal(
        self,
        action: str,
        reason: str,
        *,
        user: str,
        address: str,
        volume: str = "",
        **details: object,
    ) -> None:
        """Records a refusal, or only counts it if there are too many."""
        is_failure = details.get("result") == FAILED
        caller = (is_failure, user, host_of(address))
        with self._lock:
            self.flush()
            written = self._written[caller]
            if written >= REFUSALS_PER_CALLER or self._refusals[is_failure] >= REFUSALS_MAX:
                self._suppressed += 1
                return
            self._written[caller] = written + 1
            self._refusals[is_failure] += 1
            who = {"user": user, "address": address, "volume": volume}
            self._write("refusal", action=action, **who, reason=reason, **details)

    def count_suppressed(self, refusals: int) -> None:
        """Counts refusals of which the caller has kept no details."""
        with self._lock:
            self._suppressed += refusals

    def flush(self) -> None:
        """Writes the number of suppressed refusals once their window has ended. Call it about
        once a second."""
        with self._lock:
            if self._now_s() - self._window_s >= WINDOW_S:
                self.close()

    def close(self) -> None:
        """Writes the number of suppressed refusals now."""
        with self._lock:
            if self._suppressed:
                self._write("suppressed", refusals=self._suppressed)
            self._window_s = self._now_s()
            self._written.clear()
            self._refusals.clear()
            self._suppressed = 0

    def recent(self, search: str, limit: int) -> list[str]:
        """The newest lines that contain `search`, of the last RECENT_BYTES. Raises OSError."""
        tail = b""
        with contextlib.ExitStack() as stack:
            files = []
            with self._lock:  # against a rotation
                for name in (f"{self._path}", f"{self._path}.1") if self._path else ():
                    with contextlib.suppress(FileNotFoundError):
                        files.append(stack.enter_context(Path(name).open("rb")))
            for file in files:
                size = file.seek(0, os.SEEK_END)
                start = file.seek(max(0, size - (RECENT_BYTES - len(tail))))
                tail = file.read(size - start) + tail
        found: list[str] = []
        for line in reversed(tail.decode(errors="replace").split("\n")):
            if len(found) < limit and _contains(line, search.casefold()):
                found.append(line)
        return found

    def _write(self, event: str, **fields: object) -> None:
        now = datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        record = {"time": now, "daemon": self._daemon, "event": event}
        cut = {k: v[:TEXT_MAX] if isinstance(v, str) else v for k, v in fields.items()}
        line = json.dumps(record | cut, default=str)
        if self._path is None:
            log.info("%s", line)
            return
        with self._lock:
            try:
                _append(self._path, f"{line}\n".encode())
                self._failing = False
            except OSError as error:
                if not self._failing:
                    log.error("cannot write the audit log: %s", reason_of(error))
                self._failing = True
                log.warning("%s", line)


def _contains(line: str, text: str) -> bool:
    """False for the first line, which is cut, and for one that a power failure has damaged."""
    try:
        record = json.loads(line)
        datetime.fromisoformat(record["time"])
    except ValueError, KeyError, TypeError:
        return False
    if "\\" in line:
        line = json.dumps(record, ensure_ascii=False)
    return text in line.casefold() or (text == "refused" and record.get("event") == "refusal")


def _append(path: Path, line: bytes) -> None:
    """Opens the file each time, so that it can be moved or removed while the daemon runs."""
    descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        size = os.fstat(descriptor).st_size
        if os.write(descriptor, line) < len(line):
            os.ftruncate(descriptor, size)  # half a line would also spoil the next one
            raise OSError(f"{path}: no space left")
    finally:
        os.close(descriptor)
    if size + len(line) >= FILE_BYTES_MAX:
        names = [path, *(Path(f"{path}.{number}") for number in range(1, OLD_FILES + 1))]
        for index in reversed(range(OLD_FILES)):
            with contextlib.suppress(FileNotFoundError):
                names[index].replace(names[index + 1])
