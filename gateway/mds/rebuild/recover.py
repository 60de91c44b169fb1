# SPDX-License-Identifier: BSD-3-Clause
"""`copygate mds recover`: how a store that is old, empty or damaged comes up to date.

The command asks again and again, and each call takes a step: the server stops serving; chunkservers
that it does not know may register; when all who have a volume open had the time to show it, the
chunkservers list what they have (inventory.py), and one sends its descriptions of the volumes
(descriptions.py); then one transaction brings the store up to date (rebuild.py). Volumes whose
clients could write where nobody would look are taken from them first, and the chunkservers asked
once more. Whatever is interrupted is begun anew.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial

from gateway.mds.copysets import chunkservers, copysets, identity
from gateway.mds.copysets.liveness import CopysetKey, Liveness, place_of
from gateway.mds.rebuild import absent, coverage, descriptions, fork, pools, rebuild
from gateway.mds.rebuild.age import STRANGERS_MAX, Age
from gateway.mds.rebuild.inventory import Inventory, Knowledge
from gateway.mds.rebuild.result import Result, some
from gateway.mds.store import Space, Store, Transaction, changes, get_u64, origin, put_record
from gateway.mds.store.refusal import ClusterRefusalError, RefusalError
from gateway.mds.volumes import epochs, leases, tree
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st
from gateway.rpc.endpoint import written

log = logging.getLogger(__name__)

GATHER_MS = 10_000
"""For so long at least chunkservers may come; they try every five seconds."""
ABANDONED_MS = 30_000
"""The command asks every half second."""
FENCE_MS = 30_000
"""For so long chunkservers may take to hear of new epochs, where copysets without a leader are gone
on without: those never do. Clients hear of them when they renew their lease, too."""
IN_USE_MAX = 100_000


class _Undone(Exception):  # noqa: N818 - nothing is wrong
    """Ends the transaction of a dry run."""


def _with_lost_sessions(txn: Transaction, in_use: Iterable[tuple[str, str, int]]) -> Iterator[int]:
    """The volumes that somebody has open of whom the store does not know."""
    for path, session_id, opened_id in in_use:
        try:
            file_id = opened_id or tree.find_volume(txn, path, None).info.id
        except RefusalError:
            continue  # a snapshot, or a name that the store does not have
        if leases.lookup(txn, file_id, session_id) is None:
            yield file_id


@dataclass(slots=True)
class Recovery:
    """The state of it, in memory."""

    store: Store
    age: Age
    liveness: Liveness
    lease_ms: int
    now_ms: Callable[[], int]
    now_us: Callable[[], int]
    awaited: dict[int, int] = field(default_factory=dict)
    """By volume: until when (monotonic, us) clients may open it again whose sessions were lost."""
    _inventory: Inventory | None = None
    _fetch: descriptions.Fetch = field(default_factory=descriptions.Fetch)
    _in_use: set[tuple[str, str, int]] = field(default_factory=set)
    """Paths, sessions, and the IDs of the volumes or 0."""
    _refused: dict[str, str] = field(default_factory=dict)
    """By disk: a sentence about each chunkserver with replicas that could not register."""
    _fence: int = 0
    """Revision of the epochs that all chunkservers have to know before they are asked again."""
    _fenced_ms: int = 0
    _epochs: dict[int, int] = field(default_factory=dict)
    _before: Result = field(default_factory=Result)
    _asked_ms: int = 0
    _only_links: bool = False
    """The cluster serves Ceph images and has no chunkserver to wait for."""
    _steps: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Of several commands at once each takes a step in turn."""

    @property
    def admits(self) -> bool:
        """Whether chunkservers are to be let in for the sake of this."""
        needs_them = self.age.behind is not None or self.age.is_unproven
        return self._inventory is not None and needs_them

    def note_in_use(self, path: str, session_id: str, file_id: int = 0) -> None:
        """A client has the volume open."""
        if len(self._in_use) < IN_USE_MAX:
            self._in_use.add((path, session_id, file_id))

    # ---- Chunkservers

    async def register(
        self, request: cl.RegisterChunkserverRequest, heartbeat_interval_ms: int
    ) -> cl.RegisterChunkserverResponse:
        """Lets in a chunkserver under the id that it had."""

        def transaction(txn: Transaction) -> cl.RegisterChunkserverResponse:
            chunkserver_id = pools.readmit(txn, request, self.now_us())
            return cl.RegisterChunkserverResponse(
                chunkserver_id=chunkserver_id,
                heartbeat_interval_ms=heartbeat_interval_ms,
                cluster_uuid=identity.cluster_uuid(txn),
                incarnation=chunkservers.known(txn, chunkserver_id, None).incarnation,
            )

        try:
            response = await self.store.run(transaction)
        except ClusterRefusalError as refusal:
            is_ours = refusal.code != identity.FOREIGN
            if request.has_replicas and is_ours and len(self._refused) < STRANGERS_MAX:
                self._refused[request.uuid] = (
                    f"the data of the chunkserver at {written(request.ip, request.port)}, which "
                    f"was refused: {refusal.detail}"
                )
            raise
        self._refused.pop(request.uuid, None)
        return response

    async def heartbeat(self, request: cl.HeartbeatRequest) -> cl.HeartbeatResponse:
        """Tells a chunkserver what to list, where the others are, and epochs."""

        def transaction(txn: Transaction) -> cl.HeartbeatResponse:
            chunkservers.reporter(txn, request)
            raised, revision = epochs.since(txn, request.epoch_revision)
            response = cl.HeartbeatResponse(
                epoch_revision=revision, assignment_revision=copysets.revision(txn)
            )
            if request.assignment_revision != response.assignment_revision:
                response.copysets.extend(chunkservers.acquaint(txn, request.copysets))
            for item in raised:
                response.epochs.add(file_id=item.file_id, epoch=item.epoch)
            return response

        response = await self.store.run(transaction)
        self._epochs[request.chunkserver_id] = request.epoch_revision
        self.ask(request, response)
        return response

    def ask(self, request: cl.HeartbeatRequest, response: cl.HeartbeatResponse) -> None:
        """Adds to the answer what the chunkserver is to list."""
        self._fetch.hear(request)
        if self._inventory is not None and self._waiting() is None:
            wanted = self._inventory.ask(request.copysets, self.now_ms())
            if wanted is not None:
                response.inventory.CopyFrom(wanted)
            mark = self._wanted_copy()
            if mark is not None and self._fetch.ask(request.chunkserver_id, mark, self.now_ms()):
                response.inventory.run, response.inventory.descriptions = self._inventory.run, True

    def _wanted_copy(self) -> cl.MdsMark | None:
        """The newest descriptions with a change that the store lacks, or any that can repair it."""
        reporting, last = self.liveness.reporting(self.now_ms()), self.store.history.last
        mark = self._fetch.newest(reporting, self._has_more)
        if mark is None and self.store.damage:
            return self._fetch.newest(reporting, partial(changes.same_descriptions, last))
        return mark

    def _has_more(self, mark: cl.MdsMark) -> bool:
        """Whether the descriptions at this mark have a change that the store never had."""
        return not self.store.history.has(changes.logged(mark))

    def _find_fork(self, txn: Transaction, copy: descriptions.Copy) -> fork.Fork | None:
        offers = self._fetch.offers(self.liveness.reporting(self.now_ms()))
        votes = sum(1 if self._has_more(mark) else -1 for mark in offers)
        return fork.find(txn, copy, self.store.history.last, votes)

    def take_descriptions(self, page: cl.DescriptionsPage) -> cl.InventoryPageResponse:
        """A page of a chunkserver's copy."""
        copy = self._fetch.copy
        return cl.InventoryPageResponse(more=copy is not None and copy.take(page, self.now_ms()))

    def take(self, page: cl.InventoryPage) -> cl.InventoryPageResponse:
        """A page of a chunkserver's list."""
        more = self._inventory is not None and self._inventory.take(page, self.now_ms())
        return cl.InventoryPageResponse(more=more)

    # ---- The command

    async def step(self, request: cl.RecoverRequest) -> cl.RecoverResponse:
        """Goes on, and tells how far it is. Refuses (FAILED_PRECONDITION) what makes no sense."""
        async with self._steps:
            self._forget_abandoned()
            try:
                return await self._step(request)
            finally:
                self._asked_ms = self.now_ms()

    async def give_up(self) -> None:
        """Serves again if the command has ended in the middle and nothing was wrong before."""
        async with self._steps:
            if self._forget_abandoned() and self.age.is_sound:
                log.warning(
                    'metadata recovery abandoned: "copygate mds recover" stopped before it '
                    "finished; resuming normal service"
                )
                await self.store.run(lambda txn: self.age.finish(txn, 0))
                self.age.resume(confirmed=self.age.confirmed)

    def _forget_abandoned(self) -> bool:
        """Whether the last command has ended in the middle. What was listed for it does not count
        for the next: clients write meanwhile."""
        abandoned = self.now_ms() - self._asked_ms > ABANDONED_MS
        if abandoned:
            self._forget()
        return abandoned

    def _forget(self) -> None:
        self._inventory, self._before, self._fetch.copy = None, Result(), None

    async def _step(self, request: cl.RecoverRequest) -> cl.RecoverResponse:
        if self._inventory is None:
            await self._begin(request)
        assert self._inventory is not None  # noqa: S101 - just made
        if request.incomplete and self.now_ms() - self._fenced_ms > FENCE_MS:
            self._fence = 0
        waiting = self._waiting()
        if not request.incomplete and self.age.absent.is_awaited(self.now_ms()):
            refused = await self.store.run(self.age.absent.describe_refused)
            waiting = "\n".join(f"waiting because {text}" for text in refused)
        if waiting is not None:
            return cl.RecoverResponse(stage=waiting, finished=False)
        wanted = await self.store.run(self._copysets)
        missing = self._inventory.missing(wanted)
        if missing and not (request.incomplete and self._quiet(missing)):
            names = [f"{pool}-{copyset}" for pool, copyset in missing]
            return cl.RecoverResponse(
                stage=f"{len(wanted) - len(missing)} of {len(wanted)} copysets are listed",
                missing=names,
                finished=False,
            )
        mark = self._wanted_copy()
        if mark is not None and not self._fetch.has(mark):
            holders = some(self._fetch.holders(mark))
            stage = f"waiting for the volume descriptions from one of the chunkservers {holders}"
            return cl.RecoverResponse(stage=stage, finished=False)
        copy = self._fetch.copy if mark else None
        forked = await self.store.run(partial(self._find_fork, copy=copy)) if copy else None
        described = not forked and self._is_described(copy)
        lacking = await self.store.run(partial(self._may_know_more, copy=copy, described=described))
        if lacking and not request.incomplete:
            stage = (
                f"waiting for the chunkservers {some(lacking)}, which may have newer volume "
                "descriptions; start them, or use --incomplete, which holds all volumes"
            )
            return cl.RecoverResponse(stage=stage, finished=False)
        described = described and not lacking
        result = await self._rebuild(request, wanted, copy, forked, described=described)
        result.unknown += [f"the chunks of copyset {pool}-{copyset}" for pool, copyset in missing]
        result.continues(self._before)
        if result.fenced and not request.look:
            self._before, self._fenced_ms = result, self.now_ms()
            self._inventory = Inventory()
            return cl.RecoverResponse(
                stage="fencing the clients of changed volumes", finished=False
            )
        result.unknown += await self._left_out()
        self._forget()
        response = result.response()
        for text in () if request.look else response.unknown:  # the command may have ended
            log.warning("metadata recovery could not determine %s", text)
        return response

    @property
    def _is_outdated(self) -> bool:
        """Whether the store is outdated, or is a backup that may be."""
        age = self.age
        return age.is_outdated or age.is_unproven or age.has_heard_more

    def _is_described(self, copy: descriptions.Copy | None) -> bool:
        """Whether the copy, or else the store, has each change that a chunkserver has heard of."""
        if not (self.age.is_outdated or self.age.has_heard_more):
            return True
        newest = self.age.lost if self.age.has_heard_more else self.age.newest
        if copy is None:
            return newest.described > 0 and not self._has_more(newest)
        return changes.same_descriptions(copy.mark, newest) or copy.mark.revision > newest.revision

    def _may_know_more(
        self, txn: Transaction, copy: descriptions.Copy | None, *, described: bool
    ) -> list[int]:
        """The chunkservers that do not report, unless the others prove to have every change."""
        if not self._is_outdated:
            return []
        if not self.age.is_unproven and not self.age.newest.HasField("described"):
            return []  # the lost MDS was of a version without descriptions
        members = set(map(copysets.chunkserver_of, self._members()))
        leaderless = self._copysets(txn) - self.liveness.leaders(self.now_ms()).keys()
        zones = self.age.absent.zones(txn, members, leaderless)
        silent = sorted(zones.keys() - self.liveness.reporting(self.now_ms()))
        grants = coverage.has_grants(txn, copy.records if copy is not None else None)
        is_proven = described and not coverage.could_hide_change(silent, zones, has_grants=grants)
        return [] if is_proven else silent

    async def _left_out(self) -> list[str]:
        """The chunkservers of this cluster that made contact but took no part in the recovery."""
        ours = await self.store.run(identity.cluster_uuid)
        refused = await self.store.run(self.age.absent.describe_refused)
        refused = [f"the data of a machine, because {text}" for text in refused]
        return [*self._refused.values(), *refused] + [
            f"the data of the disk {disk}: its chunkserver did not register; start it and run the "
            "recovery again"
            for disk, cluster in self.age.strangers.items()
            if cluster == ours
        ]

    async def _begin(self, request: cl.RecoverRequest) -> None:
        self._only_links = not (
            request.cluster_uuid or self.age.is_outdated
        ) and await self.store.run(
            lambda txn: txn.count(Space.LINKS) > 0 and txn.count(Space.CHUNKSERVERS) == 0
        )
        if not request.look:
            await self.store.run(lambda txn: self._stop_serving(txn, request))
        elif not self.liveness.seen and not self._only_links:
            raise ClusterRefusalError(
                "FAILED_PRECONDITION",
                "no chunkserver has reported; a dry run does not query the chunkservers of "
                "another cluster, so omit --dry-run",
            )
        self._inventory = Inventory()
        self._refused.clear()

    def _stop_serving(self, txn: Transaction, request: cl.RecoverRequest) -> None:
        others = {uuid for uuid in self.age.strangers.values() if uuid}
        if txn.count(Space.CHUNKSERVERS) == 0 and (others or not self._only_links):
            if txn.count(Space.FILES) > 1:
                raise ClusterRefusalError(
                    "FAILED_PRECONDITION",
                    "this metadata server already has volumes, so it cannot take over the "
                    "chunkservers of another cluster; use an empty MDS (another --data)",
                )
            chosen = {request.cluster_uuid} if request.cluster_uuid else others
            if len(chosen) != 1 or not chosen <= others:
                raise ClusterRefusalError(
                    "FAILED_PRECONDITION",
                    f"clusters whose chunkservers are contacting this metadata server: "
                    f"{', '.join(sorted(others)) or 'none'}; "
                    + (
                        "choose one with --cluster"
                        if others
                        else "start the chunkservers and try again"
                    ),
                )
            txn.put(Space.CLUSTER, origin.REPLACES, identity.cluster_uuid(txn).encode())
            put_record(txn, Space.CLUSTER, identity.KEY, st.ClusterRecord(uuid=chosen.pop()))
            self.age.stop(txn, self.now_ms(), sound=False)
        self.age.stop(txn, self.now_ms(), sound=True)

    def _waiting(self) -> str | None:
        """What has to pass before chunkservers are asked."""
        if self.age.behind is None:
            return None  # a dry run
        left_ms = self.age.unfit_since_ms + max(self.lease_ms, GATHER_MS) - self.now_ms()
        if left_ms > 0:
            return f"waiting {-(-left_ms // 5000) * 5} s for chunkservers and clients to report"
        reporting = self.liveness.reporting(self.now_ms())
        if not reporting and not self._only_links:
            return "no chunkserver has reported yet"
        if late := sorted(i for i in reporting if self._epochs.get(i, 0) < self._fence):
            return (
                f"sending the new epochs to the chunkservers {some(late)}; each of their copysets "
                "needs a leader, or use --incomplete"
            )
        return None

    def _quiet(self, missing: Iterable[CopysetKey]) -> bool:
        """Nobody leads those: there is no list to wait for."""
        return not self.liveness.leaders(self.now_ms()).keys() & set(missing)

    def _copysets(self, txn: Transaction) -> frozenset[CopysetKey]:
        """All that there are."""
        stored = (
            (int.from_bytes(key[:4], "big"), int.from_bytes(key[4:], "big"))
            for key, _ in txn.scan(Space.COPYSETS, skip_damaged=True)
        )
        reported = (
            place_of(report)
            for presence in list(self.liveness.seen.values())
            for report in presence.reports
        )
        return frozenset({*stored, *reported, *self.age.absent.copysets()}) - copysets.given_up(txn)

    def _replicas(self) -> dict[CopysetKey, dict[int, int]]:
        found: defaultdict[CopysetKey, dict[int, int]] = defaultdict(dict)
        for presence in list(self.liveness.seen.values()):
            for report in presence.reports:
                found[place_of(report)][report.member_id] = report.term
        return found

    def _members(self) -> Iterator[int]:
        """The ids of all that somebody reports."""
        for presence in list(self.liveness.seen.values()):
            for report in presence.reports:
                yield report.member_id
                yield from (m.member_id for m in report.members)

    async def _rebuild(
        self,
        request: cl.RecoverRequest,
        wanted: frozenset[CopysetKey],
        copy: descriptions.Copy | None,
        forked: fork.Fork | None,
        *,
        described: bool,
    ) -> Result:
        assert self._inventory is not None  # noqa: S101 - the caller's
        in_use = frozenset(self._in_use)
        history, newest = self.store.history, self.age.newest
        best = history.last if copy is None else copy.mark
        known = Knowledge(
            inventory=self._inventory,
            leaders=self.liveness.leaders(self.now_ms()),
            copysets=wanted,
            unlisted=frozenset(self._inventory.missing(wanted)),
            revision=max(newest.revision, best.revision, history.last.revision),
            configuration_epoch=max(map(copysets.epoch_of, self._members()), default=0),
            epochs=self._inventory.epochs(),
            in_use=frozenset(path for path, _, _ in in_use),
            ids_in_use=frozenset(file_id for _, _, file_id in in_use),
            purged=self._inventory.purged(),
            replicas=self._replicas(),
            parents=self._inventory.parents(),
            outdated=self._is_outdated,
            copy=copy,
            described=described,
            fork=forked,
        )
        results: list[Result] = []

        def transaction(txn: Transaction) -> None:
            damaged = self.store.damage.current(txn)
            newer = [] if damaged else self.age.absent.reserve_chunkservers(txn)
            result = rebuild.rebuild(txn, known, damaged, request.owner, self.now_us())
            result.unknown += [f"the state of chunkserver {i}: it has not reported" for i in newer]
            absent.set_unlisted(txn, known.unlisted)
            results.append(result)
            if request.look:
                raise _Undone
            self._fence = get_u64(txn, Space.COUNTERS, epochs.REVISION) if result.fenced else 0
            if result.fenced:
                self.age.stop(txn, self.now_ms(), sound=False)
            else:
                self.age.finish(txn, known.revision + rebuild.SLACK)
                until_us = 1000 * (self.now_ms() + self.lease_ms)
                # In place: a request that waits for this transaction has it in its clock already.
                self.awaited.update(dict.fromkeys(_with_lost_sessions(txn, in_use), until_us))

        try:
            await self.store.run(transaction)
        except _Undone:
            return results[-1]
        if not results[-1].fenced:
            self._in_use.clear()
            self.age.unlisted = known.unlisted
            self.age.resume(confirmed=True)
            log.warning("metadata recovery finished: the metadata matches the chunkservers")
        return results[-1]
