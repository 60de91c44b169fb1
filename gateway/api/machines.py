# SPDX-License-Identifier: BSD-3-Clause
"""The machines of a cluster, and the reports about their disks."""

from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor

from gateway.api.export_state import is_running
from gateway.base.session import Session
from gateway.daemon import smart
from gateway.errors import NotFoundError
from gateway.health import health, machines
from gateway.health.machines import Machine
from gateway.health.switch_off import Survey
from gateway.proto.devices_pb2 import RecordDisksRequest
from gateway.proto.export_pb2 import GatewayReport, ListExportsRequest
from gateway.proto.iscsi_pb2 import ExportLun, ExportRecord
from gateway.rpc import resolve
from gateway.rpc.endpoint import host_of


def survey(session: Session) -> Survey:
    status = health.status(session)
    if status.not_fit:
        return Survey(status)
    exports = session.call(ListExportsRequest())
    gateways = [*filter(is_running, exports.gateways)]
    records = _reported(gateways) | {one.record.iqn: one.record for one in exports.exports}
    copysets = session.run(lambda mds: mds.list_copysets())
    return Survey(status, copysets, [*records.values()], gateways)


def _reported(gateways: Iterable[GatewayReport]) -> dict[str, ExportRecord]:
    """Stands in for the exports of other owners, which the MDS does not list."""
    records: dict[str, ExportRecord] = {}
    for gateway in gateways:
        for target in gateway.targets:
            luns = [ExportLun(lun=one.lun, volume=target.iqn) for one in target.luns[:1]]
            record = records.setdefault(target.iqn, ExportRecord(iqn=target.iqn, luns=luns))
            record.gateways.add(gateway=gateway.gateway)
            if target.HasField("held_s"):
                record.floating = "unknown"
    return records


def list_machines(session: Session) -> list[Machine]:
    """Needs the role admin or monitor."""
    return machines.describe(survey(session))


def get_machine(session: Session, name: str) -> Machine:
    """Raises NotFoundError."""
    found = list_machines(session)
    for machine in sorted(found, key=lambda one: one.name != name):
        if machine.name.lower() == name.lower():
            return machine
    names = ", ".join(one.name for one in found)
    raise NotFoundError(f"there is no machine {name}; there are: {names}")


def report_disks(session: Session) -> None:
    """Tells the MDS about the disks of the chunkservers that run on this machine. Needs root."""
    online = (one for one in session.status().chunkservers if one.online and one.address)
    own = [one for one in online if resolve.is_own(host_of(one.address) or "127.0.0.1")]
    # One call for each disk, so that a disk that hangs delays no other.
    with ThreadPoolExecutor(len(own) or 1) as pool:
        list(pool.map(lambda one: _report(session, one.id, one.data_directory), own))


def _report(session: Session, chunkserver: int, data: str) -> None:
    session.call(RecordDisksRequest(disks=[smart.inspect(chunkserver, data)]))
