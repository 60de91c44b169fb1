# SPDX-License-Identifier: BSD-3-Clause
"""The records of iSCSI exports: what the gateways shall serve. Changed by compare-and-set, followed
by a long poll.

The server judges a record's size and shape, and that its volumes are there, are the caller's, and
are exported by this target alone: two would take a volume from each other. An exported volume can
be renamed, and the record follows; it cannot be deleted or given away. What else is safe is decided
by the command that makes the record and again by the gateway that serves it.
"""

import asyncio
import copy
import math
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Any

from gateway import releases
from gateway.health.paths import SILENCE_S
from gateway.mds.copysets import identity
from gateway.mds.shared import lun_history
from gateway.mds.shared.portal_checks import PortalChecks
from gateway.mds.store import (
    Space,
    Transaction,
    add_u64,
    get_record,
    get_u64,
    parse,
    put_record,
    u64,
)
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import (
    block_sizes,
    exported,
    former_exports,
    hosts,
    states,
    tree,
)
from gateway.mds.volumes.rules import Caller
from gateway.proto import export_pb2 as ex
from gateway.proto import iscsi_pb2
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.volume_rules import Operation

EXPORTS_MAX = 1024
RECORD_MAX = 32 << 10
IQN_MAX = 223
WAIT_MAX_MS = 10_000
GATEWAYS_MAX = 1024
IGNORES_ACCOUNTS = "it admits only the first CHAP account; upgrade the gateway"


def _entry(stored: st.StoredExport) -> ex.ExportEntry:
    record = parse(iscsi_pb2.ExportRecord, stored.record)
    return ex.ExportEntry(record=record, owner=stored.owner, revision=stored.revision)


def listing(txn: Transaction, caller: Caller) -> ex.ListExportsResponse:
    """The caller's exports, without secrets; and the names of those whose records are damaged: who
    serves them goes on."""
    revision = get_u64(txn, Space.COUNTERS, exported.REVISION)
    response = ex.ListExportsResponse(
        statusCode=ns.kOK, revision=revision, cluster_uuid=identity.cluster_uuid(txn)
    )
    sound = set()
    for key, value in txn.scan(Space.EXPORTS, skip_damaged=True):
        sound.add(key)
        stored = parse(st.StoredExport, value)
        if caller.may_use(stored.owner):
            entry = _entry(stored)
            entry.record.ClearField("chap_secret")
            entry.record.ClearField("mutual_secret")
            for account in entry.record.more_accounts:
                account.ClearField("secret")
            response.exports.append(entry)
    if len(sound) < txn.count(Space.EXPORTS):
        indexed = {key[8:] for key, _ in txn.scan(Space.EXPORTED_FILES, skip_damaged=True)}
        for key in sorted(indexed - sound):
            entry = response.exports.add(owner="", revision=0, damaged=True)
            entry.record.iqn = key.decode()
    return response


def _keep_export_of(response: ex.ListExportsResponse, path: str) -> None:
    for index in reversed(range(len(response.exports))):
        entry = response.exports[index]
        if not entry.damaged and all(lun.volume != path for lun in entry.record.luns):
            del response.exports[index]


def _mark_ignored_accounts(report: ex.GatewayReport, exports: Iterable[ex.ExportEntry]) -> None:
    """A gateway of 0.7.0 would refuse some hosts at the next failover, and does not know it."""
    several = {entry.record.iqn for entry in exports if entry.record.more_accounts}
    for target in report.targets:
        if target.iqn in several:
            target.reason = IGNORES_ACCOUNTS


def _for_status(report: ex.GatewayReport) -> ex.GatewayReport:
    """A path that ignores accounts counts as down. The gateways are not told so, because two such
    gateways would keep taking the LUN from each other."""
    if all(target.reason != IGNORES_ACCOUNTS for target in report.targets):
        return report
    shown = copy.deepcopy(report)
    for target in shown.targets:
        if target.reason == IGNORES_ACCOUNTS:
            target.serving, target.open_portals = False, 0
    return shown


