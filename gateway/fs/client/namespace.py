# SPDX-License-Identifier: BSD-3-Clause
"""A mount's operations on names. They raise OSError."""

import asyncio
import contextlib
import errno
import stat

from gateway.fs.client.files import Files, Stat
from gateway.fs.client.names import ABSENT, Asked, Names
from gateway.fs.client.session import MountSession
from gateway.fs.layout import NAME_MAX
from gateway.proto import fs_pb2 as pb


class Namespace:
    def __init__(self, session: MountSession, files: Files) -> None:
        self.names = Names(files.cache_s)
        self._session = session
        self._files = files
        self._wants_lease = files.cache_s > 0

    async def lookup(self, parent: int, name: bytes) -> Stat:
        if len(name) > NAME_MAX:
            raise OSError(errno.ENAMETOOLONG, "the name is too long")
        await self._session.ensure()
        number = self.names.find(parent, name)
        found = self._files.recent(number) if number else None
        if found is None and number != ABSENT:
            found = await self._resolve(parent, name)
        if found is None:
            raise OSError(errno.ENOENT, "no such name")
        return found

    async def page(self, parent: int, after: bytes) -> pb.Response:
        """The directory's inode, and its entries that follow a name."""
        asked, page = self.names.ask(), pb.Page(inode=parent, after=after)
        response = await self._session.call(pb.Request(list=page, wants_lease=self._wants_lease))
        if response.leased:
            for inode in response.inodes:
                self._files.keep(inode, asked.time_s)
            directory, *inodes = response.inodes
            entries = {name: one.id for name, one in zip(response.names, inodes, strict=True)}
            is_whole = not after and not response.next
            self.names.learn(directory, entries, asked, response.leased, is_complete=is_whole)
        return response

    async def create(self, at: pb.Name, inode: pb.Inode, *, or_existing: bool = False) -> Stat:
        """`inode` has a new number. With `or_existing`, the result may be another inode."""
        request = pb.Request(create=pb.Create(at=at, inode=inode, or_existing=or_existing))
        with self.names.changing(at.parent) as asked:
            response, (found, *_) = await self._change(request, asked)
        is_new = found.inode.id == inode.id
        self._learn(response, asked, at.parent, {at.name: found.inode.id}, is_change=is_new)
        if is_new and stat.S_ISDIR(inode.mode):
            self.names.learn(response.inodes[0], {}, asked, response.leased, is_complete=True)
        return found

    async def link(self, at: pb.Name, number: int) -> Stat:
        request = pb.Request(link=pb.Link(at=at, inode=number))
        with self.names.changing(at.parent) as asked:
            response, (found, *_) = await self._change(request, asked)
        self._learn(response, asked, at.parent, {at.name: number})
        return found

    async def remove(self, at: pb.Name, *, directory: bool) -> None:
        request = pb.Request(rmdir=at) if directory else pb.Request(unlink=at)
        with self.names.changing(at.parent) as asked:
            response, _ = await self._change(request, asked)
        self._learn(response, asked, at.parent, {at.name: ABSENT})

    async def rename(self, rename: pb.Rename) -> tuple[int, int]:
        """Returns the inodes that now have the source's and the target's name."""
        old, new = rename.source, rename.target
        with self.names.changing(old.parent, new.parent) as asked:
            response, _ = await self._change(pb.Request(rename=rename), asked)
        if not response.inodes:  # both names belong to one file
            return ABSENT, ABSENT
        moved, other = response.inodes[0].id, response.inodes[-1].id if rename.exchange else ABSENT
        changed: dict[int, dict[bytes, int]] = {old.parent: {old.name: other}}
        changed.setdefault(new.parent, {})[new.name] = moved
        for parent, entries in changed.items():
            self._learn(response, asked, parent, entries)
        # The kernel will cache each directory under its new name for the rest of its time.
        for before, after, number in ((old, new, moved), (new, old, other)):
            delay_s = self.names.lent_s(before.parent, [before.name]) if number else 0
            if delay_s and not self.names.lend(after.parent, after.name, number):
                await asyncio.sleep(delay_s)
        return other, moved

    async def _resolve(self, parent: int, name: bytes) -> Stat | None:
        asked, at = self.names.ask(), pb.Name(parent=parent, name=name)
        response = await self._session.call(pb.Request(resolve=at, wants_lease=self._wants_lease))
        self._files.keep(response.inodes[0], asked.time_s)
        inode = response.inodes[1] if len(response.inodes) > 1 else None
        self._learn(response, asked, parent, {name: inode.id if inode else ABSENT}, is_change=False)
        if inode is None:
            return None
        if (prefetch := self.names.prefetch(parent)) is not None:
            after = prefetch.miss(name, asked.time_s, self.names.lease_s)
            if after is not None:
                with contextlib.suppress(OSError):  # the lookup itself has succeeded
                    prefetch.fetched(after, (await self.page(parent, after)).next)
        return self._files.learn(inode, asked.time_s)

    async def _change(self, request: pb.Request, asked: Asked) -> tuple[pb.Response, list[Stat]]:
        request.wants_lease = self._wants_lease
        response = await self._session.change(request)
        return response, [self._files.learn(inode, asked.time_s) for inode in response.inodes]

    def _learn(
        self,
        response: pb.Response,
        asked: Asked,
        parent: int,
        entries: dict[bytes, int],
        *,
        is_change: bool = True,
    ) -> None:
        directory = next(inode for inode in response.inodes if inode.id == parent)
        self.names.learn(directory, entries, asked, response.leased, is_change=is_change)
