# SPDX-License-Identifier: BSD-3-Clause
"""Changes the MDS's records of iSCSI exports."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

from gateway.base.session import Session
from gateway.client._requests import get_former_export
from gateway.errors import BusyError, ExistsError, NotFoundError
from gateway.images.block_size import detect_unrecorded
from gateway.iscsi import accounts, floating, records, rules
from gateway.iscsi.all_gateways import Choice
from gateway.iscsi.records import Change, Surroundings
from gateway.proto import export_pb2 as ex
from gateway.proto.iscsi_pb2 import ExportRecord
from gateway.volumes import namespace

# Another client may change a record between reading and writing it.
CHANGE_TRIES = 5


@dataclass(frozen=True, slots=True)
class Recorded:
    """The result of a change. `lun_reused`: the LUN has just passed from another volume."""

    iqn: str
    revision: int
    changed: bool
    lun: int
    gateway: str
    """The gateway that was set; otherwise the local one if it serves the target, or the first."""
    lun_reused: bool = False
    detected_block_size: int | None = None
    choice: Choice | None = None
    floating: str = ""
    chap_users: tuple[str, ...] = ()
    before: ExportRecord = field(default_factory=ExportRecord, repr=False)
    """The record before the change, with its secrets. Without LUNs if there was none."""


def list_exports(session: Session) -> tuple[int, Sequence[ex.ExportEntry]]:
    """The revision of all exports, and the caller's, without secrets."""
    reply = session.call(ex.ListExportsRequest())
    return reply.revision, reply.exports


def former_export(session: Session, path: str, *, as_before: bool) -> ExportRecord | None:
    """The settings that a new export of the volume would take from its last one."""
    return session.run(lambda mds: get_former_export(mds, path, as_before=as_before))


def _get(session: Session, iqn: str) -> ex.ExportEntry:
    return session.run(lambda mds: mds.get_export(iqn))


def _put(
    session: Session,
    record: ExportRecord,
    revision: int,
    choose_lun_of: str | None = None,
    *,
    refuse_reuse: bool = False,
) -> ex.PutExportResponse:
    return session.run(
        lambda mds: mds.change_export(record, revision, choose_lun_of, refuse_reuse=refuse_reuse)
    )


def _delete(session: Session, iqn: str, revision: int) -> None:
    session.run(lambda mds: mds.delete_export(iqn, revision))


def _check_revision(entry: ex.ExportEntry | None, seen: int | None) -> None:
    """A revision belongs to one state of one target, so it also identifies the target."""
    if seen is not None and (entry is None or entry.revision != seen):
        raise NotFoundError(
            f"the export was {'changed' if entry else 'removed'} in the meantime",
            hint="reload the export, and repeat the change if it still applies",
        )


