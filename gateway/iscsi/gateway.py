# SPDX-License-Identifier: BSD-3-Clause
"""A gateway: follows the records of exports that the MDS keeps, and runs the targets that are its.

What it does is a function of what is recorded and what runs, done again whenever one of them
changes. A target that cannot be served says so and is tried again; the others go on.
While the MDS is away what runs goes on as it is.
"""

import asyncio
import contextlib
import hashlib
import logging
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from gateway.client.mds import MdsClient
from gateway.daemon import background, installation
from gateway.daemon.backoff import Backoff
from gateway.daemon.metrics import Page, fetch
from gateway.errors import (
    AccessError,
    CopygateError,
    InvalidArgumentError,
    NotFoundError,
    reason_of,
)
from gateway.iscsi import activation, addresses, control, discovery, metrics, records, space
from gateway.iscsi.claims import Claims
from gateway.iscsi.holder import Holder
from gateway.iscsi.launch import metrics_endpoint
from gateway.iscsi.local_users import LocalUsers
from gateway.iscsi.logins import Logins
from gateway.iscsi.placement import Placement
from gateway.iscsi.plan import Wanted
from gateway.iscsi.portals import Portals
from gateway.iscsi.records import Access
from gateway.iscsi.target import Target
from gateway.proto.export_pb2 import GatewayReport, PortalCheck
from gateway.proto.iscsi_pb2 import ExportRecord
from gateway.records import Volume
from gateway.rpc.curvebs import ROOT_OWNER

log = logging.getLogger("gateway.iscsi")

# Volumes that are gone, or back, are noticed within this time.
FOLLOW_S = 5.0
SETTING_UP_S = 0.5
RETRY_FIRST_S = 0.2
RETRY_MAX_S = 5.0
SETTLE_S = 30.0
TAKE_S = 50.0
"""A takeover of a Ceph image may take 45 s."""
FAREWELL_S = 1.0


def target_folder(folder: Path, iqn: str) -> Path:
    """The folder of a target: a short name, since sockets are in it."""
    return folder / hashlib.sha256(iqn.encode()).hexdigest()[:16]


