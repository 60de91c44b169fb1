# SPDX-License-Identifier: BSD-3-Clause
"""Brings a store up to date from what the chunkservers know (`copygate mds recover`).

One transaction, that may be repeated. The chunkservers' descriptions replace the store's records of
the volumes (descriptions.py). The chunks then confirm them, or supply what they lack, and every
volume of which something remains unknown is named and held (gaps.py).

Chunks know which volume they belong to and where in it they
are. Where the chunks of a segment are that were never written follows from the id of any other one
(gateway/mds/volumes/layout.py), so that clients which have the segment's list may keep it. Where it
does not follow, they get new places, and the volume's epoch is raised: its client has to open it
again.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from functools import partial

from gateway.mds.copysets import changes, copysets, grants, pool
from gateway.mds.copysets.liveness import place_of
from gateway.mds.rebuild import descriptions, gaps, lineage, pools
from gateway.mds.rebuild.inventory import Chunk, Knowledge
from gateway.mds.rebuild.result import LOST, Result, some
from gateway.mds.shared import exports
from gateway.mds.store import (
    Space,
    Transaction,
    add_u64,
    get_record,
    get_u64,
    next_ids,
    parse,
    put_record,
    u32,
    u64,
)
from gateway.mds.store.changes import name_of
from gateway.mds.store.seal import describe
from gateway.mds.volumes import (
    epochs,
    exported,
    files,
    layout,
    leases,
    linked,
    parents,
    reclaim,
    recycle,
    segments,
    tree,
)
from gateway.proto import cluster_pb2 as cl
from gateway.proto import iscsi_pb2
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st

SLACK = 1 << 20
"""Ids and revisions that are left out: the lost server may have given out some that nobody has."""


def rebuild(
    txn: Transaction, known: Knowledge, damaged: list[tuple[Space, bytes]], owner: str, now_us: int
) -> Result:
    """Brings everything up to date. New volumes are given to ``owner``."""
    result = Result()
    _restore(txn, known, damaged, result)
    exports.drop_orphans(txn)
    next_id = get_u64(txn, Space.COUNTERS, b"file_id") if known.copy is not None else 0
    if known.copy is not None and gaps.has_later_chunk(txn, known):
        known = replace(known, described=False)
    _copysets(txn, known, result, now_us)
    _counters(txn, known)
    _revisions(txn)
    given_up = set(reclaim.chunk_ids(txn))
    purged = {int.from_bytes(key, "big") for key, _ in txn.scan(Space.PURGES)}
    chunks: dict[int, list[Chunk]] = defaultdict(list)
    left: set[int] = set()
    for chunk in known.inventory.chunks():
        if chunk.id not in given_up and chunk.file_id not in purged:
            chunks[chunk.file_id].append(chunk)
            left.add(chunk.id)
    _strays(txn, chunks.pop(0, []), result)
    volumes = tree.volumes(txn)
    # The descriptions learn of a purge before the copysets do.
    gone = {i for i in known.epochs.keys() | known.parents.keys() if i < next_id}
    gone -= volumes.keys() | chunks.keys()
    unseen = known.unlisted | copysets.given_up(txn)
    for file_id in sorted(chunks.keys() | volumes.keys() - purged):
        there = chunks.get(file_id, [])
        path, info = volumes.get(file_id) or _new(txn, file_id, owner, now_us)
        if file_id not in volumes and there:
            info.poolset = pool.name_of(pool.get(txn, there[0].pool_id))
        _Volume(txn, known, left, unseen, result, path, info).run(there)
        stored = txn.get(Space.FILES, tree.file_key(info.parentId, info.fileName)) is not None
        if known.is_purged(file_id) and stored:
            recycle.purge_again(txn, path, info, now_us)
            _unexport(txn, file_id, result)
            result.done.append(f"{path}: purge again (purged after the backup)")
    if known.outdated and not known.described:
        gaps.suspect_snapshots(txn, result)
    make = partial(_new, txn, owner=owner, now_us=now_us)
    lineage.bring_up_to_date(txn, known, gone | volumes.keys(), make, result, now_us=now_us)
    epochs.announce_all(txn)
    parents.announce_all(txn)
    for file_id in known.parents.keys() | volumes.keys():
        if known.is_purged(file_id):  # older chunkservers never confirm the parent of such a clone
            epochs.forget(txn, file_id | epochs.PARENT_BIT)
    for file_id in sorted(gone):
        epochs.purge(txn, file_id)
    for file_id, (path, info) in tree.volumes(txn).items():
        if file_id not in volumes:
            result.name(file_id, path, *LOST)
            # So that its clients find it by its ID.
            txn.put(Space.PLACES, u64(file_id), tree.file_key(info.parentId, info.fileName))
    tree.recount(txn)
    linked.reindex(txn)
    gaps.name_volumes(txn, known, result)
    return result


def _restore(
    txn: Transaction, known: Knowledge, damaged: list[tuple[Space, bytes]], result: Result
) -> None:
    """Removes the damaged records, and takes over the descriptions."""
    for space, key in damaged:
        txn.delete(space, key)
        what = f"the damaged record of {describe(space, key)}"
        if known.copy is not None and descriptions.is_restored(name_of(space, key)):
            result.done.append(f"restore {what}")
        else:
            result.unknown.append(f"the contents of {what} (recovery removes it)")
    if known.outdated:  # any of them may have been revoked; a backup has none for that reason
        for key, _ in list(txn.scan(Space.LOGINS)):
            txn.delete(Space.LOGINS, key)
    if known.copy is not None and known.fork is not None and known.fork.keeps_store:
        descriptions.settle(txn, known.copy)
    elif known.copy is not None:
        lost = known.fork.lost if known.fork else {}
        before = {i: one for i, one in tree.volumes(txn).items() if i not in lost}
        if descriptions.restore(txn, known.copy):
            result.compare(before, tree.volumes(txn))


def _unexport(txn: Transaction, file_id: int, result: Result) -> None:
    """Removes the LUNs of a purged volume, which would serve the next volume with its name."""
    for iqn in exported.targets(txn, file_id):
        txn.delete(Space.EXPORTED_FILES, u64(file_id) + iqn.encode())
        stored = get_record(txn, Space.EXPORTS, iqn.encode(), st.StoredExport)
        assert stored is not None  # noqa: S101 - orphans were dropped
        record = parse(iscsi_pb2.ExportRecord, stored.record)
        for index in reversed([i for i, one in enumerate(stored.file_ids) if one == file_id]):
            result.done.append(f"{iqn}: remove the LUN of {record.luns[index].volume}")
            del record.luns[index], stored.file_ids[index]
        stored.record = record.SerializeToString()
        stored.revision = add_u64(txn, Space.COUNTERS, exported.REVISION, 1)
        if record.luns:
            put_record(txn, Space.EXPORTS, iqn.encode(), stored)
        else:
            txn.delete(Space.EXPORTS, iqn.encode())


# ---- Chunkservers and copysets


def chunkserver_placeholder(txn: Transaction, chunkserver_id: int) -> None:
    """One that is known by its id alone, until it registers."""
    record = st.ChunkserverRecord(
        id=chunkserver_id, uuid="", ip="", port=changes.NO_PORT, data_directory="",
        capacity_bytes=0, used_bytes=0, registered_us=0, assigned_revision=copysets.revision(txn),
    )  # fmt: skip
    put_record(txn, Space.CHUNKSERVERS, u32(chunkserver_id), record)


def _copysets(txn: Transaction, known: Knowledge, result: Result, now_us: int) -> None:
    """The members are those that each copyset's leader tells."""
    before = txn.count(Space.COPYSETS)
    grants.delete_all(txn)
    # Another one than before, and above any that was given out. Members' ids are made of it, so it
    # must not grow without need.
    revision = _raise(
        txn,
        copysets.REVISION,
        max(copysets.revision(txn) + 1, known.configuration_epoch + SLACK),
    )
    txn.put(Space.COUNTERS, copysets.EVERYBODY, u64(revision))
    voters: defaultdict[int, list[int]] = defaultdict(list)
    members: dict[int, int] = {}
    for pool_id, copyset_id in sorted(known.copysets):
        record = copysets.get(txn, pool_id, copyset_id)
        if record is None:
            record = st.CopysetRecord(logical_pool_id=pool_id, copyset_id=copyset_id)
        leader = known.leaders.get((pool_id, copyset_id))
        if leader is not None:
            del record.members[:]
            for m in leader.report.members:
                record.members.add(member_id=m.member_id, learner=m.learner, revision=0)
            # A change that is under way may come to nothing: then the report after it counts.
            committed = leader.report.members_committed
            record.members_index = leader.report.members_index if committed else 0
            txn.delete(Space.CHANGES, copysets.key(pool_id, copyset_id))
            if committed:
                changes.remove_strays(txn, record, now_us)
                _remove_unused(txn, record, leader.report, known)
        record.configuration_epoch = revision
        copysets.put(txn, record)
        members |= dict.fromkeys(copysets.chunkservers_of(record), pool_id)
        voters[pool_id].append(len(copysets.voters_of(record)))
    for chunkserver_id in sorted(members):
        if txn.get(Space.CHUNKSERVERS, u32(chunkserver_id)) is None:
            chunkserver_placeholder(txn, chunkserver_id)
            result.unknown.append(f"the state of chunkserver {chunkserver_id}: it has not reported")
    for key, value in txn.scan(Space.CHUNKSERVERS):
        server = parse(st.ChunkserverRecord, value)
        server.assigned_revision = revision  # nothing is made that is not there
        put_record(txn, Space.CHUNKSERVERS, key, server)
    found = txn.count(Space.COPYSETS) - before
    if found:
        result.done.append(f"add {found} copysets")
    was_empty = not before and known.copy is None
    done, unknown = pools.bring_up_to_date(txn, voters, members, was_empty=was_empty)
    result.done += done
    result.unknown += unknown


