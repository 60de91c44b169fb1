# SPDX-License-Identifier: BSD-3-Clause
"""Tracks with which CHAP account each session of a tgtd has logged in. tgtd itself forgets it."""

import re
import time
from dataclasses import dataclass, replace

from gateway.iscsi.plan import Account, Present
from gateway.iscsi.report import Connection

# tgtd/login.c in the module
_LOGIN = re.compile(r"copygate: session (\d+) uses (one-way|mutual) CHAP as (\S+)")


@dataclass(frozen=True)
class _Login:
    read_s: float
    user: str
    is_mutual: bool
    accounts: frozenset[Account]
    """The host's account, and the target's if the host has checked it."""


class SessionAccounts:
    """For one run of a tgtd. Its session numbers have 16 bits, which bounds the memory."""

    def __init__(self) -> None:
        self._logins: dict[int, _Login] = {}

    def read(self, line: str, present: Present) -> bool:
        """Takes a line of tgtd's log. Returns whether it reports a session's account."""
        if found := _LOGIN.fullmatch(line):
            user, is_mutual = found[3], found[2] == "mutual"
            users = (user, present.outgoing if is_mutual else None)
            used = frozenset(one for one in present.accounts if one.user in users)
            self._logins[int(found[1])] = _Login(time.monotonic(), user, is_mutual, used)
        return found is not None

    def add_to(self, found: list[Connection], asked_s: float, present: Present) -> list[Connection]:
        """Completes tgtd's answer to a query at the monotonic time `asked_s`."""
        numbers = {one.session for one in found}
        self._logins = {
            n: login for n, login in self._logins.items() if n in numbers or login.read_s >= asked_s
        }
        return [
            replace(
                one,
                chap_user=login.user,
                mutual=login.is_mutual,
                chap_outdated=not (login.accounts and login.accounts <= present.accounts),
            )
            if (login := self._logins.get(one.session))
            else one
            for one in found
        ]
