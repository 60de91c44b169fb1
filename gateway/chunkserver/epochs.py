# SPDX-License-Identifier: BSD-3-Clause
"""Raises the volumes' epochs that the MDS tells, and knows up to which of its revisions all
copysets here have them."""

import asyncio
import enum
import errno
import logging
from collections.abc import Sequence

lazy from gateway.chunkserver.engine_api import Engine

log = logging.getLogger("gateway.chunkserver")

AT_ONCE = 512
"""Volumes whose epochs the engine raises in one call."""

Epoch = tuple[int, int]
"""A volume's id, and its epoch."""


class Raised(enum.Enum):
    """Where epochs are that were to be raised."""

    EVERYWHERE = enum.auto()
    HERE = enum.auto()
    """In the copysets that are led here; another one has no leader, or that one is behind."""
    NOT_HERE = enum.auto()


_NOT_RAISED = {errno.EAGAIN: Raised.HERE, errno.EBUSY: Raised.NOT_HERE}


class Epochs:
    """One call at a time. Raises OSError where the engine fails for good."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.revision: int | None = None
        """To be reported: the MDS does not send again what it was told is durable here."""
        self._awaited: tuple[int, frozenset[Epoch]] | None = None
        """An earlier answer whose epochs were not everywhere."""

    async def hear(self, epochs: Sequence[Epoch], revision: int) -> None:
        """Takes what the MDS has raised behind the revision that was reported, up to this one."""
        if await self._raise_all(epochs):
            self.revision, self._awaited = revision, None
            return
        # The other leaders hear of an epoch with their own heartbeats. Where new ones come all the
        # time the latest are never everywhere, so those of an earlier answer count by themselves.
        if self._awaited is not None and self._awaited[0] <= revision:
            earlier_revision, earlier = self._awaited
            left = [epoch for epoch in epochs if epoch in earlier]
            if len(left) == len(epochs) or not await self._raise_all(left):
                return
            self.revision = earlier_revision
        self._awaited = revision, frozenset(epochs)

    async def _raise_all(self, epochs: Sequence[Epoch]) -> bool:
        # One copyset without a leader holds them all up; the others are to have them nevertheless.
        batches = (epochs[at : at + AT_ONCE] for at in range(0, len(epochs), AT_ONCE))
        return {await self.raise_now(batch) for batch in batches} <= {Raised.EVERYWHERE}

    async def raise_now(self, epochs: Sequence[Epoch]) -> Raised:
        """Raises these, whatever the MDS has told."""
        try:
            await asyncio.to_thread(self._engine.raise_epochs, epochs)
        except OSError as error:
            if error.errno not in _NOT_RAISED:
                raise
            log.debug(
                "epochs of %d volumes are not in all copysets yet: %s", len(epochs), error.strerror
            )
            return _NOT_RAISED[error.errno]
        return Raised.EVERYWHERE
