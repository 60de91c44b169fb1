# SPDX-License-Identifier: BSD-3-Clause
"""The metrics of scheduled backups, in a file for the textfile collector of the node exporter.

The file holds times instead of ages, so that it stays correct when no run updates it.
"""

import contextlib
import os
import tempfile
import time
from pathlib import Path

from prometheus_client import CollectorRegistry, Gauge, generate_latest
from prometheus_client.parser import text_string_to_metric_families

LAST_BACKUP = "copygate_backup_last_timestamp_seconds"
FAILED = "copygate_backup_run_failed"


class MetricsFile:
    """Starts with the values of the previous run, which stay if the target cannot be read."""

    def __init__(self, path: Path | None, target: str, max_age_s: int) -> None:
        self._path, self._target, self._max_age_s = path, target, max_age_s
        self._started = time.time()
        self.last_backup: dict[str, float] = {}
        """By volume path. 0: the volume has no backup."""
        self.failed = False
        if path is not None:
            with contextlib.suppress(OSError, ValueError, KeyError):  # absent or damaged
                self._load(path.read_text(encoding="utf-8"))

    def _load(self, text: str) -> None:
        for family in text_string_to_metric_families(text):
            for sample in family.samples:
                if sample.labels["target"] != self._target:
                    continue
                if sample.name == LAST_BACKUP:
                    self.last_backup[sample.labels["volume"]] = sample.value
                elif sample.name == FAILED:
                    self.failed = bool(sample.value)

    def write(self) -> None:
        """Replaces the file atomically, readable by all users. Raises OSError."""
        if self._path is None:
            return
        descriptor, name = tempfile.mkstemp(prefix=".", suffix=".tmp", dir=self._path.parent)
        try:
            with os.fdopen(descriptor, "wb") as file:
                os.fchmod(descriptor, 0o644)
                file.write(self._render())
                file.flush()
                os.fsync(descriptor)
            Path(name).replace(self._path)
        finally:
            Path(name).unlink(missing_ok=True)

    def _render(self) -> bytes:
        registry = CollectorRegistry()
        text = "Time of the state in the volume's latest backup, or 0 if there is none."
        last = Gauge(LAST_BACKUP, text, ["target", "volume"], registry=registry)
        for volume, when in sorted(self.last_backup.items()):
            last.labels(self._target, volume).set(when)
        for name, text, value in (
            ("copygate_backup_max_age_seconds", "Age at which a backup is late.", self._max_age_s),
            ("copygate_backup_run_timestamp_seconds", "Start of the latest run.", self._started),
            (FAILED, "1 if the latest finished run had a failure.", self.failed),
        ):
            Gauge(name, text, ["target"], registry=registry).labels(self._target).set(value)
        return generate_latest(registry)
