# SPDX-License-Identifier: BSD-3-Clause
"""Describes the space of a disk, for the status and for the chunkserver's log."""

from gateway.proto import cluster_pb2 as cl

CRITICAL_BYTES = 16 << 20
CRITICAL_FRACTION = 0.01
"""A disk with less than one chunk, or less than this part of its space or inodes, is a fault."""


def is_critical(room_bytes: int, capacity_bytes: int) -> bool:
    """Whether a disk has so little room that it is as good as full."""
    return room_bytes < max(CRITICAL_BYTES, CRITICAL_FRACTION * capacity_bytes)


def describe_space(space: cl.SpaceReport) -> str:
    """What is short, in a few words; empty if nothing is."""
    if space.shortage == cl.SpaceReport.INODES:
        return "full: no inodes left"
    if space.shortage == cl.SpaceReport.SPACE:
        return "full"
    return "nearly full" if space.nearly_full else ""
