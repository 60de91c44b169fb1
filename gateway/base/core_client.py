# SPDX-License-Identifier: BSD-3-Clause
"""A client of the IO core that renews its certificate, which the core cannot do."""

from __future__ import annotations

from typing import Any

from gateway.base.renewing import Renewer, Target, repair
from gateway.core import Client


class RenewingClient(Client):
    """Renews until it is closed, which can be long after the session that created it."""

    def __init__(self, target: Target, **options: Any) -> None:
        self._renewer: Renewer | None = None
        repair(target)
        super().__init__(target.mds, identity=target.identity, **options)
        self._renewer = Renewer.start(target)

    def close(self) -> None:
        if self._renewer is not None:
            self._renewer.stop()
        super().close()
