# SPDX-License-Identifier: BSD-3-Clause
"""Refuses the changes of an export that take a disk from its hosts."""

import time
from collections.abc import Set

from gateway import cancellation
from gateway.api import export_connections, export_state
from gateway.base.session import Session
from gateway.client._requests import logins_request
from gateway.errors import BusyError
from gateway.images import block_size
from gateway.iscsi import records, rules
from gateway.iscsi.export_records import list_exports
from gateway.proto.iscsi_pb2 import ExportRecord
from gateway.volumes import namespace

PATIENCE_S = 7.0
"""Longer than the period of a gateway's reports, which an MDS of 0.7.0 cannot shorten."""
POLL_S = 0.05
REPORTS = 2
"""A gateway's report can have the previous answer of a tgtd that was slow."""
NAMED_MAX = 4

type Hosts = dict[str, set[str] | None]
"""The initiators with a session, by running gateway. None: the gateway has not reported them."""


def check_change(session: Session, change: records.Change) -> None:
    """Raises BusyError for a block size that does not suit the content, and if a host that is
    logged in would lose its disk or the right to write it, also through the end of a sharing."""
    if change.shared is False and not change.read_only:
        export_connections.check_exclusive(session, change.volume)
    if change.block_size is not None:
        block_size.check_change(session, change.volume, change.block_size)
    record = records.choose((entry.record for entry in list_exports(session)[1]), change)
    if not record.luns:
        return
    alters_lun = any(
        change.block_size not in (None, lun.block_size or 512)
        or change.lun not in (None, lun.lun)
        or (change.read_only and not lun.read_only)
        for lun in record.luns
        if lun.volume == change.volume
    )
    path = next((u.volume for u in record.luns if u.volume == change.volume), record.luns[0].volume)
    allowed = {rules.check_initiator_name(name) for name in change.acl or ()}
    if alters_lun or (change.chap and not record.chap_user):  # the first secret ends all sessions
        check_removal(session, path, None)
    elif allowed and not (record.acl and allowed.issuperset(record.acl)):
        check_removal(session, path, None, spared=allowed)


def check_removal(
    session: Session, path: str, gateway: str | None, spared: Set[str] = frozenset()
) -> None:
    """Raises BusyError if a host other than the `spared` ones would lose the volume, or its last
    path with `gateway`."""
    record = records.find((entry.record for entry in list_exports(session)[1]), path)
    if record is None:
        return
    names = {one.gateway for one in record.gateways}
    if gateway is not None and gateway not in names:
        return  # the removal refuses this
    staying = set() if gateway is None else names - {gateway}
    hosts = _current_hosts(session, record, path)
    if record.floating and staying & hosts.keys():
        return  # the hosts follow the address
    leaving = {name: found for name, found in hosts.items() if name not in staying}
    kept = {host for name in staying for host in hosts.get(name) or ()} | spared
    if lost := sorted({host for found in leaving.values() for host in found or ()} - kept):
        more = f" and {len(lost) - NAMED_MAX} more" * (len(lost) > NAMED_MAX)
        raise BusyError(
            f"gateway {gateway} is a host's only path to {path}"
            if staying
            else f"this would take {path} from a host that is logged in",
            context={"by": ", ".join(lost[:NAMED_MAX]) + more},
            hint=f"{'connect it to another gateway' if staying else 'log it out'} first, or take "
            "the disk offline there and use --force",
        )
    if unknown := sorted(name for name, found in leaving.items() if found is None):
        raise BusyError(
            f"gateway {unknown[0]} has not reported which hosts use {path}",
            hint="try again, or take the disk offline on its hosts and use --force",
        )


def _current_hosts(session: Session, record: ExportRecord, path: str) -> Hosts:
    """Has the gateways report. One that is down, or cannot reach the MDS, is omitted."""
    names, deadline = {one.gateway for one in record.gateways}, time.monotonic() + PATIENCE_S
    request = logins_request(path)
    request.refresh = True
    since_s, rounds = time.monotonic(), 0
    while True:
        elapsed_ms = (time.monotonic() - since_s) * 1000
        reports = [one for one in session.call(request).gateways if one.gateway in names]
        running = [one for one in reports if export_state.is_running(one)]
        hosts: Hosts = {one.gateway: set() for one in running}
        for report in running:
            for target in (one for one in report.targets if one.iqn == record.iqn):
                found = {one.initiator.lower() for one in target.logins.sessions}
                hosts[report.gateway] = found if target.HasField("logins") else None
        if all(one.heard_ms_ago < elapsed_ms for one in running):
            since_s, rounds = time.monotonic(), rounds + 1
        # An MDS that has just started lacks reports, but knows that the volume is open.
        is_early = len(reports) < len(names) and bool(namespace.clients(session, path))
        is_known = rounds >= REPORTS and None not in hosts.values()
        if ((is_known or not running) and not is_early) or time.monotonic() > deadline:
            return hosts
        cancellation.sleep(max(POLL_S, elapsed_ms / 4000))
