# SPDX-License-Identifier: BSD-3-Clause
"""The context of one call of CurveFSService."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from gateway.mds.copysets.liveness import Liveness
from gateway.mds.copysets.table import CopysetTable, Usable
from gateway.mds.volumes import (
    holes,
    leases,
    rules,
    segments,
)
from gateway.rpc.service import Peer


@dataclass(frozen=True, slots=True)
class Call:
    """What a handler knows besides its request."""

    clock: leases.Clock
    peer: Peer
    root_password: str | None
    table: CopysetTable
    liveness: Liveness
    choose: Callable[[int], Usable | None]
    promises: holes.Promises
    counted: segments.Counted

    def caller(self, request: Any) -> rules.Caller:
        return rules.authenticate(
            request.owner,
            request.signature,
            request.date,
            now_us=self.clock.date_us,
            root_password=self.root_password,
        )
