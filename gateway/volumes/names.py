# SPDX-License-Identifier: BSD-3-Clause
"""Names of volumes and snapshots."""

from collections.abc import Iterable

from gateway.base.loop import wait
lazy from gateway.client.mds import MdsClient

MARK = "@"
"""Separates the name of a snapshot from that of its volume."""
SNAPSHOTS_OF = 20
"""Volumes whose snapshots are asked for, at most."""


def volume_path(name: str) -> str:
    """The full path of a volume: "vol1" is "/vol1"."""
    return name if name.startswith("/") else f"/{name}"


def listed[T](values: Iterable[T]) -> tuple[T, ...]:
    """The values of a list argument. A string is one value, not a sequence of letters."""
    return (values,) if isinstance(values, str) else tuple(values)  # type: ignore[return-value]


def torn_warning(snapshot: str) -> str:
    """What users are told when they create something from a snapshot that may be torn."""
    return f"{snapshot} may be torn: a client that writes the volume could not be paused"


def matching_names(address: str, prefix: str, timeout_s: float, *, snapshots: bool) -> list[str]:
    """The volumes or snapshots that begin with `prefix`, from the MDS at this gRPC address."""

    async def ask() -> list[str]:
        async with MdsClient(address, timeout_s=timeout_s) as client:
            volume, mark, _ = prefix.partition(MARK)
            found = [volume] if mark else [v.name for v in await client.list()]
            found = [name for name in found if name.startswith(volume)]
            if snapshots or mark:
                several = [await client.list_snapshots(name) for name in found[:SNAPSHOTS_OF]]
                found = [s.path.lstrip("/") for of_volume in several for s in of_volume]
            return [name for name in found if name.startswith(prefix)]

    return wait(ask())
