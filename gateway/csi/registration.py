# SPDX-License-Identifier: BSD-3-Clause
"""Makes a node known to the controller, as soon as the cluster can be reached."""

import logging
import threading
import time

from gateway.csi.publications import Publications
from gateway.daemon.backoff import Backoff
from gateway.errors import CopygateError

log = logging.getLogger("gateway.csi")

WAIT_S = 10.0
PAUSE_MAX_S = 10.0


class Registration:
    """Never fails: without a registered driver, a kubelet cannot even unmount its volumes."""

    def __init__(self, publications: Publications, node: str) -> None:
        self._publications = publications
        self._node = node
        self._running = threading.Lock()
        self._tried = threading.Event()

    def start(self) -> None:
        """Waits briefly for the first attempt. Further attempts run in the background."""
        if self._running.acquire(blocking=False):
            self._tried.clear()
            threading.Thread(target=self._run, name="registration", daemon=True).start()
        self._tried.wait(WAIT_S)

    def _run(self) -> None:
        pauses = Backoff(0.2, PAUSE_MAX_S)
        try:
            while not self._attempt():
                time.sleep(pauses.take())
        finally:
            self._running.release()

    def _attempt(self) -> bool:
        try:
            self._publications.register(self._node)
        except (CopygateError, OSError) as error:
            log.warning("cannot register the node in the cluster: %s; retrying", error)
            return False
        finally:
            self._tried.set()
        return True
