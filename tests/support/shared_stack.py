# SPDX-License-Identifier: BSD-3-Clause
"""One cluster for consecutive tests that change only volumes and gateways."""

import contextlib
import shutil

from gateway.api.volumes import Volumes
from gateway.errors import BusyError
from support.stack import Stack


class SharedStack:
    """Lends a cluster without volumes. If a test leaves it in doubt, the next one gets another."""

    def __init__(self, new_folder):
        self._new_folder = new_folder
        self._stack = None

    @contextlib.contextmanager
    def borrowed(self, has_failed):
        if self._stack is None:
            self._stack = Stack(self._new_folder()).__enter__()
        daemons = self._daemons()
        yield self._stack
        if has_failed():
            self._take().stop(clean=False)  # its files stay for inspection
        elif self._daemons() != daemons or not self._empty():
            self.close()

    def close(self):
        if stack := self._take():
            stack.stop()
            shutil.rmtree(stack.folder, ignore_errors=True)

    def _take(self):
        stack, self._stack = self._stack, None
        return stack

    def _daemons(self):
        daemons = (*self._stack.metadata_servers, *self._stack.chunkservers)
        return [daemon.running and daemon.pid for daemon in daemons]

    def _empty(self):
        """Returns False if a volume stays, for example because a killed client has its lease."""
        self._stack.stop_gateways()
        with self._stack.new_session() as session:
            volumes = Volumes(session)
            try:
                for volume in volumes.list():
                    volumes.delete(volume.path, permanent=True, with_snapshots=True)
            except BusyError:
                return False
        return True