def _remove_unused(
    txn: Transaction, record: st.CopysetRecord, report: cl.CopysetReport, known: Knowledge
) -> None:
    """Replicas that were made for a change which came to nothing. One that knows a later term than
    the leader may be a member by now."""
    members = {m.member_id for m in report.members}
    for member_id, term in known.replicas.get(place_of(report), {}).items():
        if member_id not in members and term <= report.term:
            copysets.remove_replica(txn, record, member_id)


def _counters(txn: Transaction, known: Knowledge) -> None:
    """Ids that were given out are not given out again."""
    chunks = (layout.number_of(c.id) for c in known.inventory.chunks())
    volumes = {c.file_id for c in known.inventory.chunks()} | known.epochs.keys()
    volumes |= {last for _, last in known.purged}
    used = {
        "chunk_id": max(chunks, default=0),
        "file_id": max(volumes, default=0),
        "copyset_id": max((i for p, i in known.copysets if p == pool.POOL_ID), default=0),
        "chunkserver_id": max(
            (int.from_bytes(k, "big") for k, _ in txn.scan(Space.CHUNKSERVERS)), default=0
        ),
    }
    for pool_id, copyset_id in known.copysets:
        if pool_id != pool.POOL_ID:
            name = copysets.counter(pool_id)
            used[name] = max(copyset_id, used.get(name, 0))
    slack = {"chunk_id": SLACK, "file_id": 1000}
    for name, highest in used.items():
        following = get_u64(txn, Space.COUNTERS, name.encode())
        # Unlisted copysets and clients may have higher IDs than any that was seen.
        if highest >= following or ((known.unlisted or known.outdated) and name in slack):
            _raise(txn, name.encode(), max(highest + 1, following) + slack.get(name, 0))
    _raise(txn, epochs.REVISION, known.revision + SLACK)


