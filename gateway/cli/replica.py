# SPDX-License-Identifier: BSD-3-Clause
"""The former location of gateway.transfer.replication."""

from gateway.transfer.replication import (
    FOLDER,
    NAME,
    NOTE_S,
    PART,
    PATIENCE_S,
    PIECE,
    SESSION_S,
    STREAMS,
    Base,
    Sent,
    Site,
    replica_path,
    states,
    taken,
)
from gateway.transfer.replication import Transfer as Replication

ZEROES = 1 << 30

__all__ = [
    "FOLDER", "NAME", "NOTE_S", "PART", "PATIENCE_S", "PIECE", "SESSION_S", "STREAMS", "ZEROES",
    "Base", "Replication", "Sent", "Site", "replica_path", "states", "taken",
]  # fmt: skip
