# SPDX-License-Identifier: BSD-3-Clause
"""A second import path for the client of the metadata server, `gateway.client.mds`.

Both paths are public and give the same classes.
"""

from gateway.client.mds import DEFAULT_OWNER, M, MdsClient, Snapshot, Volume, Volumes
from gateway.client.servers import DETAIL_KEY, REPLY_MAX

__all__ = [
    "DEFAULT_OWNER",
    "DETAIL_KEY",
    "REPLY_MAX",
    "M",
    "MdsClient",
    "Snapshot",
    "Volume",
    "Volumes",
]