def _revisions(txn: Transaction) -> None:
    """What gateways have seen of the lost server must not pass for what is here: the same revisions
    would come again, with something else in them."""
    _raise(txn, exported.REVISION, get_u64(txn, Space.COUNTERS, exported.REVISION) + SLACK)
    for key, value in txn.scan(Space.SHARED_STATES):
        state = parse(st.SharedStateRecord, value)
        state.revision += SLACK
        put_record(txn, Space.SHARED_STATES, key, state)
    # Nor must a volume have a lower number than its chunks, which would refuse its writes.
    for key, value in txn.scan(Space.FILES):
        info = parse(ns.FileInfo, value)
        if info.fileType == ns.INODE_PAGEFILE:
            info.seqNum += SLACK
            put_record(txn, Space.FILES, key, info)


def _raise(txn: Transaction, counter: bytes, least: int) -> int:
    """Makes the counter ``least`` if it is less; returns it."""
    value = max(get_u64(txn, Space.COUNTERS, counter), least)
    txn.put(Space.COUNTERS, counter, u64(value))
    return value


# ---- Volumes


def _strays(txn: Transaction, chunks: list[Chunk], result: Result) -> None:
    """Chunks that do not say whose they are: well, if a segment has them."""
    if not chunks:
        return
    placed = {
        chunk_id
        for _, value in txn.scan(Space.SEGMENTS, skip_damaged=True)
        for chunk_id, _ in layout.unpack(parse(st.SegmentRecord, value))
    }
    lost = [chunk.id for chunk in chunks if chunk.id not in placed]
    if lost:
        result.unknown.append(f"which volume {len(lost)} chunks belong to: {some(lost)}")