def drop_orphans(txn: Transaction) -> None:
    """Exports whose records were removed hold their volumes no more."""
    for key, _ in txn.scan(Space.EXPORTED_FILES):
        if txn.get(Space.EXPORTS, key[8:]) is None:
            txn.delete(Space.EXPORTED_FILES, key)


def _find(txn: Transaction, caller: Caller, iqn: str) -> st.StoredExport | None:
    """Refuses (kOwnerAuthFail) one that is somebody else's."""
    stored = get_record(txn, Space.EXPORTS, iqn.encode(), st.StoredExport)
    if stored is not None and not caller.may_use(stored.owner):
        raise RefusalError(ns.kOwnerAuthFail, f"the export {iqn} does not belong to {caller.owner}")
    return stored


def lookup(txn: Transaction, caller: Caller, iqn: str) -> ex.ExportEntry:
    """An export with its secrets. Refuses kFileNotExists."""
    stored = _find(txn, caller, iqn)
    if stored is None:
        raise RefusalError(ns.kFileNotExists, f"there is no export {iqn[:IQN_MAX]}")
    return _entry(stored)


def _check(record: iscsi_pb2.ExportRecord, data: bytes) -> None:
    numbers = [lun.lun for lun in record.luns]
    gateways = [gateway.gateway for gateway in record.gateways]
    if not 1 <= len(record.iqn.encode()) <= IQN_MAX:
        raise RefusalError(ns.kParaError, f"a target name must have 1 to {IQN_MAX} characters")
    if len(data) > RECORD_MAX:
        raise RefusalError(
            ns.kParaError, f"the record of {record.iqn} is longer than {RECORD_MAX} bytes"
        )
    if len(set(numbers)) != len(numbers) or len(set(gateways)) != len(gateways):
        raise RefusalError(
            ns.kParaError, f"the record of {record.iqn} names a LUN or a gateway twice"
        )


def _conflict(iqn: str, stored: st.StoredExport | None) -> RefusalError:
    what = f"is now at revision {stored.revision}" if stored is not None else "does not exist"
    return RefusalError(
        ns.kSharedStateConflict, f"the export {iqn} {what}: another client changed it concurrently"
    )


def _resolve(
    txn: Transaction,
    caller: Caller,
    record: iscsi_pb2.ExportRecord,
    stored: st.StoredExport | None,
) -> list[int]:
    """The id of each LUN's volume. One that the stored record has already is not looked up again.

    Refuses what tree.find_open_to_reads does, a snapshot that is to be written, and kFileOccupied
    when another target, or another LUN, exports the same.
    """
    known = {}
    if stored is not None:
        old = parse(iscsi_pb2.ExportRecord, stored.record)
        known = dict(zip((lun.volume for lun in old.luns), stored.file_ids, strict=True))
    ids: list[int] = []
    paths: set[str] = set()
    for lun in record.luns:
        path, file_id = exported.path_of(lun), known.get(lun.volume, 0)
        if not file_id:
            found = tree.find_open_to_reads(txn, path, caller)
            states.check(txn, found, Operation.EXPORT)
            info, file_id = found.info, found.info.id
            if (tree.is_snapshot(info) or info.link.HasField("snapshotId")) and not lun.read_only:
                raise RefusalError(
                    ns.kParaError, f"{path} is a snapshot and can only be exported read-only"
                )
        where = record.iqn if path in paths else exported.exporting(txn, file_id).get(path)
        if path in paths or where not in (None, record.iqn):
            raise RefusalError(
                ns.kFileOccupied,
                f"{lun.volume} is already exported by {where}, and two exports would fence each "
                "other; unexport it there first",
            )
        ids.append(file_id)
        paths.add(path)
    return ids


def _index(txn: Transaction, iqn: str, before: Iterable[int], after: Iterable[int]) -> None:
    for file_id in before:
        txn.delete(Space.EXPORTED_FILES, u64(file_id) + iqn.encode())
    for file_id in after:
        txn.put(Space.EXPORTED_FILES, u64(file_id) + iqn.encode(), b"")


