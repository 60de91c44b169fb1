# SPDX-License-Identifier: BSD-3-Clause
"""Whether this server's store is as new as what its chunkservers have heard.

Chunkservers hear the store's mark (gateway/mds/store/history.py) in the answers to their
heartbeats, keep the highest, and report it. A store that never had a reported mark is older than
its chunkservers: it was restored from a backup, or runs from a virtual machine's snapshot. So is
one that would give out a chunk's id that is in use. Its lists are wrong then: segments that it does
not know would read as zeros. It answers nobody, and changes nothing, until it is brought up to date
(recover.py).

After a start nobody is answered before enough chunkservers have reported. A restored backup needs
so many that no acknowledged change can be known only to the others.
"""

import logging
from dataclasses import dataclass, field

from gateway.mds.copysets import copysets, identity
from gateway.mds.copysets.liveness import CopysetKey, place_of
from gateway.mds.rebuild.absent import Absent, unlisted
from gateway.mds.rebuild.coverage import could_hide_change, has_grants
from gateway.mds.rebuild.result import some
from gateway.mds.store import Space, Transaction, get_record, get_u64, put_record, u32
from gateway.mds.store.history import History
from gateway.mds.store.origin import BACKUP, BEHIND
from gateway.mds.store.refusal import NotFitError
from gateway.mds.volumes.layout import number_of
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

log = logging.getLogger(__name__)

STRANGERS_MAX = 10_000


