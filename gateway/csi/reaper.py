# SPDX-License-Identifier: BSD-3-Clause
"""Removes deleted volumes and snapshots from the cluster once nothing depends on them."""

from __future__ import annotations

import contextlib
import logging
import threading
import time

from gateway.csi.catalog import FORMATTING, GARBAGE, Catalog, hold_key
from gateway.daemon.backoff import Backoff
from gateway.errors import BusyError, CopygateError, NotFoundError
from gateway.volumes.names import MARK, volume_path

log = logging.getLogger("gateway.csi")

PAUSE_MIN_S = 0.2
PAUSE_MAX_S = 60.0
REST = 9
"""After a pass, the reaper rests for this multiple of the time that the pass took."""


class Reaper:
    """With `recycle`, volumes stay in the recycle bin. Several reapers can run concurrently."""

    def __init__(self, catalog: Catalog, *, recycle: bool = False) -> None:
        self._catalog = catalog
        self._recycle = recycle
        self._changed = threading.Event()

    def run(self) -> None:
        """Never returns. Passes are frequent after a deletion, which can release a whole chain."""
        pauses = Backoff(PAUSE_MIN_S, PAUSE_MAX_S)
        while True:
            began = time.monotonic()
            try:
                if self.sweep():
                    self._changed.set()
            except CopygateError as error:
                log.warning("cannot list deleted volumes: %s", error)
            time.sleep(min(PAUSE_MAX_S, max(PAUSE_MIN_S, REST * (time.monotonic() - began))))
            if self._changed.wait(pauses.take()):
                self._changed.clear()
                pauses = Backoff(PAUSE_MIN_S, PAUSE_MAX_S)

    def sweep(self) -> int:
        """Tries to remove all garbage. Returns how much of it was removed."""
        return sum(self._try(path) for path, _ in self._catalog.scan(GARBAGE))

    def remove(self, path: str) -> None:
        """Removes a volume or snapshot that is marked as garbage, now or as soon as possible."""
        self._try(path)
        self._changed.set()

    def _try(self, path: str) -> bool:
        try:
            if MARK in path:
                with contextlib.suppress(NotFoundError):
                    self._catalog.snapshots.delete(path)
            elif next(self._catalog.scan(hold_key(path)), None) is None:
                self._delete_volume(path)
            else:
                return False
            return self._catalog.change({GARBAGE + path: None, FORMATTING + path: None})
        except CopygateError as error:
            level = logging.DEBUG if isinstance(error, BusyError) else logging.WARNING
            log.log(level, "cannot remove %s yet: %s", path, error)
            return False

    def _delete_volume(self, path: str) -> None:
        volumes = self._catalog.volumes
        with contextlib.suppress(NotFoundError):
            volumes.delete(path, with_snapshots=True)
        for found in () if self._recycle else volumes.list_deleted():
            if found.original_path == volume_path(path) and not found.purging:
                volumes.delete(path, permanent=True, volume_id=found.id)