def _forget_hosts(
    txn: Transaction, stored: st.StoredExport, new: iscsi_pb2.ExportRecord | None
) -> None:
    """Of the volumes that the new record no longer has."""
    kept = {lun.volume for lun in new.luns} if new is not None else ()
    luns = parse(iscsi_pb2.ExportRecord, stored.record).luns
    for lun, file_id in zip(luns, stored.file_ids, strict=True):
        if lun.volume not in kept and not lun.read_only:
            hosts.forget_outdated(txn, file_id)


def fill_file_ids(txn: Transaction) -> None:
    """Schema 1 to 2: records had no ids of their volumes, and nobody saw to it that these exist.
    One that is gone has the id 0 until the record is changed."""
    for key, value in txn.scan(Space.EXPORTS):
        stored = parse(st.StoredExport, value)
        record = parse(iscsi_pb2.ExportRecord, stored.record)
        del stored.file_ids[:]
        for lun in record.luns:
            try:
                found = tree.find_volume(txn, exported.path_of(lun), None)
            except RefusalError:
                stored.file_ids.append(0)
            else:
                stored.file_ids.append(found.info.id)
        _index(txn, record.iqn, (), filter(None, stored.file_ids))
        put_record(txn, Space.EXPORTS, key, stored)


def _identify(
    txn: Transaction, record: iscsi_pb2.ExportRecord, stored: st.StoredExport | None
) -> None:
    """Sets the UUID of each added volume. The others keep theirs, or stay without one: a change
    would make the gateways reopen them."""
    before = parse(iscsi_pb2.ExportRecord, stored.record).luns if stored is not None else ()
    known = {lun.volume: lun.uuid for lun in before}
    for lun in record.luns:
        lun.ClearField("uuid")
        if uuid := known[lun.volume] if lun.volume in known else lun_history.uuid_of(txn, lun):
            lun.uuid = uuid


def _apply_block_sizes(
    txn: Transaction, record: iscsi_pb2.ExportRecord, stored: st.StoredExport | None
) -> None:
    before = parse(iscsi_pb2.ExportRecord, stored.record).luns if stored is not None else ()
    known = {lun.volume: lun for lun in before}
    for lun in record.luns:
        block_sizes.export(txn, lun, known.get(lun.volume))


def _former(
    txn: Transaction, caller: Caller, request: ex.GetExportRequest
) -> iscsi_pb2.ExportRecord | None:
    """The volume's block size may have changed since its last export."""
    record = former_exports.lookup(txn, caller, request.former_of, as_before=request.as_before)
    if record is not None and (lun := record.luns[0]).block_size:
        info = tree.find_readable(txn, request.former_of, caller).info
        lun.block_size = block_sizes.of(txn, info) or lun.block_size
    return record


