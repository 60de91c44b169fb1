# SPDX-License-Identifier: BSD-3-Clause
"""Waits until a gateway no longer needs the MDS to find a volume's data."""

import contextlib
import re
import urllib.request

from support.waiting import wait_until


def await_map(metrics_port, volume):
    """A takeover loads the map again, so call this when the gateway has become the writer."""
    series = rf'^copygate_volume_incomplete_maps{{[^}}]*volume="/{re.escape(volume)}"[^}}]*}} (\S+)'

    def loaded():
        with (
            contextlib.suppress(OSError),
            urllib.request.urlopen(f"http://127.0.0.1:{metrics_port}/metrics") as reply,
        ):
            values = re.findall(series, reply.read().decode(), re.MULTILINE)
            return values and not any(map(float, values))

    wait_until(loaded, f"the segment map of {volume}")
