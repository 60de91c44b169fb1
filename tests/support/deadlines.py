# SPDX-License-Identifier: BSD-3-Clause
"""Lengthens deadlines of the product that a busy machine can miss.

conftest.py sets VARIABLE, except for tests with the marker `real_deadlines`. The C code reads it
itself (cg_deadline_ns). A forked `copygate` runs PRELUDE first.
"""

VARIABLE = "COPYGATE_LONG_DEADLINES"
LONG_S = 60

# Only deadlines whose expiry is a failure belong here. Others would slow the tests of outages down.
_LONG = {
    "gateway.api.copysets.TRANSFER_TIMEOUT_S": LONG_S,
    "gateway.cli.completion.PATIENCE_S": LONG_S,
    "gateway.daemon.metrics.PART_TIMEOUT_S": LONG_S,
    "gateway.mds.copysets.liveness.TRANSFER_TIMEOUT_MS": 1000 * LONG_S,
    "gateway.nbd.upgrade.TAKE_TIMEOUT_S": LONG_S,
}

# Reading the value first fails if the deadline has been renamed.
PRELUDE = "".join(
    f"import {path.rpartition('.')[0]}; {path} = max({path}, {value})\n"
    for path, value in _LONG.items()
)
