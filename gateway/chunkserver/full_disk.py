# SPDX-License-Identifier: BSD-3-Clause
"""A chunkserver that has run before waits for free space at its start, instead of exiting."""

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path

from gateway import filestat
from gateway.chunkserver import identity
from gateway.daemon.backoff import Backoff
from gateway.errors import NoSpaceError

log = logging.getLogger("gateway.chunkserver")

RETRY_FIRST_S = 0.5
RETRY_MAX_S = 8.0


async def with_space[T](folder: Path, step: Callable[[], T]) -> T:
    """Runs a blocking step of the start on a thread, and repeats it while the disk is full.

    Raises NoSpaceError for a new data directory, because its user is there to choose another."""
    backoff = Backoff(RETRY_FIRST_S, RETRY_MAX_S)
    told = False
    while True:
        try:
            return await asyncio.to_thread(step)
        except NoSpaceError as error:
            if not filestat.exists(folder / identity.FILE):
                raise
            if not told:
                log.warning("the disk is full, waiting for free space: %s", error.message)
                told = True
        await asyncio.sleep(backoff.take())
