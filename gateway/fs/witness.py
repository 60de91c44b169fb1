# SPDX-License-Identifier: BSD-3-Clause
"""Keeps the service from running on an outdated copy of its store.

The MDS and the mounts hold recent marks (marks.py). The MDS also holds a ceiling for the inode
numbers and addresses of each file system. No number above it is given out and each term begins at
it, so even a copy that is too recent to be detected repeats no number.
"""

import asyncio
import contextlib
import logging
import struct
import time
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import NamedTuple

from gateway.base.session import Session
from gateway.errors import ConfigError, CopygateError, UnavailableError
from gateway.fs import layout, registry
from gateway.fs.marks import Terms, term_of
from gateway.fs.service import incomplete, ownership, systems
from gateway.fs.service.tree import Tree
from gateway.mds.store import Space, Store, Transaction
from gateway.proto import fs_pb2 as pb
from gateway.volumes.attributes import FS_DEFAULT

log = logging.getLogger("gateway.fs")


class Numbers(NamedTuple):
    inode: int = 0
    address: int = 0


AHEAD = Numbers(1 << 16, 4 << 30)
"""What the mounts of a file system can reserve while the MDS is unreachable."""
MARGIN = Numbers(1 << 24, 1 << 40)
"""An accepted copy also skips these, in case the MDS has no ceilings or old ones."""
PERIOD_S, BURST = 0.25, 20
"""Marks go to the MDS without delay, but in the long run only once in a period."""
POLL_S = 1.0
BRIEF_S = 2.0
FINISH_S = 5.0
RESERVE_S = 10.0
AWAITED = frozenset({"open_session", "close_session", "create_file_system", "configure"})
"""Rare changes, whose replies wait briefly until the MDS has their mark."""
CHANGES = AWAITED | {"set_stage", "retire_stage", "destroy", "load", "restore", "expire"}
"""The changes that have no sequence number."""
_CEILING = struct.Struct(">IQQ")
_NAME = b"fs-service"
"""In Space.FILES, where it keeps earlier releases from taking a named store for the default one."""


class RefusedError(ConfigError):
    """This store must not serve the cluster."""


def _outdated(source: str) -> RefusedError:
    return RefusedError(
        f"the metadata of the file systems is an outdated copy: {source} has seen later changes",
        hint="start the service on its latest --data or etcd; if only this copy is left, run "
        "`copygate fs serve` once with --accept-old-copy (see `copygate manual filesystem`)",
    )


