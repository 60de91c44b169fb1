# SPDX-License-Identifier: BSD-3-Clause
"""Moves a volume to another pool. See docs/internals/decisions/0053-volume-moves.md.

The MDS holds the whole state of a move. Each step is derived from that state, so any process can
resume a move that was interrupted at any point.
"""

import contextlib
import math
import secrets
import time
from dataclasses import dataclass
from typing import Any
lazy from collections.abc import Iterable

from gateway import cancellation
from gateway.base.streams import Rate
from gateway.base.timeouts import STORE_TIMEOUT
from gateway.errors import (
    BusyError,
    CopygateError,
    FencedError,
    NoSpaceError,
    NotFoundError,
    UnavailableError,
)
from gateway.proto import moves_pb2 as mv
from gateway.transfer import move_copy
from gateway.transfer.move_copy import Pass
from gateway.transfer.move_result import MoveResult
from gateway.units import format_size
from gateway.volumes import namespace, snapshots, space
from gateway.volumes.names import MARK
from gateway.volumes.space import DEFAULT_POOL
lazy from gateway.base.progress import Monitor
lazy from gateway.base.session import Session
lazy from gateway.core import Client, Volume
lazy from gateway.proto.nameserver2_pb2 import FileInfo

POLL_S = 0.2
CHECKPOINT_S = 2.0
"""An interruption repeats at most this much of a pass."""
CATCH_UP_S = 30.0
"""While waiting for the volume to be closed, its changes are copied this often."""
SMALL_PASS = 64 << 20
"""After a pass of at most this many bytes, the next one is expected to be short, too."""
PASSES_MAX = 5
"""A volume can be written faster than it is copied, so catching up has to end."""
CLOSE_S = 2.0
"""Even without `wait`, a client that only has the volume open briefly does not fail a move."""
FENCE_POLL_S = 0.05
OUTAGE_S = 60.0
"""Without `wait`, a move fails when the MDS has been unavailable for so long."""


@dataclass
class _Patience:
    """How long a move waits for one condition."""

    limit_s: float
    since: float | None = None

    def is_over(self) -> bool:
        """The first call starts the time."""
        self.since = self.since or time.monotonic()
        return time.monotonic() - self.since > self.limit_s


