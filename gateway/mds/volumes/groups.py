# SPDX-License-Identifier: BSD-3-Clause
"""Snapshots at the same moment of what several write, as records: several volumes, or one that its
clients share.

Those who write the volumes hold their changes while one transaction takes all snapshots. These are
pending until each of the writers has said that it did so until it knew the volume's new number. If
one did not, or nobody is left who asks them, all of them go.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from gateway.mds.store import Transaction
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import leases, schedule, snapshots, states, tree
from gateway.mds.volumes.rules import Caller
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.volume_rules import Operation

VOLUMES_MAX = 64


@dataclass(frozen=True, slots=True)
class Wanted:
    """Who wants snapshots, and their paths: as for snapshots.take."""

    caller: Caller
    paths: Sequence[str]


@dataclass(frozen=True, slots=True)
class Member:
    """A volume of the group."""

    info: ns.FileInfo
    path: str
    writers: dict[str, str]
    """The clients who have to hold their changes, by session."""

    @property
    def file_id(self) -> int:
        return self.info.id

    @property
    def number(self) -> int:
        """Its sequence number."""
        return self.info.seqNum


class TryAgainError(Exception):
    """It is not to be had now, but may be in a moment."""


def sharers(txn: Transaction, info: ns.FileInfo, sessions: snapshots.Sessions) -> dict[str, str]:
    """The clients who write the volume, by session, if they are several and all can hold their
    changes; else none."""
    found = snapshots.writers(txn, info, sessions)
    live = [record for record in found if leases.may_be_live(record, sessions.clock)]
    if len(live) < 2 or not all(record.watches for record in live):
        return {}
    return {record.session_id: record.client for record in live}


def take_unshared(
    txn: Transaction, wanted: Wanted, token: int, sessions: snapshots.Sessions
) -> ns.FileInfo | None:
    """As snapshots.take, of the first volume. None: it is shared, and a snapshot of it is taken as
    those of several volumes are."""
    path = snapshots.split(txn, wanted.paths[0], wanted.caller)[0]
    if sharers(txn, tree.find_open_to_io(txn, path, wanted.caller).info, sessions):
        return None
    return snapshots.take(txn, wanted.caller, wanted.paths[0], token, sessions)


def scheduled(txn: Transaction, key: bytes, sessions: snapshots.Sessions) -> list[Member]:
    """The volume that has a schedule at this key, if it is shared."""
    info = schedule.volume(txn, key)
    writers = sharers(txn, info, sessions) if info is not None else {}
    if info is None or not writers:
        return []
    return [Member(info, tree.full_path(txn, info), writers)]


def take_scheduled(
    txn: Transaction, key: bytes, members: list[Member], group: int, sessions: snapshots.Sessions
) -> None:
    """Takes the snapshot that is due, while ``members``, as `scheduled` gave them, hold their
    changes. TryAgainError: they have become others."""
    now = scheduled(txn, key, sessions)
    if [(m.number, m.writers) for m in now] != [(m.number, m.writers) for m in members]:
        raise TryAgainError("the volume's snapshots or writers changed during the operation")
    schedule.take(txn, key, sessions, group if members else 0)


def look(txn: Transaction, wanted: Wanted, sessions: snapshots.Sessions) -> list[Member]:
    """The volumes. Refuses what snapshots.place does, a volume that is named twice, and one whose
    writer cannot hold its changes. TryAgainError: one is about to be written by somebody else."""
    if len(wanted.paths) > VOLUMES_MAX:
        raise RefusalError(ns.kParaError, f"a group can have at most {VOLUMES_MAX} volumes")
    found = [snapshots.place(txn, wanted.caller, path)[0] for path in wanted.paths]
    members = [Member(f.info, f.path, _writers(txn, f, sessions)) for f in found]
    if len({member.file_id for member in members}) < len(members):
        raise RefusalError(ns.kParaError, "the group names a volume twice")
    return members


def _writers(txn: Transaction, found: tree.Found, sessions: snapshots.Sessions) -> dict[str, str]:
    """Of those who share the volume one that is silent may be dead: nobody waits for it, and
    the snapshots are marked (torn.py)."""
    writers = {}
    for record in snapshots.writers(txn, found.info, sessions):
        if leases.may_be_live(record, sessions.clock):
            if not record.watches:
                raise RefusalError(
                    ns.kNotSupported,
                    f"the client at {record.client}, which may write {found.path}, does not "
                    "support pausing its writes for a group snapshot",
                )
            writers[record.session_id] = record.client
        elif record.epoch == found.info.epoch and not leases.shares(record):
            raise RefusalError(
                ns.kFileOccupied,
                f"the client at {record.client}, which writes {found.path}, does not respond and "
                "may still be writing; stop the client and open the volume elsewhere, or "
                "snapshot this volume separately",
            )
        elif record.epoch:
            raise TryAgainError(f"a client is taking over {found.path}")
    return writers


def prepare(
    txn: Transaction, wanted: Wanted, record: st.SnapshotRecord, sessions: snapshots.Sessions
) -> list[Member]:
    """All that can be done before the writers hold still; ``record`` has what the snapshots have in
    common. Refuses what `look` does, and more than a volume can have."""
    members = []
    for member, path in zip(look(txn, wanted, sessions), wanted.paths, strict=True):
        found, name = snapshots.place(txn, wanted.caller, path)
        made = st.SnapshotRecord()
        made.CopyFrom(record)
        made.name = name
        snapshots.prepare(txn, found.info, made, sessions)
        members.append(replace(member, info=found.info))
    return members


def take(
    txn: Transaction, wanted: Wanted, members: list[Member], sessions: snapshots.Sessions
) -> list[ns.FileInfo]:
    """Takes the prepared snapshots, of the moment at which it was asked to. TryAgainError: somebody
    else writes one of the volumes now, or it has got another snapshot."""
    taken = []
    torn = any(snapshots.can_tear(txn, m.info, sessions, paused=True) for m in members)
    for member in members:
        found = tree.find_open_to_io(txn, member.path, wanted.caller)
        states.check(txn, found, Operation.SNAPSHOT)  # a rewrite may have begun since
        same = found.info.id == member.file_id and found.info.seqNum == member.number
        if not same or _writers(txn, found, sessions) != member.writers:
            raise TryAgainError("the volumes' snapshots or writers changed during the operation")
        for record in tree.snapshots(txn, member.file_id):
            if record.number == member.number:
                record.may_be_torn = torn
                snapshots.begin(txn, found.info, record, sessions.clock)
                taken.append(tree.describe_snapshot(found.info, record))
    return taken


def find(txn: Transaction, wanted: Wanted, token: int) -> list[ns.FileInfo]:
    """The snapshots that an earlier try with the same token has taken; none: there are not all.
    TryAgainError: it is still at it."""
    taken, caller = [], wanted.caller
    for path in wanted.paths:
        info = tree.find_open_to_io(txn, snapshots.split(txn, path, caller)[0], caller).info
        for record in tree.snapshots(txn, info.id):
            if record.token == token and not record.deleting:
                if record.group:
                    raise TryAgainError("the snapshots are being taken")
                taken.append(tree.describe_snapshot(info, record))
    return taken if len(taken) == len(wanted.paths) else []


def end(txn: Transaction, members: list[Member], group: int) -> None:
    """All writers held their changes: see to the group's snapshots as to others."""
    for member in members:
        info = snapshots.unsettled_volume(txn, member.file_id)
        if info is not None:
            for record in tree.snapshots(txn, member.file_id):
                if record.group == group:
                    snapshots.leave_group(txn, info, record, None)
