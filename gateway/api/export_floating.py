# SPDX-License-Identifier: BSD-3-Clause
"""What an export with a floating address needs before and after its record is changed."""

import time

from gateway import cancellation
from gateway.api import export_connections
from gateway.api.export_state import ExportGateway, is_running
from gateway.base.session import Session
from gateway.errors import BusyError, ExistsError
from gateway.iscsi import floating
from gateway.iscsi.all_gateways import Choice
from gateway.iscsi.export_records import Recorded, undo
from gateway.proto.export_pb2 import ListExportsRequest
from gateway.proto.iscsi_pb2 import ExportRecord

HOLDER_PATIENCE_S = 30.0


def choose(session: Session, record: ExportRecord, address: str) -> Choice:
    reply = session.call(ListExportsRequest())
    return floating.choose(
        record,
        floating.parse(address),
        [entry.record for entry in reply.exports],
        running=[one for one in reply.gateways if is_running(one)],
        stopped=(one.gateway for one in reply.gateways if not is_running(one)),
    )


def check_change(session: Session, old: ExportRecord, new: ExportRecord) -> None:
    """Refuses a change that would take the disk or its reservation from a host."""
    if old.luns and floating.ip_of(old) != floating.ip_of(new):
        sessions = export_connections.describe(session, old.luns[0].volume).sessions
        if hosts := sorted({one.initiator for one in sessions}):
            raise BusyError(
                "hosts are logged in at the target's present portals, and would lose their disks",
                context={"target": new.iqn, "hosts": ", ".join(hosts)},
                hint="disconnect them first",
            )
    served = {lun.volume for lun in old.luns if old.floating}
    for volume in (lun.volume for lun in new.luns if new.floating and lun.volume not in served):
        registrations = export_connections.reservations(session, volume).registrations
        if any(one.target_port != floating.GROUP for one in registrations):
            raise BusyError(
                "the volume has reservation keys for ports that a floating address does not have",
                context={"volume": volume},
                hint="clear them from a host first, with Clear-ClusterDiskReservation or "
                "sg_persist --clear",
            )


def await_holder(session: Session, volume: str, done: Recorded) -> tuple[ExportGateway, ...]:
    """Waits until a gateway has the address, or none can take it. If it is new to the target and
    another device has it, the change is undone."""
    deadline = time.monotonic() + HOLDER_PATIENCE_S
    while True:
        paths = export_connections.describe(session, volume).export.gateways
        reasons = [one.reason or "" for one in paths]
        conflict = next((reason for reason in reasons if floating.IN_USE in reason), None)
        is_held = any(
            one.holds_address and floating.IN_USE not in (one.reason or "") for one in paths
        )
        if conflict and not is_held and done.changed and done.floating != done.before.floating:
            undo(session, done)
            raise ExistsError(
                conflict[conflict.index(floating.IN_USE) :],
                context={"address": done.floating},
                hint="choose an address that no device has; the export is as it was before",
            )
        is_settled = not any(reason in ("starting", "changing") for reason in reasons)
        is_settled &= not (conflict and is_held)  # it has found the holder before its report
        can_hold = any(one.state in ("serving", "being set up") for one in paths)
        if (is_settled and (is_held or not can_hold)) or time.monotonic() > deadline:
            return paths
        cancellation.sleep(0.2)
