# SPDX-License-Identifier: BSD-3-Clause
"""Describes iSCSI exports: the MDS's records, and how the gateways serve them."""

import asyncio
import shlex
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Any

from gateway.base.results import NOT_IN_JSON, OMIT_IF_NONE
from gateway.base.session import Session
from gateway.errors import CopygateError, NotFoundError, StorageError
from gateway.health import paths
from gateway.iscsi import accounts
from gateway.proto.export_pb2 import ExportEntry, GatewayReport
from gateway.proto.iscsi_pb2 import ExportLun, ExportRecord, GatewayPortals, LunState
from gateway.volumes import namespace
lazy from gateway.client.mds import MdsClient

AWAY_MS = paths.SILENCE_S * 1000
_QUERIES_MAX = 32
"""So many logical units are looked up at the same time."""


@dataclass(frozen=True, slots=True)
class ExportedLun:
    """A logical unit. `problem` says why its volume cannot be described."""

    lun: int
    volume: str
    block_size: int
    read_only: bool
    size: int | None = None
    active_gateway: str | None = None
    taken_over: bool = False
    """A client other than a gateway has taken the volume over."""
    problem: str | None = None
    shared: bool = False
    """It admits several hosts at once."""


@dataclass(frozen=True, slots=True)
class GatewayLun:
    """The state that a gateway reports: opening, active, standby, unavailable or retired.

    It is "fenced" if the gateway's last report says active, but another gateway has taken over.
    """

    lun: int
    state: str


@dataclass(frozen=True, slots=True)
class ExportGateway:
    """How one gateway serves a target."""

    gateway: str
    group: int
    portals: tuple[str, ...]
    state: str = "gateway not running"
    """Or "being set up", "serving" or "not served"."""
    reason: str | None = None
    sessions: int | None = None
    """In a list of exports, known only for the gateway on this machine."""
    luns: tuple[GatewayLun, ...] = ()
    holds_address: bool | None = field(default=None, metadata=OMIT_IF_NONE)
    """With a floating address: whether the gateway's machine has it."""


@dataclass(frozen=True, slots=True)
class Export:
    """An iSCSI target, without its secrets."""

    iqn: str
    owner: str
    luns: tuple[ExportedLun, ...]
    gateways: tuple[ExportGateway, ...]
    acl: tuple[str, ...]
    chap_user: str | None
    mutual_user: str | None
    anyone: bool
    damaged: bool
    discovery_chap: bool = False
    floating: str | None = field(default=None, metadata=OMIT_IF_NONE)
    """The floating address, as ADDRESS/BITS."""
    chap_users: tuple[str, ...] = ()
    """All CHAP accounts, oldest first. `chap_user` is the first."""


@dataclass(frozen=True, slots=True)
class ExportList:
    """All exports. `gateway` is the gateway that runs on this machine."""

    gateway: str | None
    exports: tuple[Export, ...]
    mds_problem: str | None = field(default=None, metadata=NOT_IN_JSON)
    """Why that gateway cannot reach the MDS."""
    others_running: bool = field(default=False, metadata=NOT_IN_JSON)
    """Without `gateway`: whether one of another machine or user reports to the MDS."""


def is_running(report: GatewayReport) -> bool:
    return report.heard_ms_ago <= AWAY_MS and not report.stopped


def find_export(entries: Sequence[ExportEntry], path: str) -> ExportEntry:
    """The entry that exports a volume. Raises NotFoundError, or StorageError if one is damaged."""
    for entry in entries:
        if any(lun.volume == path for lun in entry.record.luns):
            return entry
    if damaged := [entry.record.iqn for entry in entries if entry.damaged]:
        raise StorageError(
            "the volume is in no readable export, and an export record is damaged",
            context={"volume": path, "target": ", ".join(damaged)},
            hint="Remove the record with copygate mds recover, then export the volume.",
        )
    raise NotFoundError(
        "the volume is not exported over iSCSI",
        context={"volume": path},
        hint=f"Export it first: copygate iscsi export {shlex.quote(path)}",
    )


def describe(
    session: Session,
    entries: Sequence[ExportEntry],
    here: dict[str, Any] | None,
    reports: Sequence[GatewayReport],
) -> list[Export]:
    """`here` is the status that the local gateway returned, if one runs."""
    found = iter(session.run(lambda mds: _luns(mds, [u for e in entries for u in e.record.luns])))
    return [_export(e, tuple(islice(found, len(e.record.luns))), here, reports) for e in entries]