def put(txn: Transaction, caller: Caller, request: ex.PutExportRequest) -> ex.PutExportResponse:
    """Makes or replaces an export if its revision is the expected one."""
    record = iscsi_pb2.ExportRecord()
    record.CopyFrom(request.record)
    _check(record, record.SerializeToString())
    if record.more_accounts and not request.knows_accounts:
        # It would take the first account for the only one, and leave the others valid.
        raise RefusalError(
            ns.kParaError, f"{record.iqn} has several CHAP accounts; upgrade this program first"
        )
    stored = _find(txn, caller, record.iqn)
    if (stored.revision if stored is not None else 0) != request.expected_revision:
        raise _conflict(record.iqn, stored)
    if stored is None:
        txn.require_space()
        if txn.count(Space.EXPORTS) >= EXPORTS_MAX:
            raise RefusalError(
                ns.kParaError, f"the limit of {EXPORTS_MAX} exports has been reached"
            )
    response = ex.PutExportResponse(statusCode=ns.kOK)
    history = lun_history.load(txn, record.iqn, stored)
    _identify(txn, record, stored)
    if added := next((lun for lun in record.luns if lun.volume == request.choose_lun_of), None):
        response.chosen_lun = added.lun = lun_history.choose(history, record, added)
        record.luns.sort(key=lambda lun: lun.lun)
    file_ids = _resolve(txn, caller, record, stored)
    _apply_block_sizes(txn, record, stored)
    if stored is not None:
        former_exports.remember(txn, stored, record)
        _forget_hosts(txn, stored, record)
    _index(txn, record.iqn, stored.file_ids if stored is not None else (), file_ids)
    revision = add_u64(txn, Space.COUNTERS, exported.REVISION, 1)
    owner = stored.owner if stored is not None else caller.owner
    data = record.SerializeToString()
    new = st.StoredExport(owner=owner, revision=revision, record=data, file_ids=file_ids)
    put_record(txn, Space.EXPORTS, record.iqn.encode(), new)
    earlier = dict(history)
    lun_history.update(txn, history, record)
    lun_history.save(txn, record.iqn, history, revision)
    response.reused_luns.extend(n for n, uuid in earlier.items() if history[n] != uuid)
    if request.refuse_reuse and response.reused_luns:
        raise RefusalError(
            ns.kFileOccupied,
            f"another volume had LUN {response.reused_luns[0]} of {record.iqn}, and its hosts "
            "could write to this one; omit --lun, or remove the old disk from them and use --force",
        )
    response.revision = revision
    return response


def delete(txn: Transaction, caller: Caller, iqn: str, expected_revision: int) -> None:
    """Removes an export if its revision is the expected one. Refuses kFileNotExists."""
    lookup(txn, caller, iqn)
    stored = _find(txn, caller, iqn)
    if stored is None or stored.revision != expected_revision:
        raise _conflict(iqn, stored)
    former_exports.remember(txn, stored, None)
    _forget_hosts(txn, stored, None)
    _index(txn, iqn, stored.file_ids, ())
    txn.delete(Space.EXPORTS, iqn.encode())
    revision = add_u64(txn, Space.COUNTERS, exported.REVISION, 1)
    lun_history.save(txn, iqn, lun_history.load(txn, iqn, stored), revision)


