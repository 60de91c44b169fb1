# SPDX-License-Identifier: BSD-3-Clause
"""Tracks which hosts use a target on this gateway. A host is an initiator name."""

import re
import time
from collections.abc import Set

RECENT_S = 20.0
"""A host counts for this long after its session. qemu disconnects as soon as it finds a standby."""
LOGINS_MAX = 1024
_LOGIN = re.compile(r"copygate: login of (\S+) at \S+")  # tgtd/login.c in the module
_REFUSAL = re.compile(r"copygate: login refused: (\S+) at .* \(LUN (\d+)\)")  # admission.c


class Presence:
    """Combines the sessions, which are polled, with the logins, which tgtd logs."""

    def __init__(self) -> None:
        self.connected: dict[str, float] = {}
        """The hosts with a session, and when each was first seen with one."""
        self._seen_s: dict[str, float] = {}
        self._login_s: dict[str, float] = {}
        self._refusing: dict[str, set[int]] = {}
        """The LUNs that have refused each host since its last login."""

    def observe(self, hosts: Set[str]) -> None:
        """Takes the hosts that have a session now."""
        now_s = time.monotonic()
        self.connected = {host: self.connected.get(host, now_s) for host in hosts}
        self._seen_s = {host: self._seen_s[host] for host in self.recent() if host in self._seen_s}
        self._seen_s |= dict.fromkeys(hosts, now_s)
        self._login_s = {host: s for host, s in self._login_s.items() if host in self._seen_s}
        self._refusing = {h: found for h, found in self._refusing.items() if h in self._seen_s}

    def read(self, line: str) -> bool:
        """Takes a line of tgtd's log. Returns whether it reports a login."""
        found = _LOGIN.fullmatch(line)
        if found and ((host := found[1].lower()) in self._seen_s or len(self._seen_s) < LOGINS_MAX):
            self._seen_s[host] = self._login_s[host] = time.monotonic()
            self._refusing.pop(host, None)
        if (refusal := _REFUSAL.fullmatch(line)) and refusal[1] in self._seen_s:
            self._refusing.setdefault(refusal[1], set()).add(int(refusal[2]))
        return found is not None

    def admitted(self, luns: Set[int]) -> set[str]:
        """The recent hosts, except those that all `luns` refuse. Those must not attract a LUN."""
        return {
            host for host in self.recent() if not luns or luns - self._refusing.get(host, set())
        }

    def recent(self) -> set[str]:
        """The hosts that have a session, or had one within RECENT_S."""
        since_s = time.monotonic() - RECENT_S
        return {*self.connected, *(host for host, s in self._seen_s.items() if s > since_s)}

    def connected_after(self, since_s: float) -> set[str]:
        """The hosts with a session whose last login came after a monotonic time."""
        return {
            h for h, first_s in self.connected.items() if self._login_s.get(h, first_s) > since_s
        }