@dataclass(slots=True)
class Age:
    """What is known of the store's age."""

    history: History
    patience_ms: int
    """For so long after the start half of the chunkservers are waited for, then any."""
    started_ms: int
    behind: st.BehindRecord | None = None
    unfit_since_ms: int = 0
    newest: cl.MdsMark = field(default_factory=cl.MdsMark)
    """The highest mark that a chunkserver has heard."""
    lost: cl.MdsMark = field(default_factory=cl.MdsMark)
    """The highest of those that the store did not have."""
    strangers: dict[str, str] = field(default_factory=dict)
    """Disks of other clusters that ask for their metadata server here, and which clusters."""
    confirmed: bool = False
    absent: Absent = field(default_factory=Absent)
    unlisted: frozenset[CopysetKey] = frozenset()
    """The copysets without which the last recovery went on."""
    _expected: frozenset[str] = frozenset()
    _heard: set[str] = field(default_factory=set)
    _witnesses: dict[int, str | None] = field(default_factory=dict)
    """Of a restored backup that is not proven yet: the zones of the chunkservers with replicas."""
    _silent: frozenset[int] = frozenset()
    """Those of them that have not reported."""

    def begin(self, txn: Transaction, *, is_current: bool = False) -> None:
        """The server starts on the store; ``is_current``: it followed the one that led before."""
        self.behind = get_record(txn, Space.CLUSTER, BEHIND, st.BehindRecord)
        if self.is_sound:
            txn.delete(Space.CLUSTER, BEHIND)
            self.behind = None
        self.unlisted = unlisted(txn)
        disks = txn.scan(Space.CHUNKSERVER_UUIDS, skip_damaged=True)
        self._expected = frozenset(disk.decode() for disk, _ in disks)
        if any(txn.scan(Space.CLUSTER, BACKUP, skip_damaged=True)):
            places = (copysets.place(key) for key, _ in txn.scan(Space.COPYSETS, skip_damaged=True))
            self._witnesses = self.absent.zones(txn, (), places)
            self._silent = frozenset(self._witnesses)
            self._note_witness(txn, 0)
        self._confirm((is_current or not self._expected) and not self._awaits_witnesses)
        self.unfit_since_ms = self.started_ms

    @property
    def is_unproven(self) -> bool:
        """Whether the store is a restored backup, and silent chunkservers may know more."""
        return bool(self._witnesses)

    @property
    def _awaits_witnesses(self) -> bool:
        return self.is_unproven and not self.is_behind

    def _note_witness(self, txn: Transaction, chunkserver_id: int) -> None:
        self._silent -= {chunkserver_id}
        if not could_hide_change(self._silent, self._witnesses, has_grants=has_grants(txn)):
            self._witnesses = {}
            txn.delete(Space.CLUSTER, BACKUP)

    @property
    def has_heard_more(self) -> bool:
        """Whether a chunkserver has reported a mark that the store never had."""
        return self.lost.revision > 0 and not self.history.has(self.lost)

    def _confirm(self, confirmed: bool) -> None:
        self.confirmed = confirmed
        self.history.confirmed = self.fit

    def look(
        self,
        txn: Transaction,
        request: cl.RegisterChunkserverRequest | cl.HeartbeatRequest,
        now_ms: int,
    ) -> None:
        """Takes in what a chunkserver reports, if it is one of this cluster."""
        if request.cluster_uuid and request.cluster_uuid != identity.cluster_uuid(txn):
            if len(self.strangers) < STRANGERS_MAX:
                self.strangers[request.uuid] = request.cluster_uuid
            return
        self.strangers.pop(request.uuid, None)
        self.absent.hear(request)
        if request.mds_mark.revision > self.newest.revision:
            self.newest = request.mds_mark
        if request.mds_mark.revision > self.lost.revision and not self.history.has(
            request.mds_mark
        ):
            self.lost = request.mds_mark
        if self.behind is None or self.is_sound:
            found = self._compare(txn, request) or self._find_unlisted(txn, request)
            if found is not None:
                self._stop(found, now_ms)
        if self.is_unproven and request.uuid in self._expected:
            self._note_witness(txn, request.chunkserver_id)
        if self.confirmed:
            return
        # Those that the store does not know count as one.
        self._heard.add(request.uuid if request.uuid in self._expected else "")
        if (
            2 * len(self._heard & self._expected) >= len(self._expected)
            and not self._awaits_witnesses
        ):
            self._confirm(True)
        self.settle(now_ms)

    def settle(self, now_ms: int) -> None:
        """Some time after the start the word of those who have reported is enough."""
        is_late = now_ms - self.started_ms >= self.patience_ms
        if self._heard and is_late and not self._awaits_witnesses:
            self._confirm(True)

    def _compare(
        self, txn: Transaction, request: cl.RegisterChunkserverRequest | cl.HeartbeatRequest
    ) -> st.BehindRecord | None:
        seen = request.mds_mark
        lost = request.HasField("mds_mark") and not self.history.has(seen)
        next_chunk = get_u64(txn, Space.COUNTERS, b"chunk_id")
        if not lost and number_of(request.highest_chunk) < max(next_chunk, 1):
            return None
        record = st.BehindRecord(
            revision=self.history.last.revision,
            seen_revision=seen.revision if lost else 0,
            chunk_id=request.highest_chunk,
        )
        put_record(txn, Space.CLUSTER, BEHIND, record)
        log.critical("%s", tell(record))
        return record

    def _find_unlisted(
        self, txn: Transaction, request: cl.RegisterChunkserverRequest | cl.HeartbeatRequest
    ) -> st.BehindRecord | None:
        """Notices a copyset whose chunks no recovery has seen. Its data would read as zeros."""
        if isinstance(request, cl.HeartbeatRequest):
            reports = request.copysets if self.unlisted and self.behind is None else ()
            found = [place_of(r) for r in reports if r.leader and place_of(r) in self.unlisted]
        elif self.behind is None and _is_forgotten(txn, request):
            held = ((r.logical_pool_id, r.copyset_id) for r in request.replicas)
            found = [key for key in held if key in self.unlisted or not copysets.get(txn, *key)]
        else:
            found = []
        if not found:
            return None
        name = "{}-{}".format(*found[0])
        record = st.BehindRecord(revision=0, seen_revision=0, chunk_id=0, copyset=name)
        put_record(txn, Space.CLUSTER, BEHIND, record)
        log.critical("%s", tell(record))
        return record

    def stop(self, txn: Transaction, now_ms: int, *, sound: bool) -> None:
        """The store is about to be brought up to date: nobody is served until then, or, if it is
        ``sound`` as it is, until that is given up."""
        why = self.behind
        if why is None or self.is_sound:
            revision = self.history.last.revision if sound else 0
            why = st.BehindRecord(revision=revision, seen_revision=0, chunk_id=0)
            self._stop(why, now_ms)
        # Also if it stands there: the transaction may be run again.
        put_record(txn, Space.CLUSTER, BEHIND, why)

    def _stop(self, why: st.BehindRecord, now_ms: int) -> None:
        if self.behind is None:
            self.unfit_since_ms = now_ms
        self.behind = why
        self.history.confirmed = False

    @property
    def is_sound(self) -> bool:
        """Whether nobody is served only for the sake of a command."""
        record = self.behind
        return record is not None and bool(
            record.revision and not record.seen_revision and not record.chunk_id
        )

    @property
    def is_behind(self) -> bool:
        """Whether the store is known to lack something, so that even a listing could be wrong."""
        return self.behind is not None and not self.is_sound

    @property
    def is_outdated(self) -> bool:
        """Whether the chunkservers know of something that the store never had."""
        record = self.behind
        return record is not None and bool(record.seen_revision or record.chunk_id)

    def finish(self, txn: Transaction, revision: int) -> None:
        """It is up to date, above all revisions that chunkservers may have heard of; ``resume``
        follows when that is durable."""
        txn.delete(Space.CLUSTER, BEHIND)
        txn.delete(Space.CLUSTER, BACKUP)
        self.history.raise_to(revision)

    def resume(self, *, confirmed: bool) -> None:
        """Everybody is served again; if it is not ``confirmed`` that the store is up to date, as
        soon as chunkservers have."""
        self.behind = None
        if confirmed:
            self._witnesses = {}
        self._confirm(confirmed)

    @property
    def fit(self) -> bool:
        """Whether the store may be used."""
        return self.confirmed and self.behind is None

    def why(self) -> str:
        """Why it may not."""
        if self.behind is not None:
            return tell(self.behind)
        if self.is_unproven:
            silent = some(sorted(self._silent))
            return (
                "the metadata was restored, and the metadata server is waiting for chunkservers to "
                f"confirm that it is up to date: start the chunkservers {silent}, or run: "
                "copygate mds recover"
            )
        return "the metadata server is waiting for chunkservers to confirm that it is up to date"

    def tell_strangers(self) -> str:
        """Who takes an empty metadata server for theirs."""
        clusters = ", ".join(sorted(set(self.strangers.values())))
        return (
            f"{len(self.strangers)} chunkservers of another cluster ({clusters}) are contacting "
            "this empty metadata server. If that cluster's metadata is lost, recover it with: "
            "copygate mds recover"
        )

    def check(self) -> None:
        """Raises NotFitError unless the store may be used."""
        if not self.fit:
            raise NotFitError(self.why())


