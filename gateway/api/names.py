# SPDX-License-Identifier: BSD-3-Clause
"""Names of volumes and snapshots."""

MARK = "@"
"""Separates the name of a snapshot from that of its volume."""


def volume_path(name: str) -> str:
    """The full path of a volume: "vol1" is "/vol1"."""
    return name if name.startswith("/") else f"/{name}"
