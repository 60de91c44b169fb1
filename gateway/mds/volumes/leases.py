# SPDX-License-Identifier: BSD-3-Clause
"""Sessions of open volumes.

A session says who has a volume open; its lease is what the client renews. The lease protects a
volume that is open from being renamed or deleted, and it tells clients when to stop; it does not
fence: the epoch does (epochs.py). So a session that ran out is kept for a while and revived by a
late refresh, as CurveBS, which forgets nothing that it is told again, would do.

No clock is compared with another machine's or with that of an earlier run: a lease travels as a
duration, ``expires_us`` is of the monotonic clock of the run that granted it, and after a start
every session has a whole lease (docs/internals/decisions/0021-leases.md). So renewals are kept
in memory alone. Stored is who opened a volume, who closed it, and whose lease ran out.
"""

import re
import secrets
from collections.abc import Mapping
from dataclasses import dataclass, field

from gateway.mds.store import Space, Transaction, get_record, parse, put_record, u64
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import epochs, torn
from gateway.mds.volumes.tree import Found, full_path, is_snapshot
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.rpc.endpoint import host_of, written

SESSIONS_PER_FILE_MAX = 1024
STALE_KEPT_US = 24 * 3600 * 1_000_000
SILENT_US = 9_000_000
"""An iSCSI gateway renews its lease of 20 s every 5 s. A standby must be active within 15 s."""
ABSENT_US = 6_000_000
"""The same for a gateway that has not reached this run of the server at all, since the election has
used a part of the 15 s. A live one waits at most 5.5 s for a dead leader, from that one's end."""
SWEEP_STEP = 80
"""Sessions that one transaction of the sweep looks at: there may be tens of thousands."""

Renewals = dict[tuple[int, str], int]
"""Until when the leases run that this run of the server has renewed, by volume and session. Changed
in the store's transactions alone; one that comes to nothing has made a lease longer than its client
believes, which harms nobody."""


@dataclass(frozen=True, slots=True)
class Clock:
    """``now_us`` is monotonic; leases run by it. ``date_us`` is wall-clock time, which may jump: to
    show, and for nothing else. ``run`` is this run of the server, which began at ``started_us``.
    Since ``hears_us`` it has been able to renew leases without a break."""

    now_us: int
    date_us: int
    lease_us: int
    run: int = 0
    started_us: int = 0
    hears_us: int = 0
    renewals: Renewals = field(default_factory=dict)
    awaited: Mapping[int, int] = field(default_factory=dict)
    """As Recovery.awaited."""


def expires_us(record: st.SessionRecord, clock: Clock) -> int:
    """When the lease runs out, by the clock of this run. How long ago an earlier run ended nobody
    knows, and clients could not refresh meanwhile: what it granted is a whole lease from the start
    on, of the length that its client was told or the one that it will be told, whichever is
    longer."""
    granted = record.expires_us
    if record.run != clock.run:
        granted = clock.started_us
        granted += 0 if record.stale else max(record.lease_us, clock.lease_us)
    return max(granted, clock.renewals.get((record.file_id, record.session_id), 0))


def is_live(record: st.SessionRecord, clock: Clock) -> bool:
    return not record.stale and clock.now_us < expires_us(record, clock)


def may_be_live(record: st.SessionRecord, clock: Clock) -> bool:
    """Also one that ran out, as long as that may be the server's fault, if it watches: of others no
    word is to be waited for."""
    in_doubt = record.watches and clock.now_us < clock.hears_us + clock.lease_us
    return in_doubt or is_live(record, clock)


