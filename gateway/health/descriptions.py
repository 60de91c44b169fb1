# SPDX-License-Identifier: BSD-3-Clause
"""Warns if a metadata recovery might not find current descriptions of the volumes."""

from collections.abc import Iterator, Sequence

from gateway.proto.cluster_pb2 import DescriptionCoverage

SHOWN = 5


def warnings(coverage: DescriptionCoverage) -> Iterator[str]:
    if coverage.zones < coverage.zones_needed:
        yield (
            f"the latest changes to volumes are described in {coverage.zones} of the "
            f"{coverage.zones_needed} required zones, so a metadata recovery could miss them; back "
            "up the metadata, and check the chunkservers"
        )
    if coverage.behind:
        yield (
            f"the volume descriptions on chunkserver {_some(coverage.behind)} are missing or "
            "outdated; check the free space and the log"
        )


def _some(numbers: Sequence[int]) -> str:
    more = f" and {len(numbers) - SHOWN} more" if len(numbers) > SHOWN else ""
    return ", ".join(map(str, numbers[:SHOWN])) + more
