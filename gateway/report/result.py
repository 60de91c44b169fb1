# SPDX-License-Identifier: BSD-3-Clause
"""The types of the daily report. Sizes are in bytes."""

from dataclasses import dataclass
from datetime import datetime

from gateway.health.scrub import Scrub


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault of the status. One that returns within 15 minutes counts as the same fault."""

    key: str
    """Identifies the fault while its wording changes. Treat it as opaque."""
    what: str
    hint: str | None = None
    began: datetime | None = None
    """None if the MDS has no record, as of a server that only this client cannot reach."""
    ended: datetime | None = None
    """None while it lasts."""
    duration_s: int | None = None
    """Of all its occurrences, including any time before the report's period."""
    occurrences: int = 1


@dataclass(frozen=True, slots=True)
class Gap:
    """A time in which no MDS has recorded the state of the cluster."""

    began: datetime
    ended: datetime


@dataclass(frozen=True, slots=True)
class Capacity:
    """The volume data of a pool, counting one replica."""

    pool: str
    usable: int
    used: int
    free: int
    growth: int | None
    """In the last `growth_period_s`, which is about a day unless the history is shorter."""
    growth_period_s: int | None
    daily_growth: int | None
    """The average of up to a week. None with less than 12 hours of history."""
    days_left: int | None
    """Until the pool is full at `daily_growth`. None if that is unknown or not positive."""
    state: str
    """As in Pool. Disks that are offline do not count as free space."""


@dataclass(frozen=True, slots=True)
class Load:
    """The IO of all clients, as averages over `measured_s`. Bandwidths are in bytes per second."""

    measured_s: int
    read_iops: float
    write_iops: float
    read_bandwidth: int
    write_bandwidth: int
    read_latency_us: float | None
    """None without reads."""
    write_latency_us: float | None
    peak_iops: float
    """Reads and writes together, in the busiest 5 seconds."""
    peak_bandwidth: int


@dataclass(frozen=True, slots=True)
class Backups:
    """The scheduled backups that are late or have failed."""

    late: int
    """The number of volumes."""
    failed: int
    problems: tuple[str, ...]
    """Those that the status lists, which are at least those of ten volumes."""


@dataclass(frozen=True, slots=True)
class ChunkserverScrub:
    """A chunkserver's scrub. None if it has not reported to this MDS."""

    chunkserver: int
    scrub: Scrub | None


@dataclass(frozen=True, slots=True)
class Certificates:
    """When the certificates of a secured cluster expire."""

    authority_expires: datetime
    first_expires: datetime | None
    """Of the certificates in use, which are normally renewed long before."""
    warnings: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class DailyReport:
    """The last 24 hours of a cluster."""

    name: str
    cluster: str | None
    """The UUID."""
    began: datetime
    ended: datetime
    state: str
    """Now, as in Status."""
    faults: tuple[Fault, ...]
    """Those that last come first, and then the latest."""
    faults_omitted: bool
    """The period had faults of which no record is left."""
    gaps: tuple[Gap, ...]
    capacity: tuple[Capacity, ...]
    load: Load | None
    backups: Backups | None
    """None if the MDS has not checked the volumes."""
    scrubs: tuple[ChunkserverScrub, ...]
    certificates: Certificates | None
    """None if the MDS reports no certificate authority."""
    warnings: tuple[str, ...]
    """The other warnings of the status."""
