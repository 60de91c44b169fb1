# SPDX-License-Identifier: BSD-3-Clause
"""Refuses the changes of an export that take a disk from its hosts."""

import time
from collections.abc import Sequence, Set

from gateway import cancellation
from gateway.api import export_connections, export_state
from gateway.base.session import Session
from gateway.client._requests import logins_request
from gateway.errors import BusyError, InvalidArgumentError, UnsupportedError
from gateway.images import block_size
from gateway.iscsi import accounts, records, rules
from gateway.iscsi.export_records import list_exports
from gateway.proto.export_pb2 import TargetLogins
from gateway.proto.iscsi_pb2 import ExportRecord
from gateway.volumes import namespace

PATIENCE_S = 7.0
"""Longer than the period of a gateway's reports, which an MDS of 0.7.0 cannot shorten."""
POLL_S = 0.05
REPORTS = 2
"""A gateway's report can have the previous answer of a tgtd that was slow."""
NAMED_MAX = 4

type Hosts = dict[str, Sequence[TargetLogins.Session] | None]
"""The sessions, by running gateway. None: the gateway has not reported them."""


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
    is_first_secret = (change.chap or change.add_chap) and not record.chap_user  # ends all sessions
    if alters_lun or is_first_secret:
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
    kept = {one.initiator.lower() for name in staying for one in hosts.get(name) or ()} | spared
    if lost := {one.initiator.lower() for found in leaving.values() for one in found or ()} - kept:
        raise BusyError(
            f"gateway {gateway} is a host's only path to {path}"
            if staying
            else f"this would take {path} from a host that is logged in",
            context={"by": _named(lost)},
            hint=f"{'connect it to another gateway' if staying else 'log it out'} first, or take "
            "the disk offline there and use --force",
        )
    _check_reported(leaving, path)


def check_accounts(session: Session, old: ExportRecord, new: ExportRecord, *, whole: bool) -> None:
    """Raises BusyError if a host that is logged in could not log in again. `whole`: the new
    accounts were given in place of all old ones, of which the caller may know only one."""
    users, mutual = accounts.withdrawn(old, new), accounts.withdraws_mutual(old, new)
    if not (users or mutual):
        return
    dropped = accounts.of(old).keys() - accounts.of(new).keys()
    if whole and old.more_accounts and dropped:
        raise InvalidArgumentError(
            "--chap would remove the target's other CHAP accounts",
            context={"accounts": _named(dropped)},
            hint="add or change one account with --add-chap, or keep only this one with --force",
        )
    path = old.luns[0].volume
    hosts = _current_hosts(session, old, path)
    lost = {
        one.initiator.lower()
        for found in hosts.values()
        for one in found or ()
        # A gateway of 0.7.0 does not report the account.
        if not one.chap_user or one.chap_user in users or (mutual and one.mutual)
    }
    if lost:
        raise BusyError(
            "a host that is logged in uses this CHAP account, and would lose its disks at the "
            "next failover",
            context={"by": _named(lost), "target": old.iqn},
            hint="add another account with --add-chap and log the host in with it, or use --force"
            if users and new.chap_user
            else "log the host out first, or use --force",
        )
    _check_reported(hosts, path)


def check_releases(session: Session, old: ExportRecord, new: ExportRecord, *, force: bool) -> None:
    """Refuses several accounts while an MDS or one of the target's gateways runs 0.7.0. `force`
    assumes that those that do not respond are upgraded."""
    checked = {one.gateway for one in old.gateways if old.more_accounts}
    gateways = {one.gateway for one in new.gateways} - checked
    if not (new.more_accounts and gateways):
        return
    servers = session.run(lambda mds: mds.servers())
    daemons = session.run(lambda mds: mds.daemons())
    knows = {
        f"{'the MDS at' if one.kind == 'mds' else 'gateway'} {one.name}": one.installation
        for one in daemons
        if one.kind == "mds" or (one.kind == "iscsi" and one.name in gateways)
    }
    if outdated := {name for name, found in knows.items() if not found.knows_accounts}:
        raise UnsupportedError(
            f"several CHAP accounts need Copygate 0.8.0 on {_named(outdated)}",
            hint="finish the upgrade first; `copygate machine list` shows the versions",
        )
    silent = {f"gateway {name}" for name in gateways} - knows.keys()
    silent |= {f"the MDS at {a}" for a, role in servers.items() if role not in ("leads", "follows")}
    if silent and not force:
        raise BusyError(
            f"several CHAP accounts need Copygate 0.8.0, and {_named(silent)} did not respond",
            hint="start it first, or use --force if it is upgraded",
        )


def _named(names: Set[str]) -> str:
    more = f" and {len(names) - NAMED_MAX} more" * (len(names) > NAMED_MAX)
    return ", ".join(sorted(names)[:NAMED_MAX]) + more


def _check_reported(hosts: Hosts, path: str) -> None:
    if unknown := sorted(name for name, found in hosts.items() if found is None):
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
        hosts: Hosts = {one.gateway: () for one in running}
        for report in running:
            for target in (one for one in report.targets if one.iqn == record.iqn):
                found = target.logins.sessions
                hosts[report.gateway] = found if target.HasField("logins") else None
        if all(one.heard_ms_ago < elapsed_ms for one in running):
            since_s, rounds = time.monotonic(), rounds + 1
        # An MDS that has just started lacks reports, but knows that the volume is open.
        is_early = len(reports) < len(names) and bool(namespace.clients(session, path))
        is_known = rounds >= REPORTS and None not in hosts.values()
        if ((is_known or not running) and not is_early) or time.monotonic() > deadline:
            return hosts
        cancellation.sleep(max(POLL_S, elapsed_ms / 4000))
