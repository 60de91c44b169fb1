# SPDX-License-Identifier: BSD-3-Clause
"""One target: a tgtd of its own as our child, set up as wanted whenever it was started.

tgtd has one thread for everything, so a process for each target gives a core for each, and keeps a
stall or a crash to one target. Each has its own folder, with its management socket, and nothing is
installed into /usr/lib: the backing store is loaded by LD_PRELOAD, of tgtd alone.
"""

import asyncio
import contextlib
import logging
import re
import secrets
import shutil
import time
from collections import deque
from collections.abc import Callable, Container, Mapping
from datetime import datetime
from pathlib import Path

from gateway.daemon import background
from gateway.daemon.backoff import Backoff
from gateway.daemon.child import Launch, Supervisor, end_orphan
from gateway.errors import (
    BusyError,
    ConfigError,
    CopygateError,
    DeadlineError,
    NotFoundError,
    UnavailableError,
)
from gateway.iscsi import handover, luns, plan, rules
from gateway.iscsi.launch import environment, launch_command
from gateway.iscsi.luns import LunStatus
from gateway.iscsi.plan import Action, Present, Wanted
from gateway.iscsi.portals import Portals
from gateway.iscsi.presence import Presence
from gateway.iscsi.report import Connection
from gateway.iscsi.session_accounts import SessionAccounts
from gateway.iscsi.tgtd import Tgtd, socket_path

log = logging.getLogger("gateway.iscsi")

TID = 1
READY_TIMEOUT_S = 15.0
STOP_TIMEOUT_S = 5.0
RETRY_FIRST_S = 0.2
RETRY_MAX_S = 5.0
REFUSED_KEPT = 20
# What csrc/frontends/tgt/tgtd/login.c says.
REFUSED = re.compile(r"login refused: (?P<initiator>\S+) at (?P<address>\S+): (?P<reason>.*) \(")
OTHER_TARGET = re.compile(r"\(status 0203, target (\S+), ")
CANNOT_OPEN = "cannot open volume"
OCCUPIED = "another client writes the volume"
OPENING_S = 5.0
"""A new tgtd listens when its LUNs are ready, but waits no longer than this for a slow one."""
DRAINING_S = 5.0
"""For this long, a LUN that still has commands when it is removed is not reported as a problem."""
# What it says at every start, and that we know: limits that only root may raise, no RDMA.
NOISE = (
    "iser_ib_init",
    "oom-killer's pardon",
    "can't adjust nr_open",
    "timer_fd based scheduler",
    "use signalfd notification",
    "device_mgmt",
)


