# SPDX-License-Identifier: BSD-3-Clause
"""What Python decides for a chunkserver: it joins the cluster, reports, and does what it is told.

The C engine serves the data path on its own thread, once the MDS has admitted this start of the
folder (gateway/mds/copysets/identity.py): an old copy of it, or one of two, must neither vote nor
answer.
This side registers the disk with the MDS, makes the replicas that are assigned to it
(gateway/chunkserver/replicas.py), raises epochs, deletes chunks that were given up, and reports in
heartbeats: every second, and at once when a copyset has another leader or other members. An MDS
that does not answer, or is another cluster's, stops none of the IO of a chunkserver that runs: the
host keeps trying.
"""

import asyncio
import contextlib
import logging
import os
import random
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from gateway.chunkserver import addresses, memory, replicas, reports
from gateway.chunkserver.access import Access, option_of
from gateway.chunkserver.asking import Asking
from gateway.chunkserver.cleanup import Cleanup
from gateway.chunkserver.descriptions import Descriptions
from gateway.chunkserver.epochs import Epochs
from gateway.chunkserver.full_disk import with_space
from gateway.chunkserver.hold_back import HoldBack
from gateway.chunkserver.identity import Identity, place_of
from gateway.chunkserver.mds_mark import MdsMark
from gateway.chunkserver.pace import Probes
from gateway.chunkserver.rejoin import check_whole
from gateway.chunkserver.self_check import SelfCheck
from gateway.chunkserver.sizes import Sizes
from gateway.client.mds import MdsClient
from gateway.client.probe import cluster_number
from gateway.daemon import background, installation
from gateway.daemon.backoff import Backoff
from gateway.daemon.run_folder import for_user_and_group
from gateway.errors import (
    AccessError,
    CopygateError,
    ExistsError,
    ForeignError,
    InvalidArgumentError,
    NotFoundError,
    OutdatedError,
    UnavailableError,
    UnsupportedError,
    reason_of,
)
from gateway.health.space import describe_space
from gateway.proto import cluster_pb2
from gateway.rpc.endpoint import UNIX_PORT, parse_endpoint
from gateway.security import identity as security
lazy from gateway.chunkserver import engine
lazy from gateway.chunkserver.engine_api import Copyset, Engine, Stats

log = logging.getLogger("gateway.chunkserver")

CALL_TIMEOUT_S = 5.0
RETRY_FIRST_S = 0.05
RETRY_MAX_S = 5.0
# An election concerns many copysets: what changes within this time goes into one report.
REPORT_GAP_S = 0.05
# An address or a disk is free for us some heartbeats after another one was silent: for so long a
# chunkserver that was wiped and started again meets itself.
TAKEN_S = 8.0
HUNG_S = 60.0
"""A disk that hangs for so long stops the heartbeats, so that its replicas are rebuilt in time."""
UNPROBED_HUNG_S = 20.0
"""The same where no probe reports the disk. A slow disk needs seconds for each of two syncs."""
SCRUB_RATE = 16 << 20
SCRUB_PERIOD_S = 7 * 86400


@dataclass(frozen=True)
class Settings:
    """A chunkserver's options; sizes in bytes, 0 is the engine's default. `scrub_rate` and
    `copy_rate` are in bytes per second; a `scrub_rate` of 0 turns the scrub off. `group` may open a
    unix socket in `listen`. `advertise` has no host name (addresses.py)."""

    folder: Path
    listen: str
    mds_grpc: str
    advertise: str | None = None
    zone: str | None = None
    server: str | None = None
    pool: str | None = None
    wal_bytes: int = 0
    memory_bytes: int = 0
    chunk_cache_bytes: int = 0
    inflight_max: int = 0
    reserve_bytes: int = 0
    scrub_rate: int = SCRUB_RATE
    scrub_period_s: int = SCRUB_PERIOD_S
    copy_rate: int = 0
    backlog: str = "auto"
    backend: str = "auto"
    log_level: str = "info"
    group: str | None = None
    metrics: str | None = None
    """Where others find the metrics of its process, if not at `listen`: "ip:port"."""
    identity: security.Identity | None = None
    """With the role chunkserver. None: all connections are plain."""
    fair_admission: bool = True


