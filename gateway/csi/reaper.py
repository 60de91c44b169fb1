# SPDX-License-Identifier: BSD-3-Clause
"""Removes deleted volumes and snapshots from the cluster once nothing depends on them."""

import contextlib
import logging
import threading
import time

from gateway.client._requests import delete_request, purge_request
from gateway.csi.catalog import FORMATTING, GARBAGE, Catalog, hold_key
from gateway.daemon.backoff import Backoff
from gateway.errors import BusyError, CopygateError, NotFoundError
from gateway.proto.csi_records_pb2 import GarbageRecord
from gateway.rpc.curvebs import RECYCLE_BIN
from gateway.volumes import namespace
from gateway.volumes.names import MARK, volume_path

log = logging.getLogger("gateway.csi")

PAUSE_MIN_S = 0.2
PAUSE_MAX_S = 60.0
REST = 9
"""After a pass, the reaper rests for this multiple of the time that the pass took."""
SCRATCH = GarbageRecord(scratch=True).SerializeToString()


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
        self.wake()

    def wake(self) -> None:
        """Starts a pass soon, because there may be new garbage."""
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
        """Raises BusyError while it has snapshots. The driver's own have their own marks."""
        if (stored := self._catalog.get(GARBAGE + path)) is None:
            return
        session, mark = self._catalog.session, GarbageRecord.FromString(stored)
        found = namespace.find(session, path)
        if found is not None and mark.uuid in (b"", found.uuid):
            with contextlib.suppress(NotFoundError):
                session.call(delete_request(path, if_id=found.id))
        if self._recycle and not mark.scratch:
            return
        for name, item in namespace.walk(session, f"/{RECYCLE_BIN}"):
            is_ours = item.original_path == volume_path(path) and mark.uuid in (b"", item.uuid)
            # With snapshots, an administrator has put it there and may want to recover it.
            if is_ours and not item.is_being_purged and not self._has_snapshots(name):
                session.call(purge_request(name))

    def _has_snapshots(self, path: str) -> bool:
        return any(not one.deleting for one in self._catalog.snapshots.list(path))