class Witness:
    """For one term. Call `begin`, `register` and `run`, and at the end `finish` or `retract`."""

    def __init__(
        self, cluster: Session, store: Store, terms: Terms, ours: pb.Registration, lease_s: float
    ) -> None:
        self.mark = b""
        """For clients. It is empty until this term has changed something for one of them."""
        self.registration = ours
        self.altered = asyncio.Event()
        """Is set when the MDS may have lost what the service has told it."""
        self._cluster = cluster
        self._store = store
        self._terms = terms
        self._lease_s = lease_s
        self._began_s = 0.0
        self._stored = registry.Stored()
        self._published = -1
        self._ceilings: dict[str, Numbers] = {}
        self._in_use: set[str] = set()
        self._objection = b""
        self._problem = ""
        self._wake = asyncio.Event()
        self._urgent = asyncio.Event()
        self._next_round = asyncio.Event()

    async def begin(
        self, home: pb.Home, *, replace: bool, accept: Callable[[], Awaitable[None]] | None
    ) -> None:
        """Raises RefusedError, unless `accept` is given: that is called to end all sessions."""
        found = await self._store.run(systems.everything)
        if replace and found:
            raise ConfigError("--replace requires a service without file systems")
        name = await self._store.run(lambda txn: txn.get(Space.FILES, _NAME) or FS_DEFAULT.encode())
        if self._terms.number and name.decode() != self.registration.name:
            raise RefusedError(
                f"this metadata belongs to the service {name.decode()}, not to "
                f"{self.registration.name}",
                hint="check --service and --data",
            )
        await self.patiently(partial(self._begin, home, replace=replace, accept=accept))

    async def register(self) -> None:
        """Makes this server the one that clients find."""
        await self.patiently(self._publish)
        self._began_s = time.monotonic()

    async def _begin(
        self, home: pb.Home, *, replace: bool, accept: Callable[[], Awaitable[None]] | None
    ) -> None:
        stored = await self._load()
        known, superseding = stored.known, None
        is_foreign = known.service != self.registration.service
        name = self.registration.name
        # What was given up may have been recovered, or its data deleted, in the meantime.
        was_given_up = known.replaced and bool(await self._store.run(systems.everything))
        is_free = (is_foreign and not was_given_up) and (
            replace
            or not await asyncio.to_thread(registry.has_file_systems, self._cluster, name, stored)
        )
        self.registration.replaced = replace or (known.replaced and not is_foreign)
        if not is_free and (refusal := await self._refusal(known)) is not None:
            if accept is None or not self._terms.number:
                raise refusal
            log.warning(
                "accepting an old copy of the metadata; run `copygate fs check --deep`, and before "
                "that `copygate fs take-over` for data in S3 or a directory that is only yours"
            )
            await accept()
            superseding = known.term
        packed = b"" if is_foreign else stored.ceilings or b""
        ceilings = {key: Numbers(*rest) for key, *rest in _CEILING.iter_unpack(packed)}

        def transaction(txn: Transaction) -> Terms:
            if name != FS_DEFAULT:
                txn.put(Space.FILES, _NAME, name.encode())
            _skip(txn, ceilings, Numbers() if superseding is None else MARGIN)
            Terms(txn).begin(txn, superseding=superseding)
            ownership.begin(txn, systems.everything(txn), home)
            # Also without a refusal, because the MDS may have been restored from the same night.
            for tree in Tree.all_ready(txn) if accept else ():
                incomplete.require_check(tree)
            return Terms(txn)

        self._terms, self._stored = await self._store.run(transaction), stored

    async def _load(self) -> registry.Stored:
        return await asyncio.to_thread(registry.load, self._cluster, self.registration.name)

    async def _swap(self, old: registry.Stored, new: registry.Stored) -> bool:
        name = self.registration.name
        return await asyncio.to_thread(registry.swap, self._cluster, old, new, name)

    async def _refusal(self, known: pb.Registration) -> RefusedError | None:
        """Why this store does not continue the registered one."""
        await self._store.run(lambda _: None)  # a former leader must not take this for a refusal
        if known.service and known.service != self.registration.service:
            name = self.registration.name
            whose = (
                "the cluster's file systems"
                if name == FS_DEFAULT
                else f"the file systems of {name}"
            )
            return RefusedError(
                f"{whose} belong to another metadata service",
                context={"address": ", ".join(known.addresses)},
                hint="check --data, --etcd and --service; if the metadata was lost"
                + " or given up with --replace" * known.replaced
                + ", see `copygate manual recovery` for --restore",
            )
        if known.term > self._terms.number or (known.mark and not self._terms.has(known.mark)):
            return _outdated("the MDS")
        return None

    def knows(self, mark: bytes) -> bool:
        """Whether the store has been in the state that a client has seen."""
        return self._terms.has(mark)

    def objects(self, unknown: bytes) -> bool:
        """Whether a client's mark ends the service. Then `run` raises RefusedError.

        A client that returns after more than a lease must not stop all others.
        """
        if self._terms.is_genuine(unknown) and time.monotonic() - self._began_s < self._lease_s:
            self._objection = max(self._objection, unknown)
            self._wake.set()
            self._urgent.set()
        return bool(self._objection)

    async def changed(self, kind: str, name: str, response: pb.Response) -> None:
        """Precedes the reply to a change. Raises UnavailableError if that has to be repeated."""
        self.mark = self._terms.mark(self._store.history.last.revision)
        self._wake.set()
        if kind == "reserve":
            self._in_use.add(name)
            try:
                async with asyncio.timeout(RESERVE_S):
                    while _exceeds(response, self._ceilings.get(name, Numbers())):
                        await self._round()
            except TimeoutError:
                raise UnavailableError("waiting for the cluster's metadata server") from None
        elif kind in AWAITED:
            if kind == "open_session":
                self._in_use.add(name)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._round(), BRIEF_S)

    async def secure(self) -> None:
        """Returns when the MDS would refuse a copy without the changes so far. Raises
        UnavailableError."""
        revision = self._store.history.last.revision
        try:
            async with asyncio.timeout(RESERVE_S):
                while self._published < revision:
                    await self._round()
        except TimeoutError:
            raise UnavailableError("waiting for the cluster's metadata server") from None

    async def _round(self) -> None:
        """Waits for an attempt to publish that has not begun yet."""
        self._wake.set()
        self._urgent.set()
        await self._next_round.wait()

    async def run(self) -> None:
        """Publishes marks. Raises RefusedError if another store has taken over, or should."""
        due_s = 0.0
        while True:
            await _wait(self._wake, POLL_S)
            await _wait(self._urgent, due_s - time.monotonic() - BURST * PERIOD_S)
            if self._objection:
                raise _outdated("a mount")
            due_s = min(max(due_s, now_s := time.monotonic()), now_s + BURST * PERIOD_S) + PERIOD_S
            done, self._next_round = self._next_round, asyncio.Event()
            is_needed = self._urgent.is_set() or self._published < self._store.history.last.revision
            self._wake.clear()
            self._urgent.clear()
            try:
                if is_needed or await self._is_altered():
                    await self._publish()
                self._problem = ""
            except RefusedError:
                raise
            except CopygateError as error:
                self._report(error)
            done.set()
            if self._problem:
                await asyncio.sleep(PERIOD_S)

    async def _is_altered(self) -> bool:
        """The MDS may have been restored from a backup, or a copy may have been started."""
        return await self._load() != self._stored

    async def _publish(self) -> None:
        found = await self._store.run(systems.everything)
        revision, ceilings = self._store.history.last.revision, {}
        for system in found:
            ahead = AHEAD if system.name in self._in_use else Numbers()
            ceilings[system.name] = Numbers(
                system.next_inode + ahead.inode, system.next_address + ahead.address
            )
        self.registration.term = self._terms.number
        self.registration.mark = self._terms.mark(revision)
        wanted = registry.Stored(
            self.registration.SerializeToString(),
            b"".join(_CEILING.pack(system.id, *ceilings[system.name]) for system in found),
        )
        while not await self._swap(self._stored, wanted):
            stored = await self._load()
            if (refusal := await self._refusal(stored.known)) is not None:
                raise refusal
            self._stored = stored
            self.altered.set()
        self._stored, self._published, self._ceilings = wanted, revision, ceilings

    async def finish(self) -> None:
        """At a clean stop, publishes the last mark and returns the unused numbers."""
        self._ceilings, self._in_use = {}, set()
        if self._began_s and not self._objection:
            await asyncio.wait_for(self._publish(), FINISH_S)

    async def retract(self) -> None:
        """Gives the MDS the mark of a mount that has objected. The MDS then refuses this copy, and
        admits the store that it was made from although this term has begun since."""

        async def attempt() -> None:
            while self._terms.has((stored := await self._load()).known.mark):
                known = stored.known
                known.term, known.mark = term_of(self._objection), self._objection
                wanted = stored._replace(registration=known.SerializeToString())
                await self._swap(stored, wanted)

        if self._objection:
            await self.patiently(attempt)

    async def patiently(self, attempt: Callable[[], Awaitable[None]]) -> None:
        """Repeats it while the MDS is unavailable."""
        while True:
            try:
                return await attempt()
            except UnavailableError as error:
                self._report(error)
            await asyncio.sleep(POLL_S)

    def _report(self, error: CopygateError) -> None:
        if self._problem != str(error):
            log.warning("waiting for the cluster's metadata server: %s", error)
        self._problem = str(error)


def _skip(txn: Transaction, ceilings: Mapping[int, Numbers], margin: Numbers) -> None:
    """Passes over the numbers that an earlier term may have given out."""
    for system in systems.everything(txn):
        now = Numbers(system.next_inode, system.next_address)
        ceiling = ceilings.get(system.id, now)
        system.next_inode = max(now.inode, ceiling.inode) + margin.inode
        address = max(now.address, ceiling.address) + margin.address
        system.next_address = min(address, layout.ADDRESS_MAX)
        if (system.next_inode, system.next_address) != now:
            Tree(txn, system).save_system()


def _exceeds(response: pb.Response, ceiling: Numbers) -> bool:
    return response.inode_ids.end > ceiling.inode or response.addresses.end > ceiling.address


async def _wait(event: asyncio.Event, seconds: float) -> None:
    if seconds > 0:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await event.wait()
