# SPDX-License-Identifier: BSD-3-Clause
"""The file that records what each recipient has been told, and what still waits."""

import json
import logging
import threading
from collections.abc import Collection
from pathlib import Path

from gateway.base.results import to_json
from gateway.report.alerts import Alerts
from gateway.security.identity import replace_file

log = logging.getLogger(__name__)

STATE_FILE = "mail.json"


class Ledger:
    """Several threads can use it, if each changes only the Alerts of its own recipients."""

    def __init__(self, directory: Path, recipients: Collection[str]) -> None:
        self._path, self._saved, self._lock = directory / STATE_FILE, b"", threading.Lock()
        stored = {}
        try:
            self._saved = self._path.read_bytes()
            stored = {to: Alerts.from_json(one) for to, one in json.loads(self._saved).items()}
        except FileNotFoundError:
            pass
        except AttributeError, KeyError, TypeError, ValueError:
            log.warning("%s is damaged; the faults that last are mailed again", self._path)
        self.alerts = {to: stored.get(to, Alerts()) for to in recipients}
        # A mistyped address may have been corrected. Lasting faults are found again anyway.
        for former in stored.keys() - self.alerts.keys():
            if waiting := [fault for fault in stored[former].unsent if fault.ended]:
                log.warning(
                    "%s is no recipient now; its waiting alerts go to new ones only", former
                )
                for new in self.alerts.keys() - stored.keys():
                    self.alerts[new].queue(waiting)
        self._records = {to: to_json(one) for to, one in self.alerts.items()}

    def save(self, recipient: str, *, always: bool = False) -> None:
        """Writes the changes of one recipient. Raises OSError."""
        with self._lock:
            self._records[recipient] = to_json(self.alerts[recipient])
            data = json.dumps(self._records).encode()
            if always or data != self._saved:
                replace_file(self._path, data, 0o600)
                self._saved = data
