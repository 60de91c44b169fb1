# SPDX-License-Identifier: BSD-3-Clause
"""Chooses the network to one peer. Pure."""

import math
from dataclasses import dataclass

from gateway.network.obstacles import Obstacle

SILENT_S, LAN_SILENT_S = 0.3, 1.0
HOLD_S, HOLD_MAX_S = 2.0, 64.0
"""A returning link waits, and twice as long after each further failure."""
STABLE_S = 60.0
"""After so long in use, the earlier failures no longer count."""


@dataclass(slots=True)
class Choice:
    second_s: float = -math.inf
    """When the latest request that was answered on the second network was sent."""
    lan_s: float = -math.inf
    peer_is_ready: bool = False
    is_ready: bool = False
    obstacle: Obstacle | None = Obstacle.WAITING
    """None while the second network is in use."""
    _good_s: float = math.inf
    _used_s: float = -math.inf
    _hold_s: float = 0

    def decide(self, now_s: float, local: Obstacle | None, *, passes_tcp: bool | None) -> None:
        """`local` is what the machine's own interfaces and settings show."""
        was_used = self.obstacle is None
        obstacle = local or self._silence(now_s) or (Obstacle.TCP if passes_tcp is False else None)
        self._good_s = math.inf if obstacle else min(self._good_s, now_s)
        self.is_ready = bool(passes_tcp) and now_s >= self._good_s + (self._hold_s or HOLD_S)
        self.obstacle = obstacle or (
            None if self.is_ready and self.peer_is_ready else Obstacle.WAITING
        )
        if self.obstacle is None and not was_used:
            self._used_s = now_s
        elif self.obstacle and was_used:
            is_flapping = self._hold_s and now_s < self._used_s + STABLE_S
            self._hold_s = min(2 * self._hold_s, HOLD_MAX_S) if is_flapping else HOLD_S

    def _silence(self, now_s: float) -> Obstacle | None:
        """A machine without its LAN must look dead, or it would lead where no client reaches it."""
        second, lan = now_s > self.second_s + SILENT_S, now_s > self.lan_s + LAN_SILENT_S
        if lan:
            return Obstacle.BOTH_SILENT if second else Obstacle.LAN_SILENT
        return Obstacle.SILENT if second else None