class Exports:
    """The methods of ExportService; they raise RefusalError and StorageError.

    ``run`` runs a transaction, ``caller_of`` tells who makes a request. All on one event loop.
    """

    def __init__(
        self,
        run: Callable[[Callable[[Transaction], Any]], Awaitable[Any]],
        caller_of: Callable[[Any], Caller],
    ) -> None:
        self._run = run
        self._caller_of = caller_of
        self._changed = asyncio.Event()
        self._closed = False
        self._refreshes = 0
        self._checks = PortalChecks(lambda: self.changed({}))
        self._gateways: dict[str, tuple[float, ex.GatewayReport]] = {}
        """When each was heard last, and what it said."""

    def close(self) -> None:
        """The server stops: who waits is answered, now and from now on."""
        self._closed = True
        self._changed.set()

    async def list(self, request: ex.ListExportsRequest) -> ex.ListExportsResponse:
        """Answers at once if the revision is not the known one, else when it changes or the wait
        is over."""
        caller = self._caller_of(request)
        loop = asyncio.get_running_loop()
        deadline = loop.time() + min(request.wait_ms, WAIT_MAX_MS) / 1000
        if request.HasField("report"):
            self._hear(request.report, loop.time())
        if request.refresh:
            self._refreshes += 1
            self.changed({})
        refreshes = self._refreshes
        while True:
            changed = self._changed
            response: ex.ListExportsResponse = await self._run(partial(listing, caller=caller))
            if request.HasField("report") and not request.report.installation.knows_accounts:
                _mark_ignored_accounts(request.report, response.exports)
            response.checks.extend(self._checks.waiting_for(request.report))
            known = request.HasField("known_revision")
            if not known or response.revision != request.known_revision:
                if request.logins_of:
                    _keep_export_of(response, request.logins_of)
                self._tell_gateways(response, loop.time(), logins=bool(request.logins_of))
                return response
            left_s = deadline - loop.time()
            if self._closed or left_s <= 0 or refreshes != self._refreshes or response.checks:
                response.ClearField("exports")
                return response
            try:
                async with asyncio.timeout(left_s):
                    await changed.wait()
            except TimeoutError:
                response.ClearField("exports")
                return response

    def _hear(self, report: ex.GatewayReport, now_s: float) -> None:
        if report.ByteSize() > RECORD_MAX * 4:
            raise RefusalError(ns.kParaError, "the gateway's report is too long")
        if not report.installation.knows_grants:
            self._gateways.pop(report.gateway, None)
            reason = releases.refusal(f"the iSCSI gateway {report.gateway}")
            raise RefusalError(ns.kClientVersionNotMatch, reason)
        self._gateways.pop(report.gateway, None)
        self._gateways[report.gateway] = (now_s, report)
        self._checks.hear(report)
        while len(self._gateways) > GATEWAYS_MAX:
            del self._gateways[next(iter(self._gateways))]  # heard longest ago

    def gateways(self, within_s: float = math.inf) -> tuple[ex.GatewayReport, ...]:
        """The last report of each gateway that has reported `within_s`."""
        since_s = asyncio.get_running_loop().time() - within_s
        heard = (report for heard_s, report in self._gateways.values() if heard_s >= since_s)
        return tuple(_for_status(one) for one in heard if not one.stopped or math.isinf(within_s))

    def _tell_gateways(
        self, response: ex.ListExportsResponse, now_s: float, *, logins: bool
    ) -> None:
        """Of targets that are the caller's; that there is a gateway anybody may know."""
        theirs = {entry.record.iqn for entry in response.exports}
        floating = {entry.record.floating.partition("/")[0] for entry in response.exports}
        for heard_s, report in self._gateways.values():
            told = response.gateways.add(
                gateway=report.gateway,
                heard_ms_ago=int((now_s - heard_s) * 1000),
                revision=report.revision if report.HasField("revision") else None,
                withdrawing=report.withdrawing or None,
                stopped=report.stopped or None,
                addresses=report.addresses,
            )
            told.targets.extend(target for target in report.targets if target.iqn in theirs)
            if report.HasField("floating"):
                told.floating.problem = report.floating.problem
                found = (one for one in report.floating.connections if one.ip in floating)
                told.floating.connections.extend(found)
            if not logins:
                for target in told.targets:
                    target.ClearField("logins")

    async def get(self, request: ex.GetExportRequest) -> ex.GetExportResponse:
        caller = self._caller_of(request)
        if request.former_of:
            find = partial(_former, caller=caller, request=request)
            response = ex.GetExportResponse(statusCode=ns.kOK)
            if (record := await self._run(find)) is not None:
                response.export.CopyFrom(ex.ExportEntry(record=record, owner="", revision=0))
            return response
        entry = await self._run(partial(lookup, caller=caller, iqn=request.iqn))
        return ex.GetExportResponse(statusCode=ns.kOK, export=entry)

    async def put(self, request: ex.PutExportRequest) -> ex.PutExportResponse:
        caller = self._caller_of(request)
        response: ex.PutExportResponse = await self._run(lambda txn: put(txn, caller, request))
        return response

    async def delete(self, request: ex.DeleteExportRequest) -> ex.DeleteExportResponse:
        caller = self._caller_of(request)
        await self._run(lambda txn: delete(txn, caller, request.iqn, request.expected_revision))
        return ex.DeleteExportResponse(statusCode=ns.kOK)

    async def check_portals(self, request: ex.CheckPortalsRequest) -> ex.CheckPortalsResponse:
        able = {one.gateway for one in self.gateways(SILENCE_S) if one.checks_portals}
        checks = [one for one in request.checks if one.gateway in able]
        await self._checks.ask(checks)
        return ex.CheckPortalsResponse(checks=checks)

    def changed(self, _: Mapping[bytes, object]) -> None:
        """Listens to Space.EXPORTS: those who wait look again."""
        self._changed.set()
        if not self._closed:
            self._changed = asyncio.Event()
