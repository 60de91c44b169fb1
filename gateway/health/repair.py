# SPDX-License-Identifier: BSD-3-Clause
"""How far a repair has come, and which replicas do not advance. Sizes are in bytes."""

from dataclasses import dataclass

from gateway.proto import cluster_pb2 as cl
from gateway.units import format_period, format_size


@dataclass(frozen=True, slots=True)
class Stall:
    """The replicas of a running chunkserver that are behind and do not advance."""

    chunkserver: int
    replicas: int
    copyset: str
    """One of them, which the remaining fields describe."""
    leader: int
    seconds: int
    unheard: bool
    """The leader gets no answers from the chunkserver."""


@dataclass(frozen=True, slots=True)
class Repair:
    """The replicas that catch up or are rebuilt. ``str()`` describes the progress."""

    replicas: int
    """Includes those that wait for their turn or for a disk."""
    left: int
    """An estimate of what remains to be copied."""
    rate: int | None
    """Bytes per second, over the last minute. None: not measured yet."""
    seconds_left: int | None
    """Allows for what clients write meanwhile. None: no end is in sight yet."""
    unmeasured: int = 0
    """Replicas that are not in `left`, because their leaders run an earlier release."""
    outpaced: tuple[int, ...] = ()
    """The chunkservers that copy no faster than the clients write, or whose copies keep
    starting again."""
    stalls: tuple[Stall, ...] = ()

    def __str__(self) -> str:
        parts = [f"{self.replicas} replica{'s' * (self.replicas != 1)}"]
        if self.unmeasured == self.replicas:
            return f"{parts[0]}; chunkservers of an earlier release report no progress"
        parts.append(f"{'at least ' * bool(self.unmeasured)}{format_size(self.left)} left")
        if self.rate is not None:
            parts.append(f"{format_size(self.rate)}/s")
        if self.outpaced:
            names = ", ".join(map(str, self.outpaced))
            return f"{', '.join(parts)}; not catching up: chunkserver {names}"
        if self.seconds_left is None:
            return ", ".join([*parts, "time unknown"])
        return ", ".join([*parts, f"about {format_period(self.seconds_left)}"])


def describe(report: cl.RepairStatus) -> Repair | None:
    """None if nothing is being repaired."""
    if not report.replicas:
        return None
    return Repair(
        replicas=report.replicas,
        left=report.left_bytes,
        rate=report.bytes_per_s if report.HasField("bytes_per_s") else None,
        seconds_left=report.left_s if report.HasField("left_s") else None,
        unmeasured=report.unmeasured,
        outpaced=tuple(report.outpaced),
        stalls=tuple(
            Stall(
                chunkserver=one.chunkserver_id,
                replicas=one.replicas,
                copyset=f"{one.logical_pool_id}-{one.copyset_id}",
                leader=one.leader,
                seconds=one.idle_ms // 1000,
                unheard=one.unheard,
            )
            for one in report.stalls
        ),
    )
