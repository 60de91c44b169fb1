# SPDX-License-Identifier: BSD-3-Clause
"""Keeps the credentials and the CA bundle of a long-running process up to date."""

import asyncio
import logging
from dataclasses import replace

from gateway.backup import s3_settings
from gateway.backup.s3_settings import Settings
from gateway.errors import CopygateError
from gateway.fs.data.threads import Threads

log = logging.getLogger("gateway.fs")

READ_S = 2.0
READS_MAX = 8
"""The files can be on a share that hangs."""


class Keys:
    """`settings` is replaced when they change."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._seen = settings
        self._failure = ""
        self._threads = Threads()
        self._reading: set[asyncio.Future[Settings]] = set()

    def move(self, endpoint: str | None, region: str) -> None:
        self.settings = replace(self.settings, endpoint=endpoint, region=region)

    async def refresh(self, *, is_urgent: bool) -> None:
        """A file may be half written. So while the old keys work, new ones must be read twice."""
        if len(self._reading) >= READS_MAX:
            return
        reading = asyncio.ensure_future(self._threads.run(self._read))
        self._reading.add(reading)
        reading.add_done_callback(self._reading.discard)
        if not (await asyncio.wait([reading], timeout=READ_S))[0]:
            return
        found = reading.result()
        found = replace(self.settings, keys=found.keys, ca_bundle=found.ca_bundle)
        if found != self.settings and (is_urgent or found == self._seen):
            log.info("using the changed credentials or certificates for S3")
            self.settings = found
        self._seen = found

    def _read(self) -> Settings:
        try:
            found = s3_settings.reload(self.settings)
        except (CopygateError, RuntimeError) as error:  # the latter from a path with ~
            if self._failure != str(error):
                log.warning("keeping the present credentials for S3: %s", error)
            self._failure = str(error)
            return self.settings
        self._failure = ""
        # It never changes to the machine's role.
        return found if found.keys or not self.settings.keys else self.settings
