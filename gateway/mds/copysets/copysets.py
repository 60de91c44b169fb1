# SPDX-License-Identifier: BSD-3-Clause
"""Copysets: who their members are, and what a chunkserver is told of those that it holds.

A member's id is its chunkserver's id, and above 32 bits the configuration epoch at which it was
added: a chunkserver that comes back to a copyset is another member of it. The MDS decides who is
to be a member (changes.py); who is one, the copyset's own log says, and ``observe`` follows it.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from struct import Struct

from gateway.mds.copysets import grants, placement, pool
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
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

REVISION = b"assignment_revision"
"""Counter: grows with every change of what chunkservers are assigned, addresses included."""
EVERYBODY = b"assignment_revision_all"
"""Counter: the last revision that concerns every chunkserver and all that it holds."""
EPOCH_REVISION = b"epoch_revision"
"""Counter: grows with every epoch of a volume that chunkservers are told."""
INCARNATION = 32
CREATED_MAX = 64
"""Copysets that one transaction makes."""


key = Struct(">II").pack
"""Of a pool and a copyset, in the store."""
place = Struct(">II").unpack
"""The pool and the copyset of a key."""


def get(txn: Transaction, pool_id: int, copyset_id: int) -> st.CopysetRecord | None:
    return get_record(txn, Space.COPYSETS, key(pool_id, copyset_id), st.CopysetRecord)


def find(txn: Transaction, pool_id: int, copyset_id: int) -> st.CopysetRecord:
    """Refuses (NOT_FOUND) an unknown one."""
    record = get(txn, pool_id, copyset_id)
    if record is None or record.given_up:
        raise ClusterRefusalError("NOT_FOUND", f"there is no copyset {pool_id}-{copyset_id}")
    return record


def put(txn: Transaction, record: st.CopysetRecord) -> None:
    put_record(txn, Space.COPYSETS, key(record.logical_pool_id, record.copyset_id), record)


def scan(txn: Transaction, pool_id: int | None = None) -> Iterator[st.CopysetRecord]:
    """Those of a pool, or of all, except those that were given up."""
    for _, value in txn.scan(Space.COPYSETS, b"" if pool_id is None else u32(pool_id)):
        if not (record := parse(st.CopysetRecord, value)).given_up:
            yield record


def given_up(txn: Transaction) -> frozenset[tuple[int, int]]:
    """The pools and IDs of the copysets that were given up. Reads all copysets."""
    found = txn.scan(Space.COPYSETS, skip_damaged=True)
    return frozenset(place(k) for k, value in found if parse(st.CopysetRecord, value).given_up)


def name(record: st.CopysetRecord | cl.CopysetReport) -> str:
    """As people and folders write it: "1-4"."""
    return f"{record.logical_pool_id}-{record.copyset_id}"


def chunkserver_of(member_id: int) -> int:
    return member_id & ((1 << INCARNATION) - 1)


def epoch_of(member_id: int) -> int:
    """The configuration epoch at which the member was added."""
    return member_id >> INCARNATION


def new_member_id(chunkserver_id: int, configuration_epoch: int) -> int:
    return configuration_epoch << INCARNATION | chunkserver_id


def chunkservers_of(record: st.CopysetRecord) -> list[int]:
    """The chunkservers of all members, learners included."""
    return [chunkserver_of(m.member_id) for m in record.members]


def voters_of(record: st.CopysetRecord) -> list[int]:
    """The chunkservers of the members that vote."""
    return [chunkserver_of(m.member_id) for m in record.members if not m.learner]


def member_at(record: st.CopysetRecord, chunkserver_id: int) -> st.MemberRecord | None:
    """The chunkserver's member of the copyset."""
    found = [m for m in record.members if chunkserver_of(m.member_id) == chunkserver_id]
    return found[-1] if found else None


def majority(voters: Collection[object]) -> int:
    return len(voters) // 2 + 1


def held(txn: Transaction, pool_id: int) -> set[int]:
    """The chunkservers that hold copysets of a pool."""
    return {i for record in scan(txn, pool_id) for i in chunkservers_of(record)}


def revision(txn: Transaction) -> int:
    return get_u64(txn, Space.COUNTERS, REVISION)


def raise_revision(txn: Transaction) -> int:
    """Something that is assigned is about to change."""
    return add_u64(txn, Space.COUNTERS, REVISION, 1)


def tell_everybody(txn: Transaction) -> int:
    """All chunkservers are told anew what they hold; returns the new revision."""
    number = raise_revision(txn)
    txn.put(Space.COUNTERS, EVERYBODY, u64(number))
    return number