def _export(
    entry: ExportEntry,
    luns: tuple[ExportedLun, ...],
    here: dict[str, Any] | None,
    reports: Sequence[GatewayReport],
) -> Export:
    record = entry.record
    gateways = (_gateway(record.iqn, one, here, reports) for one in record.gateways)
    if record.floating:
        running = {one.gateway: one.targets for one in reports if is_running(one)}
        holders = paths.holders(
            record, {g: {t.iqn: t for t in some} for g, some in running.items()}
        )
        gateways = (replace(one, holds_address=one.gateway in holders) for one in gateways)
    return Export(
        iqn=record.iqn,
        owner=entry.owner,
        luns=luns,
        gateways=tuple(_without_stale_claims(one, record, luns) for one in gateways),
        acl=tuple(record.acl),
        chap_user=record.chap_user or None,
        mutual_user=record.mutual_user or None,
        anyone=record.anyone,
        damaged=entry.damaged,
        discovery_chap=record.discovery_chap,
        floating=record.floating or None,
        chap_users=tuple(accounts.of(record)),
    )


def _without_stale_claims(
    gateway: ExportGateway, record: ExportRecord, luns: Sequence[ExportedLun]
) -> ExportGateway:
    lost = {u.lun for u in luns if paths.is_replaced(gateway.gateway, record, u.active_gateway)}
    states = (
        GatewayLun(u.lun, "fenced") if u.state == paths.ACTIVE and u.lun in lost else u
        for u in gateway.luns
    )
    return replace(gateway, luns=tuple(states))


def _gateway(
    iqn: str, entry: GatewayPortals, here: dict[str, Any] | None, reports: Sequence[GatewayReport]
) -> ExportGateway:
    found = ExportGateway(entry.gateway, entry.group, tuple(entry.portals))
    local = here["targets"] if here is not None and here["gateway"] == entry.gateway else []
    if served := next((target for target in local if target["iqn"] == iqn), None):
        connections = served["sessions"]
        return replace(
            found,
            state="serving" if served["serving"] else "not served",
            reason=served["reason"],
            sessions=None if connections is None else len({c["session"] for c in connections}),
            luns=tuple(GatewayLun(u["lun"], u["state"]) for u in served["luns"] if u.get("state")),
        )
    report = next((report for report in reports if report.gateway == entry.gateway), None)
    if report is None or not is_running(report):
        return found
    target = next((target for target in report.targets if target.iqn == iqn), None)
    if target is None:
        return replace(found, state="being set up")
    found = replace(found, luns=tuple(GatewayLun(u.lun, u.state) for u in target.luns))
    if target.HasField("logins"):
        found = replace(found, sessions=len(target.logins.sessions))
    if target.serving:
        return replace(found, state="serving")
    return replace(found, state="not served", reason=target.reason or None)


async def _luns(mds: MdsClient, luns: Sequence[ExportLun]) -> list[ExportedLun]:
    slots = asyncio.Semaphore(_QUERIES_MAX)

    async def query(lun: ExportLun) -> ExportedLun:
        async with slots:
            return await _lun(mds, lun)

    return await asyncio.gather(*map(query, luns))


async def _lun(mds: MdsClient, lun: ExportLun) -> ExportedLun:
    shares = lun.read_only or not lun.exclusive
    found = ExportedLun(lun.lun, lun.volume, lun.block_size or 512, lun.read_only, shared=shares)
    try:
        volume = namespace.as_volume(await mds.info(lun.volume), lun.volume)
        found = replace(found, size=volume.size)
        if lun.read_only:  # every gateway serves it
            return found
        _, shared = await mds.shared_state(lun.volume)
        state = LunState.FromString(shared)
        active, epoch = state.active_gateway or None, state.active_epoch
    except NotFoundError:
        return replace(found, problem="the volume does not exist")
    except CopygateError as error:
        return replace(found, problem=str(error))
    # Opening a volume for writing raises its epoch, and a gateway records the new epoch.
    return replace(found, active_gateway=active, taken_over=bool(active) and volume.epoch > epoch)
