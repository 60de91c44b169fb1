# SPDX-License-Identifier: BSD-3-Clause
"""A client of the IO core that renews its certificate, which the core cannot do."""

from collections.abc import Callable
from typing import Any

from gateway.base.renewing import Renewer, Target, repair
from gateway.core import Client, Volume


class RenewingClient(Client):
    """Renews until it is closed, which can be long after the session that created it."""

    def __init__(
        self,
        target: Target,
        authorize: Callable[[str, bool], None] | None = None,
        *,
        owner: str = "copygate",
        root_password: str | None = None,
        log_level: str | None = "warning",
    ) -> None:
        """`authorize(path, writable)` can refuse each volume before it is opened. The settings are
        final: the configuration file is not read."""
        self._authorize = authorize
        self._renewer: Renewer | None = None
        repair(target)
        self._start(target.mds, owner, root_password, log_level, target.identity)
        self._renewer = Renewer.start(target)

    def open_volume(self, path: str, *, read_only: bool = False, **options: Any) -> Volume:
        if self._authorize is not None:
            self._authorize(path, not read_only)
        return super().open_volume(path, read_only=read_only, **options)

    def close(self) -> None:
        if self._renewer is not None:
            self._renewer.stop()
        super().close()