def open_engine(settings: Settings) -> Engine:
    """Starts the C engine on the folder; blocks while it reads its log. It is silent until it is
    admitted."""
    listen, _ = addresses.choose(settings.listen, settings.advertise, settings.mds_grpc)
    try:
        settings.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    except OSError as error:
        raise InvalidArgumentError(
            f"cannot create the chunkserver's data directory: {error.strerror}",
            context={"folder": settings.folder},
            hint="use a directory that this user can write to",
        ) from error
    check_whole(settings.folder)
    engine.set_log(settings.log_level)
    opened = engine.Chunkserver(
        str(settings.folder),
        listen,
        advertise=settings.advertise,
        wal_bytes=settings.wal_bytes,
        memory_bytes=settings.memory_bytes,
        chunk_cache_bytes=settings.chunk_cache_bytes or memory.chunk_cache_bytes(memory.usable()),
        inflight_max=settings.inflight_max,
        reserve_bytes=settings.reserve_bytes,
        scrub_rate=settings.scrub_rate,
        scrub_period_s=settings.scrub_period_s,
        copy_rate=settings.copy_rate,
        backlog=settings.backlog,
        fair_admission=settings.fair_admission,
        backend=settings.backend,
        silent=True,
        identity=option_of(settings.identity),
    )
    # Nobody can connect before it is admitted.
    for endpoint in (parse_endpoint(text, any_port=True) for text in settings.listen.split(",")):
        if endpoint.is_unix:
            for_user_and_group(endpoint, settings.group)
    return opened


