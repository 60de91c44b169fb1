# SPDX-License-Identifier: BSD-3-Clause
"""Whose turn it is to append to each file, and the check that makes appends safe without it.

Turns are only in memory, and a new leader learns them from the mounts. A mount that has lost its
turn finds that the file ends elsewhere when it commits, and appends its data again.
"""

import errno
import time
from collections.abc import Iterable
from dataclasses import dataclass, field

from gateway.fs.layout import CHUNK
from gateway.fs.service import content, namespace
from gateway.fs.service.sessions import Sessions
from gateway.fs.service.tree import Tree, refusal
from gateway.proto import fs_pb2 as pb

SILENT_S = 3.0
"""A mount that has not renewed its lease for so long loses a turn that another one wants."""
UNUSED_S = 30.0
"""So does one that has neither taken the turn nor committed for so long."""


def commit(tree: Tree, request: pb.Commit) -> pb.Response:
    """content.commit with the check of an append, and with the attributes that come along."""
    if request.append and request.chunks and request.chunks[0].slices:
        first = request.chunks[0]
        start = first.index * CHUNK + sum(first.slices[0].pieces[:1])
        if start != tree.inode(request.inode).size:
            raise refusal(errno.EAGAIN, "the file ends elsewhere")
    response = content.commit(tree, request)
    if request.attributes.fields:
        request.attributes.inode = request.inode
        response.inodes[0].CopyFrom(namespace.set_attributes(tree, request.attributes).inodes[0])
    return response


@dataclass(slots=True)
class _Turn:
    sessions: list[int] = field(default_factory=list)
    """The holder, and then those that wait."""
    used_s: float = 0


class Turns:
    """Used on the event loop."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self._turns: dict[tuple[str, int], _Turn] = {}
        self._unreported = set(sessions.mounts)
        """The sessions that may have turns from the previous leader."""
        self._tidy_s = 0.0

    def reclaim(self, name: str, inodes: Iterable[int], session: int) -> None:
        """Takes the turns in a session's first renewal with this leader."""
        if session in self._unreported:
            self._unreported.remove(session)
            for inode in inodes:
                self._turns.setdefault((name, inode), _Turn([session], time.monotonic()))

    def take(self, name: str, inode: int, session: int) -> None:
        """Raises EAGAIN. The session then gets the notice RETRY when it is its turn."""
        self._tidy()
        for number in self._unreported - {session}:
            other = self._sessions.mounts.get(number)
            if other is None:
                self._unreported.remove(number)
            elif other.file_system == name and other.silent_s < SILENT_S:
                raise refusal(errno.EAGAIN, "another mount may be appending")
        turn = self._turns.setdefault((name, inode), _Turn())
        if session not in turn.sessions:
            turn.sessions.append(session)
        while turn.sessions[0] != session:
            holder = self._sessions.mounts.get(turn.sessions[0])
            if holder and holder.silent_s < SILENT_S and time.monotonic() < turn.used_s + UNUSED_S:
                holder.notices.send(pb.Notice(kind=pb.Notice.YIELD, inode=inode))
                raise refusal(errno.EAGAIN, "another mount appends")
            self.give_up(name, inode, turn.sessions[0])
        turn.used_s = time.monotonic()
        if len(turn.sessions) > 1:
            self._sessions.notify(session, pb.Notice(kind=pb.Notice.YIELD, inode=inode))

    def use(self, name: str, inode: int, session: int) -> None:
        if (turn := self._turns.get((name, inode))) is not None and turn.sessions[:1] == [session]:
            turn.used_s = time.monotonic()

    def give_up(self, name: str, inode: int, session: int) -> None:
        if (turn := self._turns.get((name, inode))) is not None and turn.sessions[:1] == [session]:
            del turn.sessions[0]
            turn.used_s = time.monotonic()
            for following in turn.sessions[:1]:
                self._sessions.notify(following, pb.Notice(kind=pb.Notice.RETRY, inode=inode))

    def _tidy(self) -> None:
        if (now_s := time.monotonic()) > self._tidy_s:
            self._tidy_s, limit_s = now_s + UNUSED_S, now_s - 2 * UNUSED_S
            self._turns = {key: one for key, one in self._turns.items() if one.used_s > limit_s}