class Move:
    """One run of a move. With `wait` it lasts until the volume is closed."""

    def __init__(
        self, session: Session, path: str, monitor: Monitor, *, rate: int, wait: bool
    ) -> None:
        self._session = session
        self._path, self._monitor, self._wait = path, monitor, wait
        self._rate = Rate(rate, monitor.sleep)
        self._state = mv.MoveResponse()
        self._copy_id = 0
        self._done = 0
        self._expected: dict[int, int] = {}
        """The bytes that remain to be copied, by snapshot number. 0 stands for the volume."""

    def run(self, pool: str) -> MoveResult:
        """Begins or resumes the move, and completes it."""
        began, volume = time.monotonic(), namespace.get(self._session, self._path)
        previous, resumed = volume.pool or DEFAULT_POOL, bool(volume.moving_to)
        self._call("BeginMove", pool=pool)
        self._copy_id = self._state.copy.id
        if self._copy_id:
            with self._session.core() as client:
                self._prepare(client, pool, previous, resumed=resumed)
                try:
                    self._persist(client, resumed=resumed)
                except BaseException as error:
                    self._explain(error, pool)
                    raise
        return MoveResult(
            path=self._path,
            pool=pool,
            previous_pool=previous,
            snapshots=len(self._state.snapshots) if self._copy_id else 0,
            copied=self._done,
            resumed=resumed,
            seconds=round(time.monotonic() - began, 3),
        )

    def _call(self, method: str, **fields: Any) -> None:
        self._state = self._session.run(
            lambda mds: mds.move_step(method, self._path, copy_id=self._copy_id, **fields)
        )

    def _explain(self, error: BaseException, pool: str) -> None:
        """Says how to go on. IO errors do not tell that the move was cancelled; the MDS does."""
        if isinstance(error, FencedError | NotFoundError):
            self._call("GetMove")
        command = f"copygate volume move {self._path}"
        error.add_note(
            f"the move of {self._path} is not complete, and the volume can be used\n"
            f"  to resume: {command} --pool {pool}\n  to give up: {command} --cancel"
        )

    def _prepare(self, client: Client, pool: str, previous: str, *, resumed: bool) -> None:
        """Refuses a move that cannot complete, and leaves nothing behind if it is a new one."""
        limit_s = math.inf if self._wait else 0
        try:
            if self._state.exported and not self._wait:
                raise BusyError(
                    "the volume is exported over iSCSI, and must be closed for the final switch",
                    context={"volume": self._path},
                    hint="run `copygate iscsi unexport` first, or use --wait to copy the data now "
                    "and switch when you unexport it; `copygate iscsi export` then restores the "
                    "settings",
                )
            self._monitor.persist(lambda: self._estimate(client), limit_s)
            self._monitor.persist(lambda: self._check_space(pool), limit_s)
        except CopygateError:
            if not resumed:
                with contextlib.suppress(CopygateError):
                    self._call("CancelMove")
            raise
        if resumed:
            self._monitor.notify(f"resuming the move of {self._path} to pool {pool}")
        replicas = self._monitor.persist(lambda: space.pool_replicas(self._session), limit_s)
        if replicas[pool] < replicas[previous]:
            self._monitor.notify(
                f"pool {pool} has fewer replicas than pool {previous}: {replicas[pool]} instead "
                f"of {replicas[previous]}"
            )

    def _estimate(self, client: Client) -> None:
        base = None
        for snapshot in [*self._state.snapshots, None]:
            self._monitor.check()
            number = snapshot.seqNum if snapshot is not None else 0
            if number not in self._state.copied:
                known = Pass(base, self._checkpoint(snapshot))
                with contextlib.suppress(NotFoundError), self._open(client, snapshot) as source:
                    planned = move_copy.plan(source, None, known, self._monitor)
                    self._expected[number] = planned.data_bytes
            base = number

    def _check_space(self, pool: str) -> None:
        needed, free = sum(self._expected.values()), space.free_bytes(self._session, pool)
        if free is not None and free < needed:
            raise NoSpaceError(
                f"not enough free space in pool {pool}: {format_size(needed)} needed, "
                f"{format_size(free)} free",
                context={"volume": self._path},
                hint="add a disk to the pool, or delete snapshots of the volume",
            )

    def _persist(self, client: Client, *, resumed: bool) -> None:
        """Completes the move. After an outage it resumes, as a new process would."""
        while True:
            try:
                self._complete(client, resumed=resumed)
            except UnavailableError as error:
                # The IO core has already waited for the chunkservers.
                if not self._wait and "errno" in error.context and self._mds_responds():
                    raise
            else:
                return
            self._monitor.sleep(POLL_S)
            if self._monitor.persist(self._is_switched, math.inf if self._wait else OUTAGE_S):
                return
            resumed = True

    def _mds_responds(self) -> bool:
        with contextlib.suppress(UnavailableError):
            return namespace.find(self._session, self._path) is not None
        return False

    def _is_switched(self) -> bool:
        """Whether the switch was made, though its answer was lost."""
        if namespace.get(self._session, self._path).id != self._copy_id:
            self._call("GetMove")
            return False
        self._call("FinishMove")  # a repetition only returns the state
        return True

    def _complete(self, client: Client, *, resumed: bool) -> None:
        self._catch_up(client)
        patience = _Patience(_expiry_s(self._state) if resumed else CLOSE_S)
        caught_up, told = time.monotonic(), False
        while True:
            try:
                self._switch(client)
            except BusyError as error:
                if not self._wait and patience.is_over():
                    if error.context.get("code") == "kFileOccupied":
                        error.hint = "the final switch requires a closed volume; see also --wait"
                    raise
                if not told:
                    self._monitor.notify(f"waiting to switch to the new pool: {error.message}")
                    told = True
            else:
                return
            self._monitor.sleep(POLL_S)
            if self._wait and time.monotonic() - caught_up > CATCH_UP_S:
                with contextlib.suppress(BusyError):  # a snapshot is pending: next time
                    self._catch_up(client)
                caught_up = time.monotonic()

    def _catch_up(self, client: Client) -> None:
        """Copies all snapshots, and then the volume's changes by way of snapshots of its own."""
        self._copy_snapshots(client)
        for _ in range(PASSES_MAX):
            if self._state.snapshots_full:
                return
            before, name = self._done, self._state.own_prefix + secrets.token_hex(3)
            names = [f"{self._path}{MARK}{name}"]
            (taken,) = snapshots.create_patiently(self._session, names, self._monitor)
            self._expected[taken.number] = self._expected.pop(0, 0)
            self._copy_snapshots(client)
            if self._done - before <= SMALL_PASS:
                return

    def _copy_snapshots(self, client: Client) -> None:
        """Returns when the copy has every snapshot that the volume has."""
        patience = _Patience(2 * _expiry_s(self._state))
        while True:
            self._await_copy()
            missing = [s for s in self._state.snapshots if s.seqNum not in self._state.copied]
            if not missing:
                break
            if not missing[0].pending:
                self._copy_snapshot(client, missing[0])
                patience.since = None
            elif patience.is_over():
                raise BusyError(
                    "a snapshot stays pending: the volume's writer does not respond",
                    context={"snapshot": self._path_of(missing[0])},
                    hint="see `copygate volume info`",
                )
            else:
                self._monitor.sleep(POLL_S)
        # Only the newest snapshot is needed as a base.
        for path in _own_snapshots(self._path, self._state, self._state.snapshots[:-1]):
            with contextlib.suppress(BusyError, NotFoundError):
                snapshots.delete(self._session, path)

    def _await_copy(self) -> None:
        """Gets the current state, as soon as no other process has the copy open."""
        patience = _Patience(_expiry_s(self._state))
        self._call("GetMove")
        if self._state.copy_in_use:
            self._monitor.notify(
                f"waiting up to {patience.limit_s:.0f} s for the lease of an earlier move to expire"
            )
        while self._state.copy_in_use:
            if patience.is_over():
                raise BusyError(
                    "another process is moving the volume",
                    context={"volume": self._path, "copy": self._state.copy_path},
                    hint="wait until it has finished, or stop it; if none runs, try again",
                )
            self._monitor.sleep(POLL_S)
            self._call("GetMove")

    def _copy_snapshot(self, client: Client, snapshot: FileInfo) -> None:
        try:
            openings = self._pass(client, snapshot)
        except NotFoundError:
            self._call("GetMove")
            if any(s.seqNum == snapshot.seqNum for s in self._state.snapshots):
                raise
            openings = None  # it was deleted meanwhile
        self._expected.pop(snapshot.seqNum, None)
        if openings is not None:
            self._await_copy()  # the MDS may have missed the closing
            self._call("CopySnapshot", snapshot=snapshot.seqNum, openings=openings)

    def _switch(self, client: Client) -> None:
        """Raises BusyError while the volume is in use."""
        self._call("FenceMove")
        self._copy_snapshots(client)
        patience = _Patience(float(STORE_TIMEOUT))
        while not self._state.fenced_epoch:
            if patience.is_over():
                raise BusyError(
                    "the chunkservers do not confirm that the volume's clients are fenced",
                    context={"volume": self._path},
                    hint="see `copygate status`",
                )
            self._monitor.sleep(FENCE_POLL_S)
            self._call("FenceMove")
        epoch = self._state.fenced_epoch
        openings = self._pass(client, None)
        if openings is None:
            raise BusyError(f"a snapshot of {self._path} was deleted during the final copy")
        self._call("FinishMove", epoch=epoch, openings=openings)

    def _pass(self, client: Client, snapshot: FileInfo | None) -> int | None:
        """Makes the copy equal to a snapshot, or to the volume.

        Returns the count of the copy's openings, by which the MDS knows that no other client has
        written to it. None: the pass has to be planned again.
        """
        number, before = snapshot.seqNum if snapshot is not None else 0, self._state
        openings = mv.MoveRecord.FromString(before.copy.move).openings + 1
        known = Pass(self._base(snapshot), self._checkpoint(snapshot))
        with (
            self._open(client, snapshot) as source,
            client.open_volume(
                before.copy_path, take_over=False, io_timeout=float(STORE_TIMEOUT)
            ) as copy,
        ):
            self._call("NoteMove", snapshot=number, offset=known.start, openings=openings)
            planned = move_copy.plan(source, copy, known, self._monitor)
            # A snapshot that is deleted forgets what has changed since.
            self._call("NoteMove", snapshot=number, offset=known.start, openings=openings)
            numbers = {s.seqNum for s in self._state.snapshots}
            if not {known.base or 0, number} <= {0, *numbers}:
                return None
            self._expected[number] = planned.data_bytes
            compare = known.base is None and bool(before.copy.newestSnapshot)
            # During the final pass, users are waiting for the volume.
            rate, polite = (self._rate, True) if snapshot is not None else (Rate(0), False)
            noted = time.monotonic()
            self._report()
            running = move_copy.run(source, copy, planned, rate, compare=compare, polite=polite)
            with contextlib.closing(running):  # stops the threads before the volumes are closed
                for step in running:
                    if not step.zero:
                        self._done += step.length
                        self._expected[number] -= step.length
                    if number and time.monotonic() - noted > CHECKPOINT_S:
                        end, noted = step.offset + step.length, time.monotonic()
                        self._call("NoteMove", snapshot=number, offset=end, openings=openings)
                    self._report()
            copy.flush()
        return openings

    def _report(self) -> None:
        self._monitor.report("move", self._done, self._done + sum(self._expected.values()))

    def _base(self, snapshot: FileInfo | None) -> int | None:
        """The newest snapshot that both have, if the changes since then are known."""
        common = [s for s in self._state.snapshots if s.seqNum in self._state.copied]
        if not common or common[-1].suspect or (snapshot is not None and snapshot.suspect):
            return None
        return common[-1].seqNum

    def _checkpoint(self, snapshot: FileInfo | None) -> int:
        """The offset up to which the copy is known to have the data of the snapshot."""
        record = mv.MoveRecord.FromString(self._state.copy.move)
        noted = record.checkpoint
        if snapshot is None or snapshot.suspect:
            return 0
        is_valid = (noted.snapshot, noted.openings) == (snapshot.seqNum, record.openings)
        return noted.offset if is_valid else 0

    def _path_of(self, snapshot: FileInfo) -> str:
        return f"{self._path}{MARK}{snapshot.fileName.rpartition(MARK)[2]}"

    def _open(self, client: Client, snapshot: FileInfo | None) -> Volume:
        """Raises NotFoundError if the name now belongs to another snapshot or volume."""
        path = self._path if snapshot is None else self._path_of(snapshot)
        opened = client.open_volume(
            path, read_only=True, io_timeout=float(STORE_TIMEOUT),
            allow_mixed=snapshot is not None,  # a transfer's progress moves with its replica
        )  # fmt: skip
        if opened.info().uuid.bytes != (snapshot or self._state.volume).uuid:
            opened.close()
            raise NotFoundError(f"{path} was replaced during the move")
        return opened


def cancel(session: Session, path: str) -> None:
    """Destroys the copy and deletes the move's snapshots."""
    state = session.run(lambda mds: mds.move_step("CancelMove", path))
    # A process that is moving the volume, or was killed, may still have one of them open.
    patience = _Patience(_expiry_s(state))
    for snapshot in _own_snapshots(path, state, state.snapshots):
        while True:
            try:
                with contextlib.suppress(NotFoundError):
                    snapshots.delete(session, snapshot)
                break
            except BusyError:
                if patience.is_over():
                    raise
            cancellation.sleep(POLL_S)


def _expiry_s(state: mv.MoveResponse) -> float:
    """How long the sessions of a killed process can last.

    The MDS renews a lease when it answers the client's pending long poll, after up to a quarter
    of the lease, and cannot know whether the client still exists.
    """
    return 1.25 * state.lease_ms / 1000 + 1


def _own_snapshots(path: str, state: mv.MoveResponse, among: Iterable[FileInfo]) -> list[str]:
    """The paths of the snapshots that a move has taken, except those that a user protects."""
    names = (one.fileName.rpartition(MARK)[2] for one in among if not one.isProtected)
    return [f"{path}{MARK}{name}" for name in names if name.startswith(state.own_prefix)]
