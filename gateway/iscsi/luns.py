# SPDX-License-Identifier: BSD-3-Clause
"""The states of a tgtd's LUNs, as its backing store logs them (state/role.c in the module)."""

import re
from dataclasses import dataclass

OPENING, ACTIVE, STANDBY, UNAVAILABLE, RETIRED = (
    "opening",
    "active",
    "standby",
    "unavailable",
    "retired",
)
MARK_VARIABLE = "COPYGATE_STATE_MARK"
"""Has a random text that begins each line with a state. tgtd also logs what initiators send."""
_LINE = re.compile(r"copygate: LUN (\d+) is (\w+) after request (\d+)(?:: (.*))?")


@dataclass(slots=True)
class LunStatus:
    """One LUN. The module counts its requests, so each report shows which ones it follows."""

    state: str = OPENING
    reason: str = ""
    """Why it is unavailable, or why the last takeover failed."""
    requested: int = 0
    answered: int = 0

    @property
    def is_ready(self) -> bool:
        return self.state in (ACTIVE, STANDBY)

    @property
    def is_settled(self) -> bool:
        return self.state != OPENING and self.answered >= self.requested


def update(luns: dict[int, LunStatus], line: str) -> bool:
    """Takes a line of tgtd's log. Returns whether it reports the state of one of the LUNs."""
    if (found := _LINE.fullmatch(line)) is None or (lun := luns.get(int(found[1]))) is None:
        return False
    lun.state, lun.answered, lun.reason = found[2], int(found[3]), found[4] or ""
    return True