def _is_forgotten(txn: Transaction, request: cl.RegisterChunkserverRequest) -> bool:
    """Whether the disk is of this cluster, and only a recovery can admit it again."""
    return bool(request.cluster_uuid and request.chunkserver_id) and not (
        txn.get(Space.CHUNKSERVER_UUIDS, request.uuid.encode())
        or txn.get(Space.CHUNKSERVERS, u32(request.chunkserver_id))
    )


def tell(record: st.BehindRecord) -> str:
    """What has happened, and what to do; the IO core shows the first 150 characters."""
    if record.copyset:
        return (
            "this metadata server's data is older than its chunkservers: run: copygate mds recover "
            f"(copyset {record.copyset} took no part in the last recovery; it serves no requests)"
        )
    if not record.seen_revision and not record.chunk_id:
        return (
            "the metadata server serves no requests during metadata recovery; if the recovery was "
            "interrupted, run it again: copygate mds recover"
        )
    how = (
        f"it is at revision {record.revision}, but they have seen revision {record.seen_revision}"
        if record.seen_revision > record.revision
        else f"they have seen a revision {record.seen_revision} that is not in its history"
        if record.seen_revision
        else f"they have chunk {record.chunk_id}, which it has not allocated"
    )
    return (
        "this metadata server's data is older than its chunkservers: start the correct server, or "
        f"run: copygate mds recover ({how}; it serves no requests)"
    )
