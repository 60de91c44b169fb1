# SPDX-License-Identifier: BSD-3-Clause
"""Describes the space of a disk, for the status and for the chunkserver's log."""

from gateway.proto import cluster_pb2 as cl


def describe_space(space: cl.SpaceReport) -> str:
    """What is short, in a few words; empty if nothing is."""
    if space.shortage == cl.SpaceReport.INODES:
        return "full: no inodes left"
    if space.shortage == cl.SpaceReport.SPACE:
        return "full"
    return "nearly full" if space.nearly_full else ""