class Target:
    """One target of this gateway. `wanted` may be changed while it runs.

    A tgtd that dies is started again; what it does not accept is tried again, with a growing pause,
    and `problem` says why it is not as wanted. `on_change` is called when there may be news.
    """

    def __init__(
        self,
        folder: Path,
        wanted: Wanted,
        on_change: Callable[[], None] = lambda: None,
        portals: Portals | None = None,
    ) -> None:
        self.folder = folder
        self._portals = portals or Portals()
        self._handover: handover.Handover | None = None
        self._luns: dict[int, LunStatus] = {}
        self._on_change = on_change
        self._mark = secrets.token_hex(8)
        self._has_listened = self._is_enforced = False
        self._launched_s = self._changed_s = 0.0
        self._silent_s: float | None = None
        """When tgtd first failed to answer in time, if it has not answered since."""
        self.problem: str | None = "starting"
        self._wanted = wanted
        self._present = Present()
        self._tgtd = Tgtd(socket_path(folder))
        self._set_up = asyncio.Event()
        self._changed = asyncio.Event()
        self._keeper: asyncio.Task[None] | None = None
        self._said: list[str] = []
        self.refused: deque[dict[str, str]] = deque(maxlen=REFUSED_KEPT)
        """The last logins that were refused: when, by whom, why."""
        self.hosts = Presence()
        self._accounts = SessionAccounts()
        self._unreachable: Mapping[str, str] = {}
        self.withheld: Container[str] = ()
        """With a floating address: the volumes that hosts wait for in vain."""
        self._supervisor = Supervisor(
            f"tgtd of {wanted.iqn}",
            launch=self._launch,
            ready=self._ready,
            relay=self._relay,
            ask=self._ask,
            stop_timeout_s=STOP_TIMEOUT_S,
        )

    @property
    def wanted(self) -> Wanted:
        return self._wanted

    @property
    def pid(self) -> int | None:
        """The pid of tgtd."""
        return self._supervisor.pid

    @property
    def restarts(self) -> int:
        """How often tgtd had to be started again."""
        return self._supervisor.restarts

    @property
    def serves(self) -> bool:
        """Whether initiators can log in and find all that is wanted."""
        return self.reason is None

    @property
    def reason(self) -> str | None:
        """Why it does not serve as wanted."""
        reasons = [
            f"LUN {number} cannot be served: {lun.reason}"
            for number, lun in sorted(self._luns.items())
            if lun.state == luns.UNAVAILABLE
        ]
        reasons += [f"LUN {n} cannot be served: {why}" for n, why in self._withheld().items()]
        reasons += self._lost_portals()
        is_ready = all(lun.is_ready for lun in self._luns.values())
        waiting = None if is_ready and self._wanted.portals <= self._present.portals else "starting"
        return self._failure or self.problem or "; ".join(reasons) or waiting

    @property
    def _failure(self) -> str | None:
        return self._supervisor.failure or (self._silent_s and "tgtd does not respond") or None

    @property
    def enforces(self) -> bool:
        """Whether initiators have no access beyond what is wanted, and no write beyond it waits."""
        return self._is_enforced or not self._has_listened

    @property
    def checks_user(self) -> bool:
        """Whether a loopback portal admits only the cluster's users. tgtd may not have CHAP yet."""
        return not self._wanted.any_user and not (self._wanted.accounts and self._present.incoming)

    @property
    def open_portals(self) -> int:
        """The number of portals at which initiators can connect."""
        return len(self._present.portals) - len(self._lost_portals())

    def set_unreachable(self, portals: Mapping[str, str]) -> None:
        """Takes the portals that no host can reach, with the reasons. They keep listening, so they
        work again as soon as their addresses return."""
        before, self._unreachable = self._lost_portals(), portals
        for problem in set(self._lost_portals()).difference(before):
            log.error("[%s] %s", self._wanted.iqn, problem)

    def _lost_portals(self) -> list[str]:
        lost = sorted(portal for portal in self._present.portals if portal in self._unreachable)
        return [f"portal {portal} is unreachable: {self._unreachable[portal]}" for portal in lost]

    def states(self) -> dict[int, str]:
        """The state of each LUN. A tgtd that has exited or hangs has none."""
        return {} if self._failure else {n: lun.state for n, lun in self._luns.items()}

    def reported_states(self) -> dict[int, str]:
        """As `states`, but a withheld LUN is unavailable."""
        return self.states() | dict.fromkeys(self._withheld(), luns.UNAVAILABLE)

    def _withheld(self) -> dict[int, str]:
        found = (number for volume, number in self.standby().items() if volume in self.withheld)
        return {n: self._luns[n].reason or "its takeover has not completed" for n in found}

    def standby(self) -> dict[str, int]:
        """The volumes and numbers of the LUNs that are on standby."""
        states, found = self.states(), self._present.luns & self._wanted.luns
        return {u.volume: u.number for u in found if states.get(u.number) == luns.STANDBY}

    def kept_out(self) -> dict[int, str]:
        """The LUNs of an export's only gateway that are on standby, and why."""
        alone = {lun.number for lun in self._wanted.luns if not lun.at_open}
        return {
            number: f"{lun.reason or OCCUPIED}; close it there, or run `copygate iscsi take`"
            for number, lun in self._luns.items()
            if number in alone and lun.state == luns.STANDBY
        }

    def start(self) -> None:
        """Begins; `settled` says when it serves or why it cannot."""
        self.folder.mkdir(mode=0o700, exist_ok=True)
        end_orphan(self.folder / "tgtd.pid", "tgtd")
        self._portals.add(self)
        self._supervisor.keep_trying()
        self._keeper = background.start(self._keep(), f"the target {self._wanted.iqn}")

    def change(self, wanted: Wanted) -> None:
        """Changes what is wanted; what did not change is not touched."""
        if wanted.portals != self._wanted.portals:
            self._supervisor.retry_now()
        if wanted != self._wanted:
            self.problem, self._is_enforced, self._changed_s = "changing", False, time.monotonic()
            self._changed.set()
        self._wanted = wanted  # a comparison ignores `at_open`

    def try_now(self) -> None:
        """Tries again at once what failed."""
        self._changed.set()

    async def take(self, volume: str, timeout_s: float) -> str | None:
        """Takes a volume over from its writer. Returns why that failed. Sessions stay."""
        lun = self._lun_of(volume)
        if lun is None:
            return self.reason or "its LUN does not exist yet"
        try:
            status = await self._request(lun, "take")
            async with asyncio.timeout(timeout_s):
                while not status.is_settled and self._luns.get(lun.number) is status:  # noqa: ASYNC110
                    await asyncio.sleep(0.02)
        except CopygateError as error:
            return str(error)
        except TimeoutError:
            return "the cluster has not responded yet; the takeover continues"
        if status.is_settled and status.state == luns.ACTIVE:
            return None
        return status.reason or self.reason or "another client has taken it again"

    async def take_if_free(self, volume: str) -> None:
        """Begins to take a volume over that has no writer. Raises a CopygateError."""
        if lun := self._lun_of(volume):
            await self._request(lun, "take-if-free")

    async def begin_take(self, volume: str) -> None:
        """Begins to take a volume over from its writer. Raises a CopygateError."""
        if lun := self._lun_of(volume):
            await self._request(lun, "take")

    async def update_luns(self, parameters_of: Callable[[str], str]) -> None:
        """Sends each LUN the parameters for its volume. Raises a CopygateError."""
        for lun in self._present.luns:
            if lun.bstype == plan.BSTYPE and lun in self._present.luns:  # it may have been removed
                await self._tgtd.update_lun(TID, lun.number, parameters_of(lun.volume))

    def _lun_of(self, volume: str) -> plan.Lun | None:
        found = (lun for lun in self._present.luns if lun.volume == volume and not lun.retired)
        return next(found, None)

    async def _request(self, lun: plan.Lun, request: str) -> LunStatus:
        status = self._luns[lun.number]
        status.requested += 1
        await self._tgtd.update_lun(TID, lun.number, f"request={request}")
        return status

    async def stop(self) -> None:
        """Ends the sessions and tgtd."""
        await background.stop(self._keeper)
        await self._supervisor.stop()
        self._close_portals()
        self._portals.remove(self)
        shutil.rmtree(self.folder, ignore_errors=True)

    def note_refusal(self, initiator: str, address: str, reason: str) -> None:
        """Logs and keeps a refused login that has not reached tgtd."""
        self._relay(f"copygate: login refused: {initiator} at {address}: {reason} (at the portal)")

    async def sessions(self) -> list[Connection]:
        """Who is logged in. Raises a CopygateError when tgtd does not answer.

        A tgtd that misses two deadlines in a row is killed. One may be due to a suspend.
        """
        if not self._set_up.is_set() or not self._has_listened:
            self.hosts.observe(set())
            return []  # nobody can be; and its thread may wait for the store
        asked_s = time.monotonic()
        try:
            found = await self._tgtd.connections(TID)
        except DeadlineError:
            if self._silent_s is not None and asked_s >= self._silent_s:
                self._kill()
            elif asked_s > self._launched_s:
                self._silent_s = self._silent_s or time.monotonic()
                self._on_change()
            raise
        self._silent_s = None
        self.hosts.observe({connection.initiator for connection in found})
        return self._accounts.add_to(found, asked_s, self._present)

    async def settled(self, timeout_s: float) -> None:
        """Waits until it serves as wanted, or was tried once; `reason` says what is wrong."""
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline and self.reason in ("starting", "changing"):  # noqa: ASYNC110
            await asyncio.sleep(0.02)

    # tgtd, the process

    def _launch(self) -> Launch:
        self._set_up.clear()
        self._close_portals()
        self._present, self._launched_s = Present(), time.monotonic()
        self._has_listened = self._is_enforced = False
        self._silent_s = None
        self._luns.clear()
        self._accounts = SessionAccounts()
        self._check_any_portal()
        socket_path(self.folder).unlink(missing_ok=True)
        handover.socket_path(self.folder).unlink(missing_ok=True)
        marked = environment(self.folder) | {luns.MARK_VARIABLE: self._mark}
        return Launch(launch_command(self.folder), marked)

    def _close_portals(self) -> None:
        self._portals.close(self)
        if self._handover is not None:
            self._handover.close()
            self._handover = None

    def _check_any_portal(self) -> None:
        """A tgtd that cannot listen anywhere must not take its volumes over."""
        portals = sorted(self._wanted.portals)
        for portal in portals[1:]:
            with contextlib.suppress(BusyError):
                self._portals.check(portal)
                return
        for portal in portals[:1]:
            self._portals.check(portal)

    async def _ready(self, _process: asyncio.subprocess.Process) -> None:
        """The management answers, and nobody can connect yet."""
        deadline = time.monotonic() + READY_TIMEOUT_S
        while True:
            try:
                kinds = await self._tgtd.backing_stores()
                break
            except UnavailableError as error:
                if time.monotonic() > deadline:
                    raise UnavailableError(
                        f"tgtd was not ready within {READY_TIMEOUT_S:.0f} s",
                        context={"folder": self.folder},
                    ) from error
            await asyncio.sleep(0.01)
        missing = {lun.bstype for lun in self._wanted.luns} - set(kinds)
        if missing:
            raise ConfigError(
                f"tgtd did not load the backing store {min(missing)}",
                context={"it said": self._last_words() or "nothing"},
                hint="`copygate manual iscsi` lists the supported versions of tgt",
            )
        self._handover = handover.Handover(self.folder)
        self._set_up.set()
        self.problem = "starting"
        self._changed.set()

    async def _ask(self) -> None:
        """tgtd takes no notice of SIGTERM: its target is deleted, then it ends when told to."""
        self._close_portals()
        # tgtd deletes the LUNs one by one, and no host may find one missing.
        for lun in [lun for lun in self._present.luns if lun.bstype == plan.BSTYPE][:1]:
            await self._tgtd.update_lun(TID, lun.number, "request=disconnect")
        with contextlib.suppress(NotFoundError):
            while True:
                try:
                    await self._tgtd.delete_target(TID, force=True)
                    break
                except BusyError:  # commands under way: each ends within its deadline
                    await asyncio.sleep(0.05)
        await self._tgtd.shut_down()

    def _relay(self, line: str) -> None:
        text = line.removeprefix(self._mark).removeprefix("tgtd: ")
        noise = text == "tgtd:" or any(known in text for known in NOISE)
        refused = REFUSED.search(text)
        if refused is not None:
            now = datetime.now().astimezone().isoformat(timespec="seconds")
            entry = {"time": now, **refused.groupdict()}
            if (asked := OTHER_TARGET.search(text)) and asked[1] != self._wanted.iqn:
                entry["reason"] = f"there is no such target at this portal: {asked[1]}"
            self.refused.append(entry)
        if line.startswith(self._mark) and luns.update(self._luns, text):
            self._changed.set()
            self._on_change()
        elif line.startswith(self._mark) and (
            self.hosts.read(text) or self._accounts.read(text, self._present)
        ):
            noise = True
        elif not noise:
            self._said = [*self._said[-7:], text]
        log.log(logging.DEBUG if noise else logging.INFO, "[%s] %s", self._wanted.iqn, text)

    def _last_words(self) -> str:
        return self._said[-1] if self._said else ""

    # What it is set up to

    async def _keep(self) -> None:
        backoff = Backoff(RETRY_FIRST_S, RETRY_MAX_S)
        while True:
            is_done = not self.problem and self._wanted.portals <= self._present.portals
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(None if is_done else backoff.take()):
                    await self._changed.wait()
                    backoff.reset()
            self._changed.clear()
            if not self._set_up.is_set():
                continue
            wanted = self._wanted
            if lun := plan.needs_restart(wanted, self._present):
                log.info("[%s] restarting tgtd to remove or reopen LUN %d", wanted.iqn, lun.number)
                self._set_up.clear()
                await self._supervisor.stop()
                self._supervisor.keep_trying()
                continue
            before = self.problem, self.enforces, self._present.portals
            problem = "; ".join(await self._apply(wanted)) or None
            if wanted != self._wanted:
                continue
            self.problem = problem
            if problem not in (None, "changing", before[0]) and wanted.luns:
                log.error("[%s] %s", wanted.iqn, problem)
            if self._present.portals - before[2]:
                log.info("[%s] serving at %s", wanted.iqn, ", ".join(sorted(self._present.portals)))
            if before != (problem, self.enforces, self._present.portals):
                self._on_change()

    async def _apply(self, wanted: Wanted) -> list[str]:
        """Returns the errors. A LUN or portal that fails blocks nothing else. After another
        failure, access is only withdrawn."""
        errors: list[str] = []
        waits: list[str] = []
        is_safe = True
        for action in plan.steps(wanted, self._present, secrets.token_hex(rules.SECRET_MAX // 2)):
            if not is_safe and not isinstance(action, plan.WITHDRAWALS):
                continue
            if isinstance(action, plan.OpenPortal):
                if wanted != self._wanted or not self._may_listen():
                    continue
                self._has_listened = True
            try:
                await self._step(action)
            except UnavailableError as error:
                return [str(error)]
            except CopygateError as error:
                is_lun = isinstance(action, plan.NewLun | plan.DeleteLun)
                (waits if is_lun and isinstance(error, BusyError) else errors).append(str(error))
                is_safe &= is_lun or isinstance(action, plan.OpenPortal)
        going = self._present.luns - wanted.luns
        has_drained = all(self._luns[lun.number].state == luns.RETIRED for lun in going)
        self._is_enforced = is_safe and has_drained and wanted == self._wanted
        if waits and not errors and time.monotonic() < self._changed_s + DRAINING_S:
            return ["changing"]
        return errors + waits

    def _may_listen(self) -> bool:
        """A host that logs in again should find its LUNs ready. If none is, a closed portal sends
        it to another gateway."""
        states = self._luns.values()
        if not any(lun.is_ready for lun in states) and (
            not states or any(lun.at_open for lun in self._wanted.luns)
        ):
            return False
        is_late = time.monotonic() > self._launched_s + OPENING_S
        return is_late or all(lun.state != luns.OPENING for lun in states)

    async def _step(self, action: Action) -> None:
        try:
            await self._do(action)
        except UnavailableError:
            # Dead, or stuck: whether it was done is not known. The supervisor begins anew.
            self._kill()
            raise
        self._present = plan.applied(self._present, action)

    async def _do(self, action: Action) -> None:  # noqa: PLR0912 - a case an action
        tgtd = self._tgtd
        match action:
            case plan.NewTarget(iqn):
                await tgtd.new_target(TID, iqn)
            case plan.SetParameter(name, value):
                await tgtd.set_parameter(TID, name, value)
            case plan.NewLun(lun):
                await self._new_lun(lun)
            case plan.RetireLun(lun) if lun.bstype == plan.BSTYPE:
                await self._request(lun, "retire")
            case plan.RetireLun(lun):
                self._luns[lun.number].state = luns.RETIRED
            case plan.DeleteLun(lun):
                if self._luns[lun.number].state != luns.RETIRED:
                    raise BusyError(f"LUN {lun.number} waits for its last writes")
                await tgtd.delete_lun(TID, lun.number)
                del self._luns[lun.number]
            case plan.NewAccount(account, outgoing):
                await tgtd.new_account(account.user, account.secret)
                await tgtd.bind_account(TID, account.user, outgoing=outgoing)
            case plan.DeleteAccount(user):
                await tgtd.delete_account(user)
            case plan.Allow(None):
                await tgtd.allow_address(TID, "ALL")
            case plan.Allow(str(name)):
                await tgtd.allow_name(TID, name)
            case plan.Refuse(None):
                await tgtd.refuse_address(TID, "ALL")
            case plan.Refuse(str(name)):
                await tgtd.refuse_name(TID, name)
            case plan.OpenPortal(portal):
                if self._handover is None:
                    raise UnavailableError("tgtd has exited")
                self._portals.open(self, portal, self._handover)
            case plan.ClosePortal(portal):
                self._portals.close(self, portal)
            case plan.EndSessions(kept):
                for connection in await tgtd.connections(TID):
                    if kept is None or connection.initiator not in kept:
                        with contextlib.suppress(NotFoundError):  # it went by itself
                            await tgtd.close_connection(TID, connection)

    async def _new_lun(self, lun: plan.Lun) -> None:
        self._said.clear()
        if lun.number in self._luns:
            raise BusyError(f"LUN {lun.number} is still in use by its previous volume")
        # Number 0 is taken, by tgtd's own controller: the module puts the unit in its place.
        number, first = (lun.number, "") if lun.number else (rules.LUN_MAX + 1, "lun-0=yes")
        uuid = f"uuid={lun.uuid}" if lun.uuid else ""
        wait = "wait=no" if lun.bstype == plan.BSTYPE else ""
        options = ";".join(filter(None, (lun.options, lun.at_open, first, uuid, wait)))
        self._luns[lun.number] = LunStatus(luns.OPENING if wait else luns.ACTIVE)
        try:
            await self._tgtd.new_lun(
                TID, number, path=lun.volume, bstype=lun.bstype, bsopts=options
            )
        except UnavailableError:
            raise
        except CopygateError as error:
            self._luns.pop(lun.number, None)
            # tgtd's code says only that it failed; why is in its log.
            await asyncio.sleep(0.05)
            why = next((line for line in self._said if CANNOT_OPEN in line), self._last_words())
            raise CopygateError(
                f"LUN {lun.number} cannot be served: {why or error.message}",
                context={"volume": lun.volume},
            ) from error

    def _kill(self) -> None:
        log.error("[%s] tgtd does not respond; killing it", self._wanted.iqn)
        self._supervisor.kill()