class Gateway:
    """The targets of one gateway. `folder` must be locked by the caller."""

    def __init__(
        self,
        client: MdsClient,
        access: Access,
        folder: Path,
        page: Page | None = None,
        page_address: str | None = None,
    ) -> None:
        """`page` gets the gateway's metrics; others are told that it is at `page_address`."""
        self.access = access
        self.folder = folder
        self._client = client
        self._page = page or Page()
        self._page_address = page_address
        self._records: dict[str, tuple[int, ExportRecord]] = {}
        self._targets: dict[str, Target] = {}
        self._fixed: dict[str, Target] = {}
        """Those without a floating address."""
        self._poke = asyncio.Event()
        self._holder = Holder(client, access.gateway, self._targets, self._poke.set)
        self._claims = Claims(self._targets, self._holder.may_claim)
        self._users = LocalUsers(access.mds)
        self._portals = Portals(self._claims.await_luns, self._users)
        self._logins = Logins(self._targets)
        self._problems: dict[str, str] = {}
        self._checked: Sequence[PortalCheck] = ()
        self._lost: dict[str, str] = {}
        self._lost_s = -FOLLOW_S
        self._volumes: dict[str, Volume] = {}
        self._leaving: dict[str, int] = {}
        """Targets that end when their last writes have, with the revision that removed each."""
        self._mds_problem: str | None = "not contacted yet"
        self._revision: int | None = None
        self._done = -1  # the revision that was acted upon
        self._told = asyncio.Condition()
        self._cleanup = contextlib.AsyncExitStack()

    async def start(self) -> None:
        """Begins; returns at once."""
        server = await control.serve(self.folder, self._answer)
        self._cleanup.callback(server.close)
        self._page.add("gateway", self._describe_targets)
        self._cleanup.push_async_callback(self._logins.stop)
        placement = Placement(self._client, self.access.gateway, self._fixed)
        for work, name in (
            (self._follow(), "the export watcher"),
            (activation.keep_active(self._client, self._fixed), "the activation of LUNs"),
            (placement.run(), "the placement of LUNs"),
            (self._holder.watch_machine(), "the watcher of floating addresses"),
            (self._holder.watch_peers(), "the watcher of other gateways"),
            (self._holder.probe_peers(), "the probes of other gateways"),
            (self._claims.run(), "the takeover of LUNs at floating addresses"),
            (space.keep_reporting(self._client, self._targets, self._known), "the space reports"),
        ):
            self._cleanup.push_async_callback(background.stop, background.start(work, name))

    async def stop(self) -> None:
        """Ends all targets."""
        await self._holder.release()
        await self._cleanup.aclose()
        await asyncio.gather(*(target.stop() for target in self._targets.values()))
        self._targets.clear()
        (self.folder / control.SOCKET).unlink(missing_ok=True)
        (self.folder / discovery.FILE).unlink(missing_ok=True)
        if self._mds_problem is None:  # so that no command waits for this gateway
            report = self._report()
            report.stopped = True
            with contextlib.suppress(CopygateError, TimeoutError):
                async with asyncio.timeout(FAREWELL_S):
                    await self._client.list_exports(self._revision, report=report)

    async def settled(self, revision: int, timeout_s: float = SETTLE_S, iqn: str = "") -> None:
        """Waits until the records of this revision were read, and each target serves or says
        why not. With `iqn`, only that target is waited for."""
        deadline = time.monotonic() + timeout_s
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s), self._told:
                await self._told.wait_for(
                    lambda: max(self._leaving.values(), default=-1) < revision <= self._done
                )
        for name, target in list(self._targets.items()):
            if iqn in ("", name):
                await target.settled(max(0.0, deadline - time.monotonic()))

    async def _describe_targets(self) -> str:
        return await metrics.describe(self._targets, mds_answers=self._mds_problem is None)

    async def status(self) -> dict[str, Any]:
        """What is recorded and how it is served, for people and --json."""
        targets = [
            await self._describe(iqn, record) for iqn, (_, record) in sorted(self._records.items())
        ]
        return {
            "gateway": self.access.gateway,
            "mds": {"reachable": self._mds_problem is None, "problem": self._mds_problem},
            "revision": self._revision,
            "targets": targets,
        }

    async def _describe(self, iqn: str, record: ExportRecord) -> dict[str, Any]:
        mine = next(g for g in record.gateways if g.gateway == self.access.gateway)
        target = self._targets.get(iqn)
        reason = self._problems.get(iqn) or (target.reason if target else None)
        states = target.reported_states() if target else {}
        kept_out = target.kept_out() if target else {}
        sessions: list[dict[str, Any]] | None = None
        accounts: dict[int, dict[str, Any]] = {}  # apart, as 0.7.0 takes no other key in a session
        if target is not None:
            try:
                connections = await target.sessions()
                accounts = {
                    one.session: {"chap_user": one.chap_user, "chap_outdated": one.chap_outdated}
                    for one in connections
                }
                sessions = [
                    {
                        "session": connection.session,
                        "connection": connection.connection,
                        "initiator": connection.initiator,
                        "address": connection.address,
                    }
                    for connection in connections
                ]
            except CopygateError as error:
                reason = reason or str(error)
        return {
            "iqn": iqn,
            "serving": target is not None and target.serves,
            "reason": reason or (target.reason if target else None),  # it may have changed since
            "portals": list(mine.portals),
            "group": mine.group,
            "luns": [
                {
                    "lun": lun.lun,
                    "volume": lun.volume,
                    "problem": self._lost.get(lun.volume) or kept_out.get(lun.lun),
                    "state": states.get(lun.lun),
                }
                for lun in record.luns
            ],
            "sessions": sessions,
            "accounts": accounts,
            "refused": list(target.refused) if target else [],
            "restarts": target.restarts if target else 0,
            "pid": target.pid if target else None,
        }

    async def _answer(self, request: Mapping[str, Any]) -> Mapping[str, Any]:
        match request.get("ask"):
            case "status":
                return await self.status()
            case "settle":
                self._poke.set()
                for target in self._targets.values():
                    target.try_now()
                revision, iqn = int(request.get("revision", 0)), str(request.get("iqn", ""))
                return await self._settled_status(revision, iqn)
            case "floating":
                return self._holder.answer_portal(request)
            case "take":
                return await self._take(str(request.get("volume")))
        return {"error": "unknown request"}

    async def _settled_status(self, revision: int, iqn: str) -> dict[str, Any]:
        """A LUN can open its volume again while the status is being collected."""
        deadline = time.monotonic() + SETTLE_S
        while True:
            await self.settled(revision, deadline - time.monotonic(), iqn)
            status = await self.status()
            reasons = {one["reason"] for one in status["targets"] if iqn in ("", one["iqn"])}
            if reasons.isdisjoint(("starting", "changing")) or time.monotonic() >= deadline:
                return status
            await asyncio.sleep(0.02)

    async def _take(self, volume: str) -> Mapping[str, Any]:
        for iqn, target in self._targets.items():
            if any(lun.volume == volume for lun in target.wanted.luns):
                if (ip := target.wanted.floating) and not self._holder.holds(ip):
                    reason = f"this machine does not have the floating address {ip}"
                    return {"iqn": iqn, "reason": reason}
                return {"iqn": iqn, "reason": await target.take(volume, TAKE_S)}
        return {"iqn": None, "reason": None}

    # Following the records

    async def _follow(self) -> None:
        backoff = Backoff(RETRY_FIRST_S, RETRY_MAX_S)
        while True:
            try:
                await self._read()
                await self._reconcile()
                if self._revision != self._done or time.monotonic() > self._lost_s + FOLLOW_S / 2:
                    self._lost, self._lost_s = await self._find_lost(), time.monotonic()
                    await self._reconcile()
            except CopygateError as error:
                if self._mds_problem != str(error):
                    self._mds_problem = str(error)
                    what = "existing targets remain available" if self._targets else "retrying"
                    log.warning("%s; %s", error, what)
                await asyncio.sleep(backoff.take())
                continue
            if self._mds_problem is not None and not backoff.fresh:
                log.info("the metadata server is reachable again")
            self._mds_problem = None
            backoff.reset()
            async with self._told:
                self._done = self._revision if self._revision is not None else -1
                self._told.notify_all()

    async def _read(self) -> None:
        """Waits for a change, and reads the records that are ours."""
        first = self._revision is None or self._mds_problem is not None
        revision, entries = await self._list(None if first else self._revision)
        if first:
            await asyncio.to_thread(self._users.learn)
        if entries is not None:
            self._tell_targets(entry.record for entry in entries)
            mine: dict[str, tuple[int, ExportRecord]] = {}
            for entry in entries:
                iqn = entry.record.iqn
                if entry.damaged:
                    if iqn in self._records:
                        mine[iqn] = self._records[iqn]
                    continue
                if all(g.gateway != self.access.gateway for g in entry.record.gateways):
                    continue
                known = self._records.get(iqn)
                if known is not None and known[0] == entry.revision:
                    mine[iqn] = known
                    continue
                with contextlib.suppress(NotFoundError):  # it went since
                    full = await self._client.get_export(iqn)
                    mine[iqn] = (full.revision, full.record)
            self._records = mine
            others = [entry.record for entry in entries if entry.record.iqn not in mine]
            self._holder.follow([*(record for _, record in mine.values()), *others])
        self._revision = revision

    def _tell_targets(self, exports: Iterable[ExportRecord]) -> None:
        try:
            discovery.write(self.folder, discovery.text(exports, self.access.gateway))
        except OSError as error:
            log.error(
                "cannot write the discovery list, so each portal reports only its own target: %s",
                reason_of(error),
            )

    async def _list(self, known: int | None) -> tuple[int, Any]:
        """Asks for the list; somebody who pokes ends the wait."""
        self._poke.clear()
        await self._logins.refresh()
        self._check_portals()
        report = self._report()
        # What is only being set up is told soon again.
        is_settled = not self._leaving and all(t.serving or t.reason for t in report.targets)
        wait_s = FOLLOW_S if is_settled else SETTING_UP_S
        call = asyncio.ensure_future(self._client.list_exports(known, wait_s, report, self._check))
        poke = asyncio.ensure_future(self._poke.wait())
        try:
            await asyncio.wait({call, poke}, return_when=asyncio.FIRST_COMPLETED)
            if call.done():
                return await call
        finally:
            for task in (call, poke):
                task.cancel()
            await asyncio.gather(call, poke, return_exceptions=True)
        return await self._client.list_exports(known, 0, self._report(), self._check)

    def _check(self, checks: Sequence[PortalCheck]) -> None:
        """The next report has the answers."""
        for one in checks:
            try:
                one.problem = self._portals.problem(one.portal, is_floating=one.floating)
            except InvalidArgumentError as error:
                one.problem = error.message
        self._checked = checks

    def _check_portals(self) -> None:
        targets = self._targets.values()
        unreachable = addresses.unreachable({p for t in targets for p in t.wanted.portals})
        for target in targets:
            if ip := target.wanted.floating:
                problem = self._holder.problem(ip)
                target.set_unreachable(
                    dict.fromkeys(target.wanted.portals, problem) if problem else {}
                )
            else:
                target.set_unreachable(unreachable)

    def _report(self) -> GatewayReport:
        """How the targets are served, for those who ask at other gateways."""
        report = GatewayReport(gateway=self.access.gateway, metrics=self._page_address)
        report.installation.CopyFrom(installation.THIS.describe())
        report.checks_portals = True
        report.checked.extend(self._checked)
        report.revision = max(self._done, 0)
        report.withdrawing = max(self._leaving.values(), default=0)
        for ip, interface in addresses.of_this_machine(omitted=self._holder.floating_ips()):
            bits = addresses.prefix_bits(ip, interface)
            report.addresses.add(ip=ip, interface=interface, prefix_bits=bits)
        for iqn in self._records:
            target = self._targets.get(iqn)
            reason = self._problems.get(iqn) or (target.reason if target else None)
            entry = report.targets.add(iqn=iqn, serving=False, reason=(reason or "")[:200])
            if target is not None:
                entry.serving, entry.changing = target.serves, not target.enforces
                entry.open_portals = target.open_portals
                entry.recent_hosts = len(target.hosts.admitted(target.wanted.numbers))
                for number, state in target.reported_states().items():
                    entry.luns.add(lun=number, state=state)
        self._holder.add_to(report)
        self._logins.add_to(report)
        return report

    def _known(self) -> Mapping[str, Volume]:
        """The exported volumes, unless the MDS is down or belongs to another cluster."""
        return self._volumes if self._mds_problem is None else {}

    async def _find_lost(self) -> dict[str, str]:
        """Which volumes of the records cannot be had, and why."""
        uuids = {
            lun.volume: lun.uuid for _, record in self._records.values() for lun in record.luns
        }
        lost, volumes = {}, {}
        for name, uuid in sorted(uuids.items()):
            try:
                found = await self._client.info(name)
            except NotFoundError:
                lost[name] = f"the volume {name} does not exist"
            except (AccessError, InvalidArgumentError) as error:
                if isinstance(error, AccessError) and self.access.owner == ROOT_OWNER:
                    raise  # root may use every volume: its signature was refused, say for a clock
                lost[name] = str(error)
            else:
                if found.is_folder:
                    lost[name] = f"{name} is a directory"
                elif uuid and found.uuid != uuid:
                    lost[name] = f"{name} is not the volume that was exported; unexport it"
                else:
                    volumes[name] = found
        self._volumes = volumes
        return lost

    async def _reconcile(self) -> None:
        wanted: dict[str, Wanted] = {}
        problems: dict[str, str] = {}
        for iqn, (_, record) in self._records.items():
            lost = [self._lost[lun.volume] for lun in record.luns if lun.volume in self._lost]
            if lost:
                problems[iqn] = "; ".join(lost)
            try:
                found = records.wanted(record, self.access)
            except CopygateError as error:
                problems[iqn] = str(error)
                continue
            if found is not None:
                wanted[iqn] = found
        for iqn, problem in problems.items():
            if self._problems.get(iqn) != problem:
                log.error("[%s] %s", iqn, problem)
        self._problems = problems
        leaving = self._targets.keys() - wanted.keys()
        self._leaving = {iqn: self._leaving.get(iqn, self._revision or 0) for iqn in leaving}
        for iqn, target in self._targets.items():
            nothing = replace(target.wanted, luns=frozenset(), portals=frozenset())
            target.change(wanted.get(iqn, nothing))
        await asyncio.gather(*(self._end(iqn) for iqn in leaving if self._targets[iqn].enforces))
        for iqn in [iqn for iqn in wanted if iqn not in self._targets]:
            folder = target_folder(self.folder, iqn)
            target = Target(folder, wanted[iqn], self._poke.set, self._portals)
            try:
                target.start()
            except OSError as error:
                self._problems[iqn] = f"cannot start: {reason_of(error)}"
                log.error("[%s] cannot start: %s", iqn, reason_of(error))
            else:
                self._targets[iqn] = target
                tgtd = metrics_endpoint(target.folder)
                self._page.add(f"target {iqn}", partial(fetch, tgtd), target=iqn)
        self._fixed.clear()
        self._fixed.update((iqn, t) for iqn, t in self._targets.items() if not t.wanted.floating)

    async def _end(self, iqn: str) -> None:
        self._page.remove(f"target {iqn}")
        await self._targets[iqn].stop()
        del self._targets[iqn], self._leaving[iqn]
        log.info("[%s] is no longer served", iqn)