def is_silent_gateway(record: st.SessionRecord, clock: Clock) -> bool:
    """Whether it is an iSCSI gateway's, and has missed a call that this server could hear."""
    lease_us = max(record.lease_us, clock.lease_us)
    heard_us = max(expires_us(record, clock) - record.lease_us, clock.hears_us, clock.started_us)
    if record.run == clock.run or (record.file_id, record.session_id) in clock.renewals:
        limit_us = max(SILENT_US, lease_us * 9 // 20)
    else:
        limit_us = max(ABSENT_US, lease_us * 6 // 20)
    return bool(record.process.gateway) and clock.now_us - heard_us > limit_us


def note_contact(record: st.SessionRecord, clock: Clock) -> None:
    """Its client has reached this run of the server. The lease does not become longer."""
    if record.run != clock.run and is_live(record, clock):
        clock.renewals[record.file_id, record.session_id] = expires_us(record, clock)


def is_forgotten(record: st.SessionRecord, clock: Clock) -> bool:
    """Whether a session that ran out need not be kept any longer."""
    return record.stale and clock.now_us >= expires_us(record, clock) + STALE_KEPT_US


def renew(record: st.SessionRecord, clock: Clock) -> None:
    """Gives the session a whole lease from now on."""
    clock.renewals[record.file_id, record.session_id] = clock.now_us + clock.lease_us
    record.lease_us = clock.lease_us
    record.ClearField("stale")
    record.ClearField("closed")


def remaining_us(record: st.SessionRecord, clock: Clock) -> int:
    return max(0, expires_us(record, clock) - clock.now_us)


def anonymous_id(ip: str, port: int) -> str:
    """The session of a client that refreshes without having been given an id (CurveBS gives the
    empty one to everybody)."""
    return f"@{ip}:{port}"


def _name(client: tuple[str, int]) -> str:
    return f"{client[0]}:{client[1]}"


def session_key(file_id: int, session_id: str) -> bytes:
    return u64(file_id) + session_id.encode()


def of_file(txn: Transaction, file_id: int) -> list[st.SessionRecord]:
    return [parse(st.SessionRecord, v) for _, v in txn.scan(Space.SESSIONS, u64(file_id))]


def everything(txn: Transaction) -> list[st.SessionRecord]:
    found = txn.scan(Space.SESSIONS, skip_damaged=True)
    return [parse(st.SessionRecord, v) for _, v in found]


def holders(
    txn: Transaction, info: ns.FileInfo, clock: Clock, *, writers: bool = False
) -> list[ns.ClientInfo]:
    """Who has the volume, or this snapshot of it, open: address and port, or a text and 0 for those
    without. With ``writers``, only those who may write it."""
    found = []
    for record in of_file(txn, info.id):
        if writers and not _is_writer(record, info):
            continue
        if is_live(record, clock) and record.snapshot == _snapshot_of(info):
            ip, port = host_of(record.client), record.client.rpartition(":")[2]
            where = (ip, int(port)) if ip and port.isdigit() else (record.client, 0)
            process = record.process if record.HasField("process") else None
            silent = is_silent_gateway(record, clock) or None
            found.append(ns.ClientInfo(ip=where[0], port=where[1], process=process, silent=silent))
    return found


def _snapshot_of(info: ns.FileInfo) -> int:
    return info.seqNum if is_snapshot(info) else 0


def shares(record: st.SessionRecord) -> bool:
    """Whether it writes with the epoch that the volume had, beside others, and fences nobody."""
    return record.watches and not (record.epoch or record.number)


def may_write(record: st.SessionRecord) -> bool:
    """Whether it may write the volume now. Who has a number says so before it does; CurveBS's
    clients, which name no process, do not say."""
    says = record.number or record.HasField("process")
    return bool(record.epoch) or shares(record) or not says


def adopts_epoch(record: st.SessionRecord) -> bool:
    """Whether it writes with an epoch that it does not own: it shares, or it is libcurve."""
    return may_write(record) and not (record.epoch or record.snapshot)


def _is_writer(record: st.SessionRecord, info: ns.FileInfo) -> bool:
    """Whether its client writes the volume or may begin to, and has not been fenced."""
    if record.snapshot or 0 < record.epoch < info.epoch:
        return False
    return bool(record.number) or may_write(record)


def _yields_to(record: st.SessionRecord, gateway: str, clock: Clock) -> bool:
    """Whether an iSCSI gateway may take the volume from it without being asked to (decision 71)."""
    is_own = record.process.gateway == gateway
    return is_own or is_silent_gateway(record, clock) or not may_write(record)


def refuse_writers(
    txn: Transaction, found: Found, clock: Clock, gateway: str = "", *, floating: bool = False
) -> None:
    """Refuses (kFileOccupied) while someone has the volume open for writing. A `gateway` is not
    refused because of itself, silent gateways or clients that have not written yet, nor because of
    any gateway if the export has a `floating` address."""
    for record in of_file(txn, found.info.id):
        if gateway and (
            _yields_to(record, gateway, clock) or (floating and record.process.gateway)
        ):
            continue
        if is_live(record, clock) and _is_writer(record, found.info):
            raise RefusalError(
                ns.kFileOccupied, f"{found.path} is open for writing at {record.client}"
            )


def opened_before(
    txn: Transaction, found: Found, session_id: str, clock: Clock
) -> st.SessionRecord | None:
    """The session that an earlier try of an opening has begun, with a new lease."""
    if not session_id:
        return None
    if not re.fullmatch("[0-9a-f]{32}", session_id):
        raise RefusalError(ns.kParaError, "a session ID must have 32 hexadecimal digits")
    record = lookup(txn, found.info.id, session_id)
    if record is None or not is_live(record, clock) or record.snapshot != _snapshot_of(found.info):
        return None
    if record.number not in (0, found.info.lastOpening):
        return None  # the client takes its number from the volume's record, so it needs a new one
    keep(txn, record, clock)
    return record


def begin(
    txn: Transaction,
    found: Found,
    client: str,
    clock: Clock,
    session_id: str = "",
    *,
    numbered: bool = False,
    process: ns.ClientProcess | None = None,
    watches: bool = False,
) -> st.SessionRecord:
    """Opens a session; ``numbered``: one that may write later, unless it is a snapshot. Refuses
    kFileOccupied when the volume has too many."""
    records = of_file(txn, found.info.id)
    if len(records) >= SESSIONS_PER_FILE_MAX:
        writers = _followed_writers(records)
        stale = [
            r
            for r in records
            if not is_live(r, clock) and r.session_id not in writers and not _owns(txn, r)
        ]
        if not stale:
            raise RefusalError(
                ns.kFileOccupied,
                f"{found.path} has reached the limit of {SESSIONS_PER_FILE_MAX} open sessions",
            )
        end(txn, min(stale, key=lambda r: expires_us(r, clock)))
    record = st.SessionRecord(
        session_id=session_id or secrets.token_hex(16),
        file_id=found.info.id,
        path=found.path,
        client=client,
        created_us=clock.date_us,
        expires_us=clock.now_us + clock.lease_us,
        run=clock.run,
        lease_us=clock.lease_us,
        number=epochs.number(txn, found.info) if numbered and not is_snapshot(found.info) else 0,
        process=process,
        snapshot=_snapshot_of(found.info) or None,
        watches=watches or None,
        rewrites=found.info.rewrites or None,
    )
    # libcurve omits epoch 0 from its writes, so no takeover fences it then.
    if adopts_epoch(record) and (watches or found.info.epoch):
        record.opened_epoch = found.info.epoch
    if shares(record) and not record.snapshot:
        torn.mark_pending(txn, found.info)
    put(txn, record)
    return record


def lookup(txn: Transaction, file_id: int, session_id: str) -> st.SessionRecord | None:
    return get_record(txn, Space.SESSIONS, session_key(file_id, session_id), st.SessionRecord)


def unknown_session(session_id: str, path: str) -> RefusalError:
    return RefusalError(ns.kSessionNotExist, f"{path} has no session {session_id[:64]!r}")


def find(txn: Transaction, found: Found, session_id: str) -> st.SessionRecord:
    """Refuses (kSessionNotExist) an unknown session."""
    record = lookup(txn, found.info.id, session_id)
    if record is None:
        raise unknown_session(session_id, found.path)
    return record


def keep(txn: Transaction, record: st.SessionRecord, clock: Clock) -> None:
    """Renews the lease of a session that is there."""
    before = st.SessionRecord()
    before.CopyFrom(record)
    renew(record, clock)
    if record != before:
        put(txn, record)


def refresh(
    txn: Transaction,
    found: Found,
    session_id: str,
    client: tuple[str, int],
    clock: Clock,
    *,
    numbered: bool = False,
    process: ns.ClientProcess | None = None,
    watches: bool = False,
) -> st.SessionRecord:
    """Renews the lease; ``numbered``: with a new number; ``process``: who has it now. An unknown
    session is refused (kSessionNotExist), but the empty one begins a session in the client's name.
    """
    name = session_id or anonymous_id(*client)
    record = lookup(txn, found.info.id, name)
    if record is not None and record.snapshot != _snapshot_of(found.info):
        record = None  # of one that was deleted, and had the same name
    if record is None:
        if session_id:
            raise unknown_session(session_id, found.path)
        return begin(txn, found, written(*client), clock, name)
    before = st.SessionRecord()
    before.CopyFrom(record)
    renew(record, clock)
    record.path = found.path
    record.named = _name(client)
    if numbered and not record.snapshot:
        record.number = epochs.number(txn, found.info)
    if process is not None:
        record.process.CopyFrom(process)
        record.watches = watches
        record.client = written(*client)
    if shares(record) and not record.snapshot:
        record.opened_epoch = found.info.epoch  # a process that inherits the session adopts it
    if record != before:
        put(txn, record)
    return record


def finish(
    txn: Transaction, found: Found, session_id: str, client: tuple[str, int], peer_ip: str
) -> None:
    """Closes a session. An unknown one is refused (kSessionNotExist), but not the empty one.

    CurveBS's client refreshes with the session's id and closes without. So all sessions are marked
    that may be its own; if it has the volume open a second time, its next refresh revives that.
    """
    record = lookup(txn, found.info.id, session_id or anonymous_id(*client))
    if record is not None:
        end(txn, record)
    elif not session_id:
        for record in of_file(txn, found.info.id):
            opened_at = host_of(record.client)
            record.closed = record.named == _name(client)
            if record.closed or (not record.named and opened_at == peer_ip):
                record.stale = True
                put(txn, record)
    else:
        raise unknown_session(session_id, found.path)


def end(txn: Transaction, record: st.SessionRecord) -> None:
    txn.delete(Space.SESSIONS, session_key(record.file_id, record.session_id))


def note_owner(txn: Transaction, file_id: int, epoch: int) -> None:
    """The chunkservers know of an epoch that the store does not: the session that has this number
    has taken the volume over."""
    for record in of_file(txn, file_id):
        if record.number == epoch:
            record.epoch = epoch
            put(txn, record)


def refuse_readers(txn: Transaction, info: ns.FileInfo) -> None:
    """Refuses (kFileOccupied) while somebody may read the volume who does not write: they know by
    heart where its segments are. That holds for those whose lease ran out, too: they read on. Who
    wrote before the present owner is refused by the chunkservers."""
    readers = [r for r in of_file(txn, info.id) if not r.epoch and not r.closed]
    if readers:
        raise RefusalError(
            ns.kFileOccupied, f"{full_path(txn, info)} is being read at {readers[0].client}"
        )


def follow(txn: Transaction, record: st.SessionRecord, epoch: int) -> None:
    """Notes that the session follows the volume's shared state, and writes with ``epoch`` (0: it
    does not write)."""
    if not record.follows or record.follow_epoch != epoch:
        record.follows = True
        record.follow_epoch = epoch
        put(txn, record)


def outlast_rewrites(txn: Transaction, record: st.SessionRecord, info: ns.FileInfo) -> None:
    """The session continues despite the rewrites so far, because its client allows a mix."""
    if record.rewrites != info.rewrites:
        record.rewrites = info.rewrites
        put(txn, record)


def end_all(txn: Transaction, file_id: int) -> None:
    for record in of_file(txn, file_id):
        end(txn, record)


def _owns(txn: Transaction, record: st.SessionRecord) -> bool:
    """Whether nobody else has written the volume since: its client does, also without us."""
    return (
        bool(record.epoch)
        and not record.closed
        and epochs.told(txn, record.file_id) == record.epoch
    )


def _followed_writers(records: list[st.SessionRecord]) -> set[str]:
    """The sessions of volumes' writers that act by the shared state. They do so without a lease,
    until they have closed the volume or somebody else writes it."""
    latest: dict[int, st.SessionRecord] = {}
    for record in records:
        known = latest.get(record.file_id)
        if (
            record.follow_epoch
            and not record.closed
            and (known is None or record.follow_epoch > known.follow_epoch)
        ):
            latest[record.file_id] = record
    return {record.session_id for record in latest.values()}


def sweep(txn: Transaction, clock: Clock, after: bytes = b"") -> bytes | None:
    """Marks the sessions that ran out and drops those that did so long ago, among the next ones;
    returns ``after`` for those behind them, None when there are none."""
    found = list(txn.scan(Space.SESSIONS, after=after, limit=SWEEP_STEP, skip_damaged=True))
    for _, value in found:
        record = parse(st.SessionRecord, value)
        key = (record.file_id, record.session_id)
        noted = record.stale and clock.renewals.get(key, clock.now_us + 1) > clock.now_us
        if is_forgotten(record, clock) and not _goes_on(txn, record):
            end(txn, record)
        elif not noted and not is_live(record, clock):
            record.expires_us, record.run = expires_us(record, clock), clock.run
            record.stale = True
            clock.renewals.pop(key, None)
            put(txn, record)
    if len(found) == SWEEP_STEP:
        return found[-1][0]
    # Of sessions that were closed.
    for key in [key for key, until_us in clock.renewals.items() if until_us <= clock.now_us]:
        del clock.renewals[key]
    return None


def _goes_on(txn: Transaction, record: st.SessionRecord) -> bool:
    """Whether its client may still write, without a lease. A snapshot has to know of it."""
    if _owns(txn, record):
        return True
    others = txn.scan(Space.SESSIONS, u64(record.file_id), skip_damaged=True)
    return record.session_id in _followed_writers([parse(st.SessionRecord, v) for _, v in others])


def put(txn: Transaction, record: st.SessionRecord) -> None:
    put_record(txn, Space.SESSIONS, session_key(record.file_id, record.session_id), record)
