# SPDX-License-Identifier: BSD-3-Clause
"""Records at a target which pieces are damaged, so that no new backup reuses them."""

import contextlib
import logging

from gateway.backup.names import ours
from gateway.backup.target import Target
from gateway.errors import CopygateError

log = logging.getLogger(__name__)


class Damage:
    """The pieces that are known to be damaged, by `Piece.name`."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._recorded: set[str] = set()
        self._writable = True

    def pieces(self) -> set[str]:
        """Reads the records."""
        return {found.name.removeprefix("damaged/") for found in ours(self._target, "damaged")}

    def record(self, piece: str) -> None:
        """Records a damaged piece. Only logs a warning if the target is read-only or full."""
        if piece in self._recorded or not self._writable:
            return
        self._recorded.add(piece)
        try:
            self._target.put(f"damaged/{piece}", b"")
        except (CopygateError, OSError) as error:
            self._writable = False
            log.warning("cannot record the damage, so use --full for the next backup: %s", error)

    def clear(self, piece: str) -> None:
        """Removes the record of a piece that is intact again, if the target is writable."""
        self._recorded.discard(piece)
        with contextlib.suppress(CopygateError, OSError):
            self._target.delete([f"damaged/{piece}"])