def settle(txn: Transaction) -> None:
    """Of a store whose copysets do not say when they changed last."""
    if txn.get(Space.COUNTERS, EVERYBODY) is None:
        txn.put(Space.COUNTERS, EVERYBODY, u64(revision(txn)))


def counter(pool_id: int) -> str:
    """Of the ids of a pool's copysets. Each counts from 1: segments then take less room."""
    return "copyset_id" if pool_id == pool.POOL_ID else f"copyset_id-{pool_id}"


def create(
    txn: Transaction,
    pool_id: int,
    zones: Mapping[int, str],
    wanted: int,
    served: Collection[int],
) -> int:
    """Makes copysets of a pool until the chunkservers have ``wanted`` on average, as far as
    ``zones`` (where they are) allows, but for those in ``served``, and at most CREATED_MAX; returns
    how many."""
    zones = without_removals(txn, zones)
    existing = [chunkservers_of(record) for record in scan(txn, pool_id)]
    replicas = pool.replicas(txn, pool_id)
    there = sum(i in zones for members in existing for i in members)
    missing = -((there - wanted * len(zones)) // replicas)
    if missing <= 0:
        return 0
    groups = placement.new_copysets(
        zones,
        existing,
        replicas=replicas,
        wanted=wanted,
        seed=get_u64(txn, Space.COUNTERS, counter(pool_id).encode()),
        served=served,
        most=min(missing, CREATED_MAX),
    )
    return _make(txn, pool_id, groups)


def without_removals(txn: Transaction, zones: Mapping[int, str]) -> dict[int, str]:
    """Omits the chunkservers that have not confirmed the deletion of a replica. A leader may have
    removed that replica because the chunkserver has just died."""
    return {i: zone for i, zone in zones.items() if not txn.count(Space.REMOVALS, u32(i))}


def widen(txn: Transaction, pool_id: int, zones: Mapping[int, str], width: int) -> int:
    """Makes copysets until each of the chunkservers shares some with ``width`` others, as far as
    the zones allow, at most CREATED_MAX; returns how many."""
    groups = placement.wider_copysets(
        zones,
        [chunkservers_of(record) for record in scan(txn, pool_id)],
        replicas=pool.replicas(txn, pool_id),
        width=width,
        most=CREATED_MAX,
    )
    return _make(txn, pool_id, groups)


def _make(txn: Transaction, pool_id: int, groups: Sequence[tuple[int, ...]]) -> int:
    if not groups:
        return 0
    number, has_grants = raise_revision(txn), pool.get(txn, pool_id).has_grants
    for copyset_id, group in zip(next_ids(txn, counter(pool_id), len(groups)), groups, strict=True):
        put_new(txn, (pool_id, copyset_id), group, number)
        if has_grants and len(group) == 2:
            grants.Slot(txn, key(pool_id, copyset_id)).found()
    return len(groups)


def put_new(txn: Transaction, where: tuple[int, int], group: Sequence[int], number: int) -> None:
    """Stores an empty copyset on these chunkservers. ``number`` is a new revision."""
    put(
        txn,
        st.CopysetRecord(
            logical_pool_id=where[0],
            copyset_id=where[1],
            configuration_epoch=1,
            members=[st.MemberRecord(member_id=i, learner=False, revision=number) for i in group],
            founders=group,
            revision=number,
        ),
    )


def assignments(
    records: Iterable[st.CopysetRecord],
    chunkserver: st.ChunkserverRecord,
    addresses: Mapping[int, str],
) -> list[cl.CopysetAssignment]:
    """Those of the copysets that a chunkserver holds or has to make."""
    assigned = []
    for record in records:
        member = member_at(record, chunkserver.id)
        if member is None:
            continue
        create_it = member.revision > chunkserver.assigned_revision
        founder = create_it and member.member_id in record.founders
        assigned.append(
            cl.CopysetAssignment(
                logical_pool_id=record.logical_pool_id,
                copyset_id=record.copyset_id,
                configuration_epoch=record.configuration_epoch,
                members=[
                    cl.CopysetMember(
                        member_id=m.member_id,
                        chunkserver_id=chunkserver_of(m.member_id),
                        address=addresses[chunkserver_of(m.member_id)],
                        learner=m.learner,
                    )
                    for m in record.members
                ],
                member_id=member.member_id,
                create=create_it,
                founders=record.founders if founder else (),
            )
        )
    return assigned


def has_made(member: st.MemberRecord, chunkserver: st.ChunkserverRecord) -> bool:
    """Whether the chunkserver has said that it has the replica."""
    return member.revision <= chunkserver.assigned_revision


def add_member(txn: Transaction, record: st.CopysetRecord, chunkserver_id: int) -> int:
    """Makes a chunkserver a member to be: it gets a blank replica. Returns the member's id."""
    record.configuration_epoch += 1
    member_id = new_member_id(chunkserver_id, record.configuration_epoch)
    record.revision = raise_revision(txn)
    record.members.add(member_id=member_id, learner=True, revision=record.revision, pending=True)
    put(txn, record)
    return member_id


def drop_member(txn: Transaction, record: st.CopysetRecord, member_id: int) -> None:
    """The member is none any more: its chunkserver has to delete the replica."""
    left = [m for m in record.members if m.member_id != member_id]
    _set_members(txn, record, left)


def keep_only(txn: Transaction, record: st.CopysetRecord, member_id: int) -> None:
    """Makes a member the only one, before its log says so. That log can be shorter."""
    [since] = (m.revision for m in record.members if m.member_id == member_id)
    record.members_index = 0
    _set_members(txn, record, [st.MemberRecord(member_id=member_id, learner=False, revision=since)])


def give_up(txn: Transaction, record: st.CopysetRecord) -> None:
    """Ends a copyset for good. The record stays, so that its chunks never count as unwritten."""
    record.given_up = True
    txn.delete(Space.CHANGES, key(record.logical_pool_id, record.copyset_id))
    _set_members(txn, record, ())


def observe(txn: Transaction, record: st.CopysetRecord, report: cl.CopysetReport) -> bool:
    """Takes over the configuration that a leader reports, if it is committed and newer than the
    one that is known, if any is; returns whether it was."""
    if record.given_up:  # its members were unknown, and have returned
        for member in report.members:
            remove_replica(txn, record, member.member_id)
        return False
    if not report.members_committed:
        return False
    if record.members and report.members_index <= record.members_index:
        return False
    known = {m.member_id: m for m in record.members}
    members = []
    for m in report.members:
        before = known.get(m.member_id)
        # One that is not known was added before this store was restored from a backup.
        since = before.revision if before is not None else 0
        members.append(st.MemberRecord(member_id=m.member_id, learner=m.learner, revision=since))
    present = {m.member_id for m in members}
    members += [m for m in record.members if m.pending and m.member_id not in present]
    record.members_index = report.members_index
    _set_members(txn, record, members)
    return True


def _set_members(
    txn: Transaction, record: st.CopysetRecord, members: Iterable[st.MemberRecord]
) -> None:
    number = raise_revision(txn)
    before = {m.member_id for m in record.members}
    kept = list(members)
    record.configuration_epoch += 1
    record.revision = number
    del record.members[:]
    record.members.extend(kept)
    put(txn, record)
    for member_id in before - {m.member_id for m in kept}:
        remove_replica(txn, record, member_id)


def remove_replica(txn: Transaction, record: st.CopysetRecord, member_id: int) -> None:
    """The chunkserver of one that is no member is to delete it; nothing if it knows already."""
    removal = st.RemovalRecord(
        logical_pool_id=record.logical_pool_id,
        copyset_id=record.copyset_id,
        member_id=member_id,
        revision=revision(txn),
    )
    if txn.get(Space.REMOVALS, _removal_key(removal)) is None:
        put_record(txn, Space.REMOVALS, _removal_key(removal), removal)


def _removal_key(removal: st.RemovalRecord) -> bytes:
    copyset = key(removal.logical_pool_id, removal.copyset_id)
    return u32(chunkserver_of(removal.member_id)) + copyset + u64(removal.member_id)


def removals(
    txn: Transaction, chunkserver: st.ChunkserverRecord, reports: Iterable[cl.CopysetReport]
) -> list[cl.ReplicaRemoval]:
    """The replicas that a chunkserver has to delete; forgets those that are gone: not reported
    by one that knows that it is not to make them."""
    asked = list(txn.scan(Space.REMOVALS, u32(chunkserver.id)))
    there = {(r.logical_pool_id, r.copyset_id, r.member_id) for r in reports} if asked else ()
    found = []
    for _, value in asked:
        removal = parse(st.RemovalRecord, value)
        which = (removal.logical_pool_id, removal.copyset_id, removal.member_id)
        if which not in there and chunkserver.assigned_revision >= removal.revision:
            txn.delete(Space.REMOVALS, _removal_key(removal))
            continue
        found.append(
            cl.ReplicaRemoval(logical_pool_id=which[0], copyset_id=which[1], member_id=which[2])
        )
    return found