def _new(txn: Transaction, file_id: int, owner: str, now_us: int) -> tuple[str, ns.FileInfo]:
    """A volume of which only chunks are known."""
    name = f"recovered-{file_id}"
    while txn.get(Space.FILES, tree.file_key(tree.ROOT_ID, name)) is not None:
        name += "-again"
    info = files.new_volume(name, file_id, owner, now_us)
    info.seqNum += SLACK
    return f"/{name}", info


@dataclass(frozen=True, slots=True)
class _Volume:
    """Makes a volume's record and segments what its chunks say."""

    txn: Transaction
    known: Knowledge
    left: Collection[int]
    """The chunks that there are, whether they know whose they are or not."""
    unseen: Collection[tuple[int, int]]
    """The copysets whose chunks were not listed, or are lost."""
    result: Result
    path: str
    info: ns.FileInfo

    def run(self, chunks: list[Chunk]) -> None:
        new = not self.info.length
        places, lost = self._places(chunks)
        if new and not places:
            self.result.name(self.info.id, "", *LOST, "data")
            self.result.unknown.append(
                f"the offsets of the {len(lost)} chunks of volume {self.info.id}"
            )
            return
        epoch = max(self.info.epoch, self.known.epochs.get(self.info.id, 0))
        end = max(places, default=0) + self.info.segmentSize if places else 0
        if new:
            self.result.done.append(
                f"{self.path}: add a volume of at least {end >> 30} GiB whose name is lost"
            )
        elif end >= self.info.length + self.info.segmentSize or self._is_cut_off(chunks):
            self.result.done.append(
                f"{self.path}: extend to {end >> 30} GiB (it may have been larger)"
            )
        else:
            end = self.info.length
        found = [o for o, there in sorted(places.items()) if self._segment(o, there)]
        if found and not new:
            self.result.done.append(f"{self.path}: recover {len(found)} segments")
        if not self.known.described:
            self._give_up(places)
        # The chunks show changes that reached no description.
        if self.known.outdated and not new and (found or epoch > self.info.epoch):
            self.result.name(self.info.id, self.path, "changes")
        if not new and end != self.info.length:
            self.result.name(self.info.id, self.path, "size")
        if epoch > self.info.epoch:
            leases.note_owner(self.txn, self.info.id, epoch)
        epoch += self.info.id in self.result.fenced
        if new or (epoch, end) != (self.info.epoch, self.info.length):
            if epoch != self.info.epoch:
                del self.info.writers[:]  # they are those of an earlier one
            self.info.epoch = epoch
            self.info.length = end
            tree.put(self.txn, self.info)
        placed = segments.chunk_offsets(self.txn, self.info.id, lost) if lost else {}
        if rest := sorted(lost - placed.keys()):
            self.result.name(self.info.id, self.path, "data")
            self.result.unknown.append(
                f"{self.path}: the offsets of {len(rest)} chunks: {some(rest)}"
            )

    def _is_cut_off(self, chunks: list[Chunk]) -> bool:
        """Whether a chunk begins behind the end. The last stripes of a striped volume may."""
        offsets = (chunk.volume_offset or 0 for chunk in chunks)
        return self.info.stripeCount <= 1 and max(offsets, default=0) >= self.info.length

    def _places(self, chunks: list[Chunk]) -> tuple[dict[int, dict[int, Chunk]], set[int]]:
        """The chunks by segment and place in it; and those that do not know their place."""
        found: dict[int, dict[int, Chunk]] = defaultdict(dict)
        lost = set()
        for chunk in sorted(chunks, key=lambda c: layout.number_of(c.id)):
            if chunk.volume_offset is None:
                lost.add(chunk.id)
                continue
            inside = chunk.volume_offset % self.info.segmentSize
            # Of two at one place the one that was given out later is in use.
            found[chunk.volume_offset - inside][inside // self.info.chunkSize] = chunk
        return found, lost

    def _segment(self, offset: int, there: Mapping[int, Chunk]) -> bool:
        """Sees to it that the segment has the chunks that are there; returns whether it had not."""
        old = segments.get(self.txn, self.info, offset)
        if old is not None and all(
            (old.chunks[i].chunkID, old.chunks[i].copysetID) == (c.id, c.copyset_id)
            for i, c in there.items()
        ):
            return False
        count = self.info.segmentSize // self.info.chunkSize
        index, newest = max(there.items(), key=lambda item: layout.number_of(item[1].id))
        places = layout.derive(newest.id, index, count)
        if not places:
            all_copysets = sorted(i for p, i in self.known.copysets if p == newest.pool_id)
            ids = next_ids(self.txn, "chunk_id", count)
            places = list(zip(ids, layout.place(all_copysets, ids[0], count), strict=True))
            if len(there) < count:
                self.result.fenced.add(self.info.id)
        for i, chunk in there.items():
            places[i] = chunk.id, chunk.copyset_id
        segments.put(self.txn, self.info, segments.make(self.info, offset, newest.pool_id, places))
        return True

    def _gone(self, segment: st.SegmentRecord) -> bool:
        """Whether nothing is left of it, as far as anybody could look."""
        return not any(
            chunk_id in self.left or (segment.logical_pool_id, copyset_id) in self.unseen
            for chunk_id, copyset_id in layout.unpack(segment)
        )

    def _give_up(self, places: Mapping[int, object]) -> None:
        """Segments of which nothing is left were trimmed, or their volume deleted for good. Those
        of a volume that is in use stay: its client may have their list. So may one that reaches the
        chunkservers and not this server: it is fenced."""
        gone = [o for o, s in segments.of_volume(self.txn, self.info.id) if self._gone(s)]
        if not gone or self.path in self.known.in_use or self.info.id in self.known.ids_in_use:
            return
        self.result.fenced.add(self.info.id)
        for offset in gone:
            self.txn.delete(Space.SEGMENTS, segments.segment_key(self.info.id, offset))
        left = "" if places else " (no data remains; the volume may have been deleted)"
        self.result.done.append(f"{self.path}: release {len(gone)} segments{left}")
