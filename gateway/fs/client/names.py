# SPDX-License-Identifier: BSD-3-Clause
"""The names that a mount has cached. They are never outdated.

What is known of a directory belongs to one version of its inode, and is used only under a lease.
The service recalls the lease before another mount changes the directory. The kernel's cache cannot
be recalled without the risk of a deadlock. It therefore holds only the names of directories, and
the answer to a recall waits until they have expired.
"""

import asyncio
import contextlib
from collections import OrderedDict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from gateway.fs.client.prefetch import Prefetch
from gateway.fs.client.session import now_s
from gateway.proto import fs_pb2 as pb

LEASE_S = 1.0
"""The service counts somewhat longer."""
NAMES_MAX = 50_000
DIRECTORIES_MAX = 5000
CAUTION_S = 60.0
"""After the kernel's cache has delayed another mount, it is not used for so long."""
KERNEL_SLACK_S = 0.03
"""The kernel rounds timeouts up to its clock ticks."""
ABSENT = 0


class Asked(NamedTuple):
    """When a request was sent."""

    time_s: float
    recalls: int


@dataclass(slots=True)
class _Directory:
    version: int
    until_s: float = 0
    entries: dict[bytes, int] = field(default_factory=dict)
    is_complete: bool = False
    prefetch: Prefetch = field(default_factory=Prefetch)


class Names:
    """Directories are given by their inode numbers."""

    def __init__(self, cache_s: float) -> None:
        self.lease_s = min(cache_s, LEASE_S)
        self._directories: OrderedDict[int, _Directory] = OrderedDict()
        self._count = self._recalls = 0
        self._changing: list[int] = []
        self._in_kernel: dict[int, dict[bytes, float]] = {}
        self._cautious_until_s = 0.0

    def find(self, parent: int, name: bytes) -> int | None:
        """The inode number, ABSENT, or None if the service has to be asked."""
        known = self._directories.get(parent)
        if known is None or known.until_s <= now_s() or parent in self._changing:
            return None
        return known.entries.get(name, ABSENT if known.is_complete else None)

    def ask(self) -> Asked:
        return Asked(now_s(), self._recalls)

    @contextlib.contextmanager
    def changing(self, *parents: int) -> Iterator[Asked]:
        """Surrounds a change by this mount, for which the service recalls nothing."""
        self._changing += parents
        try:
            yield self.ask()
        except asyncio.CancelledError:
            for parent in parents:
                self._drop(parent)
            raise
        finally:
            for parent in parents:
                self._changing.remove(parent)

    def learn(
        self,
        directory: pb.Inode,
        entries: Mapping[bytes, int],
        asked: Asked,
        leased: Collection[int],
        *,
        is_change: bool = False,
        is_complete: bool = False,
    ) -> None:
        """Takes entries from a reply. With `is_change`, the request has changed just these."""
        known = self._directories.get(directory.id)
        if not self.lease_s or (known is not None and known.version > directory.version):
            return
        if known is None or known.version + is_change < directory.version:
            self._drop(directory.id)
            known = self._directories[directory.id] = _Directory(directory.version)
        self._directories.move_to_end(directory.id)
        self._count -= len(known.entries)
        known.entries.update(entries)
        self._count += len(known.entries)
        known.version = directory.version
        known.is_complete |= is_complete
        if directory.id in leased and asked.recalls == self._recalls:
            known.until_s = max(known.until_s, asked.time_s + self.lease_s)
        while self._count > NAMES_MAX or len(self._directories) > DIRECTORIES_MAX:
            self._drop(next(iter(self._directories)))

    def prefetch(self, parent: int) -> Prefetch | None:
        """None without a lease, because a page could not be cached."""
        known = self._directories.get(parent)
        return None if known is None or known.until_s <= now_s() else known.prefetch

    def lend(self, parent: int, name: bytes, inode: int) -> float:
        """The seconds for which the kernel may cache the name of a directory."""
        if self.find(parent, name) != inode or now_s() < self._cautious_until_s:
            return 0
        until_s = self._directories[parent].until_s
        self._in_kernel.setdefault(parent, {})[name] = until_s + KERNEL_SLACK_S
        return max(0.0, until_s - now_s())

    def lent_s(self, parent: int, names: Sequence[bytes] = ()) -> float:
        """How much longer the kernel may have these names of a directory, or else any."""
        lent = self._in_kernel.get(parent, {})
        times = [lent.get(name, 0) for name in names] if names else lent.values()
        return max(0.0, max(times, default=0) - now_s())

    async def recall(self, parent: int, names: Sequence[bytes]) -> bool:
        """Returns when the names may change, and tells whether all others may too."""
        self._recalls += 1
        self._drop(parent)
        if delay_s := self.lent_s(parent, names):
            self._cautious_until_s = now_s() + CAUTION_S
            await asyncio.sleep(delay_s)
        return not self.lent_s(parent)

    def tidy(self) -> None:
        """Forgets the names that have expired in the kernel."""
        limit_s = now_s()
        left = (
            (parent, {name: time_s for name, time_s in lent.items() if time_s > limit_s})
            for parent, lent in self._in_kernel.items()
        )
        self._in_kernel = {parent: lent for parent, lent in left if lent}

    def _drop(self, parent: int) -> None:
        if (known := self._directories.pop(parent, None)) is not None:
            self._count -= len(known.entries)