class Host:
    """One chunkserver: `start` it, let it run, `stop` it."""

    def __init__(self, settings: Settings, engine: Engine, mds: MdsClient | None = None) -> None:
        self._settings = settings
        self._engine = engine
        self._mds = mds or MdsClient(
            settings.mds_grpc, timeout_s=CALL_TIMEOUT_S, identity=option_of(settings.identity)
        )
        identity = settings.identity
        self._access = Access(identity, engine, settings.folder) if identity is not None else None
        self._id = 0
        self._mds.interval_s = 1.0
        self._identity = Identity(settings.folder)
        self._start_id = 0
        self._replicas = replicas.Replicas(engine)
        self._sizes = Sizes(settings.folder)
        self._hold_back = HoldBack(engine)
        self._mds_mark = MdsMark(settings.folder)
        self._descriptions = Descriptions(settings.folder, self._mds, self._mds_mark.hear)
        self._following: asyncio.Task[None] | None = None
        self._epochs = Epochs(engine)
        self._founded = 0
        self._assignment_revision: int | None = None
        self._changed = asyncio.Event()
        self._asking = Asking(engine, self._changed.set)
        self._watching: asyncio.Task[None] | None = None
        self._probes = Probes(settings.folder, lambda: self._asking.is_allowed, self._changed.set)
        self._probing: asyncio.Task[None] | None = None
        self._saving: asyncio.Task[None] | None = None
        self._saving_since_s = 0.0
        self._task: asyncio.Task[None] | None = None
        self._cleanup = Cleanup(engine, self._mds)
        self._chores: asyncio.Task[None] | None = None
        self._deleting: asyncio.Task[None] | None = None
        self._telling: asyncio.Task[None] | None = None
        self._self_check = SelfCheck(engine, identity)
        self._checks: asyncio.Task[None] | None = None
        self._beats = 0
        self._copies_limit = 0
        self._reported_error = 0
        self._space_said = ""

    def _explain(self, error: OutdatedError) -> None:
        """Adds what to do, unless the MDS has said that."""
        mend = f"copygate rejoin {self._settings.folder}"
        if mend not in error.message:
            error.hint = f"resync this data directory from the other replicas: {mend}"

    @property
    def id(self) -> int:
        """The id that the MDS gave; 0 before it is registered."""
        return self._id

    @property
    def address(self) -> str:
        """Where the data path is served."""
        return self._settings.advertise or self._engine.address

    async def start(self) -> None:
        """Registers with the MDS, serves, begins to send heartbeats.

        Tries without end: the MDS may have to be brought up to date first. Raises OutdatedError for
        a folder that must not take part.
        """
        asyncio.get_running_loop().add_reader(self._engine.event_fd, self._note_change)
        if self._access is not None:
            self._access.start(self._settings.mds_grpc)
            await self._access.usable()
        await self._descriptions.load()
        following = self._descriptions.follow(lambda: self._id, self._engine.uuid)
        self._following = background.start(following, "the task for volume descriptions")
        while True:
            try:
                await self._register()
                break
            except NotFoundError as error:
                if not self._id:
                    raise  # for example, an unknown pool
                # The MDS was restored between the registration and the first heartbeat.
                log.warning("%s; retrying", error)
                await asyncio.sleep(self._mds.interval_s)
        self._task = background.start(self._heartbeats(), "the chunkserver's heartbeat task")
        self._watching = background.start(self._asking.run(), "the task that asks for grants")
        self._probing = background.start(self._probes.run(), "the task that times the disk")

    def _note_change(self) -> None:
        os.read(self._engine.event_fd, 8)
        self._changed.set()

    async def stop(self) -> None:
        """Ends the heartbeats and the engine, which finishes what is in flight and checkpoints."""
        asyncio.get_running_loop().remove_reader(self._engine.event_fd)
        tasks = (self._task, self._watching, self._chores, self._deleting, self._checks)
        for task in (*tasks, self._probing, self._following):
            await background.stop(task)
        await self._cleanup.stop()
        if self._telling is not None:  # its thread uses the descriptions and the engine
            await asyncio.wait([self._telling])
        await self._descriptions.close()
        if self._access is not None:
            await self._access.stop()
        await self._mds.close()
        if self._saving is not None:
            await asyncio.wait([self._saving])
        await asyncio.to_thread(self._mds_mark.save, at_once=True)
        await asyncio.to_thread(self._engine.stop)

    async def _register(self) -> None:
        request = await with_space(self._settings.folder, self._introduction)
        response = await self._persist(lambda: self._introduce(request), TAKEN_S)
        if response.cluster_uuid:
            await with_space(
                self._settings.folder,
                lambda: self._identity.admitted(response.cluster_uuid, response.incarnation),
            )
        if self._access is not None:
            await asyncio.to_thread(self._access.take_list, response)
        await asyncio.to_thread(self._replicas.stop, response.removals)
        cluster = cluster_number(response.cluster_uuid)
        await asyncio.to_thread(
            self._engine.admit, response.chunkserver_id, cluster, response.incarnation
        )
        self._id = response.chunkserver_id
        await background.stop(self._checks)
        checks = self._self_check.run(self.address, self._id, cluster)
        self._checks = background.start(checks, "the chunkserver's check of its address")
        self._mds.interval_s = response.heartbeat_interval_ms / 1000
        self._assignment_revision = None
        # An MDS that is being brought up to date assigns nothing yet.
        if response.HasField("assignment_revision") and await asyncio.to_thread(
            self._replicas.assign, response.copysets
        ):
            self._assignment_revision = response.assignment_revision
        log.info(
            "registered as chunkserver %d, %s, %d copysets",
            self._id,
            self.address,
            len(response.copysets),
        )
        # The MDS hands out epochs and chunks to reclaim in heartbeats: take them before serving.
        await self._persist(self._beat)
        if self._chores is not None:
            await self._chores

    def _introduction(self) -> cluster_pb2.RegisterChunkserverRequest:
        """Who and how new this is."""
        known = self._identity.record
        previous = [start for start in known.start_ids if start != self._start_id]
        if not self._start_id:
            self._start_id = self._identity.draw()
        stats, copysets = self._engine.stats(), self._engine.copysets()
        endpoint = parse_endpoint(self.address)
        return cluster_pb2.RegisterChunkserverRequest(
            uuid=self._engine.uuid,
            ip=endpoint.ip,
            port=endpoint.port or UNIX_PORT,
            data_directory=str(self._settings.folder),
            capacity_bytes=stats.capacity_bytes,
            zone=self._settings.zone or None,
            server=self._settings.server or None,
            pool=self._settings.pool or None,
            cluster_uuid=known.cluster_uuid or None,
            incarnation=known.incarnation,
            start_id=self._start_id,
            previous_start_ids=previous,
            log_position=stats.log_position,
            place=place_of(self._settings.folder),
            has_replicas=bool(copysets),
            replicas=[reports.replica_state(c) for c in copysets if c.member],
            chunkserver_id=max((c.member for c in copysets), default=0) & 0xFFFFFFFF or None,
            replaces=known.replaces or None,
            keeps=known.keeps or None,
            knows_grants=True,
            mds_mark=self._mds_mark.mark,
            highest_chunk=self._mds_mark.highest_chunk(stats.highest_chunk),
        )

    async def _introduce(
        self, request: cluster_pb2.RegisterChunkserverRequest
    ) -> cluster_pb2.RegisterChunkserverResponse:
        try:
            await self._mds.probe(None)
        except UnsupportedError as error:  # this one waits for the upgrade of the MDS
            raise ForeignError(error.message, hint=error.hint) from error
        try:
            return await self._mds.register_chunkserver(request)
        except OutdatedError as error:
            self._explain(error)
            raise

    async def _persist[T](self, call: Callable[[], Awaitable[T]], patience_s: float = 0) -> T:
        """Calls the MDS until it answers, or until the one of our cluster does. What it refuses is
        raised, but for what another one has: that only after ``patience_s``."""
        backoff = Backoff(RETRY_FIRST_S, RETRY_MAX_S, spread=0.5)
        told: type[Exception] | None = None
        began = time.monotonic()
        while True:
            try:
                return await call()
            except (ExistsError, ForeignError, UnavailableError) as error:
                if isinstance(error, ExistsError) and time.monotonic() - began > patience_s:
                    raise
                if told is not type(error):
                    log.warning("%s; retrying", error)
                    told = type(error)
            await asyncio.sleep(backoff.take())

    async def _until_due(self) -> None:
        """Waits for the time of the next heartbeat, or for something that the MDS should know. One
        that has no copysets asks for them more often."""
        # Spread, so that a cluster's chunkservers do not all report in the same moment.
        interval_s = self._mds.interval_s if self._replicas.holds_some else self._mds.interval_s / 5
        pause = interval_s * random.uniform(0.9, 1.1)  # noqa: S311
        began = time.monotonic()
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._changed.wait(), pause)
        await asyncio.sleep(max(0, min(REPORT_GAP_S, pause) - (time.monotonic() - began)))
        self._changed.clear()

    async def _heartbeats(self) -> None:
        told: type[Exception] | None = None
        while True:
            await self._until_due()
            try:
                await self._beat()
            except NotFoundError:
                await self._register_again()
                continue
            except OutdatedError as error:
                self._explain(error)
                raise
            except (AccessError, ForeignError, UnavailableError) as error:
                if told is not type(error):
                    log.warning("heartbeat failed: %s", error)
                    told = type(error)
                continue
            except (OSError, CopygateError) as error:
                log.error("cannot carry out a request from the MDS: %s", reason_of(error))
                continue
            if told is not None:
                log.info("the MDS is reachable again")
                told = None

    async def _register_again(self) -> None:
        log.warning("the MDS does not know this chunkserver; registering again")
        try:
            await self._register()
        except OutdatedError:
            raise
        except (OSError, CopygateError) as error:
            log.error("%s", error)

    async def _beat(self) -> None:
        stats, copysets, scrub = await asyncio.to_thread(self._look)
        if stats.disk_error and stats.disk_error != self._reported_error:
            log.error(
                "the disk has failed and is out of service: %s", os.strerror(stats.disk_error)
            )
        self._reported_error = stats.disk_error
        listed = stats.scrub.differing or stats.scrub.suspects
        if listed and (self._telling is None or self._telling.done()):
            telling = asyncio.to_thread(self._tell_snapshots)
            self._telling = background.start(telling, "the task that lists snapshots for the scrub")
        self._beats += 1
        if self._founded != self._replicas.founded:  # a new copyset lacks all earlier epochs
            self._founded, self._epochs = self._replicas.founded, Epochs(self._engine)
        asking = self._asking.update(() if stats.disk_error else copysets, time.monotonic())
        request = cluster_pb2.HeartbeatRequest(
            number=self._beats,
            chunkserver_id=self._id,
            uuid=self._engine.uuid,
            capacity_bytes=stats.capacity_bytes,
            used_bytes=max(0, stats.capacity_bytes - stats.free_bytes),
            copysets=[
                reports.copyset_report(c, self._sizes.of(c), asking.get((c.pool, c.copyset)))
                for c in copysets
            ],
            disk_error=os.strerror(stats.disk_error) if stats.disk_error else "",
            scrub=scrub,
            cluster_uuid=self._identity.record.cluster_uuid or None,
            incarnation=self._identity.record.incarnation,
            start_id=self._start_id,
            log_position=stats.log_position,
            epoch_revision=self._epochs.revision,
            assignment_revision=self._assignment_revision,
            mds_mark=self._mds_mark.mark,
            highest_chunk=self._mds_mark.highest_chunk(stats.highest_chunk),
            space=reports.space_report(stats),
            metrics=self._settings.metrics,
            snapshots=True,
            clones=True,
            installation=installation.THIS.describe(),
            unreachable=self._self_check.problem,
            disk_pace=self._probes.pace.value,
            transport=reports.transport_report(stats),
            descriptions=None if stats.disk_error else self._descriptions.mark,
        )
        self._hold_back.measure(request)
        self._tell_space(request.space)
        if self._access is not None:
            self._access.report(request)
        response = await self._mds.heartbeat(request)
        if self._access is not None:
            await asyncio.to_thread(self._access.take_heartbeat, response)
        if response.HasField("heartbeat_interval_ms"):
            self._mds.interval_s = response.heartbeat_interval_ms / 1000
        if response.HasField("mds_mark"):
            self._mds_mark.hear(response.mds_mark)
            self._descriptions.note_heartbeat(response)
            await self._save_mark()
        if stats.disk_error:
            return
        await asyncio.to_thread(self._hold_back.obey, response)
        await self._obey(response)
        if response.scrub_request and stats.scrub.rate:
            await asyncio.to_thread(self._engine.scrub, response.scrub_request)
        if response.copy_rate != self._copies_limit:
            await asyncio.to_thread(self._engine.limit_copies, response.copy_rate)
            self._copies_limit = response.copy_rate
        if self._chores is None or self._chores.done():
            self._chores = background.start(self._do_chores(response), "the task for MDS requests")

    async def _save_mark(self) -> None:
        """The heartbeats must go on meanwhile: a silent leader counts as none."""
        if self._saving is None or self._saving.done():
            saving = asyncio.to_thread(self._mds_mark.save)
            self._saving = background.start(saving, "the task that saves the mark of the MDS")
            self._saving_since_s = time.monotonic()
        hung_s = HUNG_S if self._asking.is_allowed else UNPROBED_HUNG_S
        if time.monotonic() - self._saving_since_s >= hung_s:
            await asyncio.wait([self._saving])

    def _tell_space(self, space: cluster_pb2.SpaceReport) -> None:
        said = describe_space(space)
        if said == self._space_said:
            return
        self._space_said = said
        if not said:
            log.info("the disk has free space again")
            return
        log.warning(
            "the disk is %s: %d MiB and %s inodes are left for new data; add a disk, delete "
            "volumes with --permanent, trim unused blocks or free up disk space",
            said,
            space.room_bytes >> 20,
            space.free_inodes if space.total_inodes else "unlimited",
        )

    def _look(self) -> tuple[Stats, list[Copyset], cluster_pb2.ScrubReport]:
        stats = self._engine.stats()
        bad = self._engine.bad_blocks() if stats.scrub.bad_blocks else ()
        differences = self._engine.differences() if stats.scrub.differing else ()
        copysets = self._engine.copysets()
        if not stats.disk_error:
            self._sizes.measure(copysets)
        return stats, copysets, reports.scrub_report(stats, bad, differences)

    def _tell_snapshots(self) -> None:
        """Gives the scrub the snapshots of the volumes in doubt. It waits for the disk."""
        try:
            for file_id in {one.file_id for one in self._engine.differences()}:
                self._engine.tell_snapshots(file_id, self._descriptions.snapshots(file_id))
        except OSError as error:
            log.error("cannot tell the scrub the snapshots: %s", reason_of(error))

    async def _obey(self, response: cluster_pb2.HeartbeatResponse) -> None:
        """Does what the MDS says about replicas."""
        self._asking.is_allowed = response.may_ask
        if any(removal.stop for removal in response.removals):
            await asyncio.to_thread(self._replicas.stop, response.removals)
        # Deleting a large replica takes minutes, and the heartbeats must go on meanwhile.
        if response.removals and (self._deleting is None or self._deleting.done()):
            deleting = asyncio.to_thread(self._replicas.remove, response.removals)
            self._deleting = background.start(deleting, "the task that deletes moved replicas")
        news = response.assignment_revision != self._assignment_revision
        if news and await asyncio.to_thread(
            self._replicas.assign, response.copysets, response.removals
        ):
            self._assignment_revision = response.assignment_revision
            self._changed.set()  # others wait for what was made
        if any(step.kind == step.FORCE for step in response.steps):
            # A survivor must refuse the clients of the held volumes from its first request on.
            epochs = [(item.file_id, item.epoch) for item in response.epochs]
            await Epochs(self._engine).hear(epochs, response.epoch_revision)
        if response.steps:
            await asyncio.to_thread(self._replicas.change, response.steps)

    async def _do_chores(self, response: cluster_pb2.HeartbeatResponse) -> None:
        """What may take its time while heartbeats go on. What fails is asked for again."""
        try:
            epochs = [(item.file_id, item.epoch) for item in response.epochs]
            await self._epochs.hear(epochs, response.epoch_revision)
            await self._cleanup.obey(self._id, response)
            if response.inventory.descriptions:
                await self._descriptions.send()
            for wanted in response.inventory.copysets:
                await self._list_copyset(response.inventory.run, wanted)
        except (OSError, CopygateError) as error:
            log.error("cannot carry out a request from the MDS: %s", reason_of(error))

    async def _list_copyset(self, run: int, wanted: cluster_pb2.InventoryRequest.Copyset) -> None:
        """Tells an MDS that has lost track what a copyset has."""
        key, start, more = (wanted.logical_pool_id, wanted.copyset_id), wanted.start, True
        while more:
            chunks, after = await asyncio.to_thread(self._engine.inventory, *key, start)
            epochs: dict[int, int] = {}
            purged: list[tuple[int, int]] = []
            if not after:
                epochs, purged = await asyncio.to_thread(self._engine.epochs, *key)
            page = cluster_pb2.InventoryPage(
                run=run, logical_pool_id=key[0], copyset_id=key[1], start=start, next=after
            )
            for chunk in chunks:
                page.chunks.add(
                    chunk_id=chunk.id, file_id=chunk.file_id, volume_offset=chunk.volume_offset
                )
            for file_id, epoch in epochs.items():
                page.epochs.add(file_id=file_id, epoch=epoch)
            for first, last in purged:
                page.purged.add(first=first, last=last)
            more = await self._mds.report_inventory(page)
            start = after
