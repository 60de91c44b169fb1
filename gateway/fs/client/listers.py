# SPDX-License-Identifier: BSD-3-Clause
"""Which listings of directories have led a process to a name that it deletes. The trash uses them
to tell the deletion of a directory from earlier deletions in it."""

import os
from collections import OrderedDict
from dataclasses import dataclass
from functools import lru_cache

from gateway.fs.client import callers
from gateway.fs.client.listing import Pass
from gateway.proto import fs_pb2 as pb

KNOWN_MAX = 16_384


@dataclass(slots=True)
class _Use:
    listing: Pass
    is_own: bool
    is_walk: bool = False

    def work_below(self) -> None:
        """`rm -r` and its like keep a directory open while they begin to work in it."""
        self.is_walk |= self.is_own and self.listing.is_open


class Listers:
    """A process that has not listed a directory uses its parent's listing, as in `rm *`, or else
    the latest in its session, as in `find | xargs rm`. It keeps that one, whatever others list."""

    def __init__(self) -> None:
        self._known: OrderedDict[tuple[int, int], _Use] = OrderedDict()
        """By a process or the complement of a session, and a directory."""
        self._parent_of = lru_cache(16)(callers.parent_of)

    def note(self, pid: int, listing: Pass) -> None:
        known = self._known.get((pid, listing.directory))
        if not pid and known is not None and known.is_walk and known.listing.is_open:
            return  # probably another process, which must not split the running deletion
        self._keep(pid, _Use(listing, is_own=True))
        self._keep(~_session_of(pid), _Use(listing, is_own=False))
        above = self._known.get((pid, listing.parent))
        if above is not None and listing.parent != listing.directory:
            above.work_below()

    def behind(self, pid: int, directory: int) -> list[pb.Listed]:
        """The listings of a directory and of those above it, up to the first that has none."""
        found: dict[int, pb.Listed] = {}
        while directory not in found and (use := self._find(pid, directory)) is not None:
            self._keep(pid, use)
            use.work_below()
            found[directory] = pb.Listed(
                began_ns=use.listing.began_ns,
                read_ns=use.listing.read_ns,
                is_walk=use.is_walk,
                is_single=use.listing.is_single,
            )
            directory = use.listing.parent
        return list(found.values())

    def _find(self, pid: int, directory: int) -> _Use | None:
        if (own := self._known.get((pid, directory))) is not None:
            return own
        if (parents := self._known.get((self._parent_of(pid), directory))) is not None:
            return _Use(parents.listing, is_own=False)
        return self._known.get((~_session_of(pid), directory))

    def _keep(self, owner: int, use: _Use) -> None:
        key = owner, use.listing.directory
        self._known[key] = use
        self._known.move_to_end(key)
        if len(self._known) > KNOWN_MAX:
            self._known.popitem(last=False)


def _session_of(pid: int) -> int:
    """All processes of other PID namespaces have the ID 0, and count as one."""
    try:
        return os.getsid(pid) if pid else 0
    except OSError:
        return 0