def put_change(
    session: Session,
    change: Change,
    *,
    as_before: bool = False,
    only_new: bool = False,
    around: Surroundings | None = None,
    if_revision: int | None = None,
    choose_gateways: Callable[[ExportRecord], Choice | None] | None = None,
    fixed_portals: bool = False,
    refuse_reuse: bool = False,
    check: Callable[[ExportRecord, ExportRecord], None] = lambda _old, _new: None,
) -> Recorded:
    """Records a change. A new export takes omitted settings from the volume's last one.

    `choose_gateways` adds gateways to the target in the same change. `check` may refuse the step
    from the old record to the new one. With `fixed_portals`, or a gateway or portals in the change,
    the last export's floating address returns only with `as_before`.
    """
    wanted, around = change, around or Surroundings()
    for attempt in range(CHANGE_TRIES):
        revision, entries = list_exports(session)
        shown = [entry.record for entry in entries]
        is_new = records.find(shown, wanted.volume) is None
        former = former_export(session, wanted.volume, as_before=as_before) if is_new else None
        if as_before and is_new and (former is None or not former.iqn):
            raise NotFoundError(f"the MDS knows no earlier export of {wanted.volume}")
        change = wanted if former is None else records.resumed(wanted, former)
        detected = None
        if is_new and change.block_size is None:
            detected = detect_unrecorded(session, change.volume)
            change = replace(change, block_size=detected)
        if only_new and is_new and not change.iqn:  # a taken default name is reported
            change = replace(change, iqn=rules.default_target_name(change.volume))
        chosen = records.choose(shown, change)
        known = next((entry for entry in entries if entry.record.iqn == chosen.iqn), None)
        if known and only_new:
            volumes = ", ".join(lun.volume for lun in known.record.luns)
            raise ExistsError(
                f"the target {chosen.iqn} already exports {volumes}",
                hint="choose another target name" if is_new else "",
            )
        full = _get(session, chosen.iqn) if known else None
        _check_revision(full, if_revision)
        if full is not None and former is not None and not wanted.iqn:
            records.check_rejoin(former, full.record)
        record = full.record if full is not None else chosen
        if full is None and former is not None and (as_before or former.iqn == record.iqn):
            is_fixed = bool(fixed_portals or wanted.gateway or wanted.portals)
            record = _restored(former, record.iqn, may_float=as_before or not is_fixed)
        others = [other for other in shown if other.iqn != record.iqn]
        choice = choose_gateways(record) if choose_gateways else None
        if choice is None:
            change = replace(change, gateway=records.choose_gateway(record, change, around))
        new = records.changed(_with_gateways(record, choice, change, others), change, others)
        names = [entry.gateway for entry in new.gateways]
        gateway = change.gateway or next((n for n in names if n == around.local), names[0])
        number = next(lun.lun for lun in new.luns if lun.volume == change.volume)
        if full is not None and new == record:
            return Recorded(
                record.iqn,
                revision,
                changed=False,
                lun=number,
                gateway=gateway,
                choice=choice,
                floating=new.floating,
                chap_users=tuple(accounts.of(new)),
            )
        before = full.record if full is not None else ExportRecord()
        check(before, new)
        automatic = change.lun is None and records.find([record], change.volume) is None
        try:
            expected = full.revision if full else 0
            done = _put(
                session,
                new,
                expected,
                change.volume if automatic else None,
                refuse_reuse=refuse_reuse,
            )
            number = done.chosen_lun if done.HasField("chosen_lun") else number
            reused = number in done.reused_luns
            return Recorded(
                record.iqn,
                done.revision,
                changed=True,
                lun=number,
                gateway=gateway,
                lun_reused=reused,
                detected_block_size=detected,
                choice=choice,
                floating=new.floating,
                chap_users=tuple(accounts.of(new)),
                before=before,
            )
        except BusyError:
            if attempt + 1 == CHANGE_TRIES:
                raise
    raise AssertionError("the loop returns or raises")


def _restored(former: ExportRecord, iqn: str, *, may_float: bool) -> ExportRecord:
    """Turns a volume's last export into a target without LUNs."""
    former.iqn = iqn
    del former.luns[:]
    if former.floating and not may_float:
        former.ClearField("floating")
        del former.gateways[:]
    return former


def _with_gateways(
    record: ExportRecord, choice: Choice | None, change: Change, others: Sequence[ExportRecord]
) -> ExportRecord:
    if choice and choice.floating:
        return floating.applied(record, choice)
    for name, portals in choice.portals.items() if choice else ():
        path = replace(change, gateway=name, portals=portals, allow_remote=True)
        record = records.changed(record, path, others)
    return record


def undo(session: Session, done: Recorded) -> None:
    """Restores the record. Raises BusyError if another client has changed it since."""
    if done.before.luns:
        _put(session, done.before, done.revision)
    else:
        _delete(session, done.iqn, done.revision)


def remove_export(
    session: Session,
    path: str,
    gateway: str | None,
    if_id: int | None = None,
    if_revision: int | None = None,
) -> tuple[str | None, int]:
    """Takes an export back; returns its target's name, None if there was none.

    `if_id` is checked after the record has been read. An exported volume loses its name only with
    a new revision of that record, so the check still holds if the MDS accepts the change.
    """

    def check_id() -> None:
        if if_id is not None:
            namespace.check_id(namespace.find(session, path), path, if_id)

    for attempt in range(CHANGE_TRIES):
        revision, entries = list_exports(session)
        known = records.find((entry.record for entry in entries), path)
        if known is None:
            check_id()
            for entry in entries:
                if entry.damaged:  # it may have the volume: says how to mend it
                    _get(session, entry.record.iqn)
            return None, revision
        try:
            full = _get(session, known.iqn)
            check_id()
            _check_revision(full, if_revision)
            if records.find([full.record], path) is None:
                raise BusyError(f"another client is changing the export {known.iqn}")
            left = records.without(full.record, path, gateway)
            if left is None:
                _delete(session, known.iqn, full.revision)
            else:
                floating.check_holder_remains(left, (entry.record for entry in entries))
                _put(session, left, full.revision)
            return known.iqn, list_exports(session)[0]
        except BusyError:
            if attempt + 1 == CHANGE_TRIES:
                raise
    raise AssertionError("the loop returns or raises")
