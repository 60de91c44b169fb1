# SPDX-License-Identifier: BSD-3-Clause
"""Runs the planned steps: once for the command, and continually to follow the cluster."""

import contextlib
import logging
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from functools import cache, partial
from pathlib import Path

from gateway import cancellation, filestat
from gateway.api.security import Security
from gateway.api.system_files import check_visible
from gateway.base import token as token_text
from gateway.base.progress import NoticeCallback, ProgressCallback
from gateway.base.results import OMIT_IF_NONE
from gateway.daemon import data_disk, folder
from gateway.errors import (
    BusyError,
    ConfigError,
    CopygateError,
    DeadlineError,
    InvalidArgumentError,
    OperationCancelledError,
    UnavailableError,
)
from gateway.health import health
from gateway.health.status import Status
from gateway.setup import state, summary, web_page
from gateway.setup.actions import (
    FOLLOW_S,
    JOIN_HINT,
    TOKEN_ROLES,
    Actions,
    ChangedError,
    patiently,
)
from gateway.setup.checks import if_lost
from gateway.setup.etcd import vote
from gateway.setup.model import SERVERS, Machine, Request
from gateway.setup.observe import observe
from gateway.setup.old_servers import plan as old_servers
from gateway.setup.plan import plan
from gateway.setup.replace_secrets import actions as replace_secrets_actions
from gateway.setup.replace_secrets import plan as secrets_plan
from gateway.setup.reset import plan as reset
from gateway.setup.restart import actions as restart_actions
from gateway.setup.restart import plan as restart
from gateway.setup.second_address import reporter
from gateway.setup.set_address import plan as set_address
from gateway.setup.site_units import SiteUnits
from gateway.setup.step import Step
from gateway.setup.web_page import WebPage

log = logging.getLogger("gateway.setup")

WAIT_S = 900
"""For the setup of another machine."""
SETTLE_S = 60
DISCOVERY_S = 10
"""For the MDS to find a new member of etcd."""
RECHECK_S = 3600
_TOKEN_USED = f"the token was used, and the join undone; {JOIN_HINT}"
_STATE = "setup's state directory"
Planner = Callable[[], list[Step]]
"""Observes the machine, and returns the steps that are still missing."""


@dataclass(frozen=True, slots=True)
class Outcome:
    changed: bool
    steps: tuple[str, ...]
    """Those that were run, or in a dry run would be."""
    survives_machine_loss: bool = False
    summary: tuple[str, ...] = ()
    token: str | None = field(default=None, repr=False, metadata=OMIT_IF_NONE)
    """For the next machines."""
    losses: tuple[str, ...] = ()
    """What the steps can lose, and need a confirmation for."""
    web: WebPage | None = field(default=None, metadata=OMIT_IF_NONE)


def _refuse(loss: str) -> None:
    raise InvalidArgumentError(f"this needs a confirmation: {loss}")


def set_up(
    request: Request,
    read_token: Callable[[], str],
    *,
    dry_run: bool,
    notice: NoticeCallback,
    progress: ProgressCallback | None = None,
    confirm: Callable[[str], None] = _refuse,
) -> Outcome:
    """Calls `read_token` only if this machine has yet to join. `notice` precedes each step."""
    check_system()
    check_visible(Path(sys.prefix, "bin/copygate"))
    before = state.load()
    if request.join and before.machine is None and not before.seeds:
        request = replace(request, token=checked_token(read_token()))
    planner = _planner(request)
    if request.address and set_address.is_wanted(request, before.machine):
        planner = partial(set_address.steps, request.address)
    try:
        outcome = carry_out(
            planner, dry_run=dry_run, notice=notice, progress=progress, confirm=confirm
        )
    except CopygateError as error:
        if request.join and not dry_run:
            _abandon_join(error, notice)
        raise
    after = state.load().machine
    is_new = after and after.is_founder and not (before.machine and before.machine.is_done)
    return replace(outcome, token=new_token()) if is_new and not dry_run else outcome


def _abandon_join(error: CopygateError, notice: NoticeCallback) -> None:
    """After a refusal. An outage or an interruption leaves the join to be resumed."""
    local = state.load()
    is_refusal = not isinstance(error, UnavailableError | OperationCancelledError)
    if is_refusal and local.machine is None and local.seeds:
        with _locked():
            if state.load().machine is None:
                reset.ABANDON.run(Actions(notice))
                error.hint = "; ".join(filter(None, (error.hint, _TOKEN_USED)))


def replace_secrets(
    read_token: Callable[[], str] | None,
    *,
    dry_run: bool,
    notice: NoticeCallback,
    progress: ProgressCallback | None = None,
    confirm: Callable[[str], None] = _refuse,
) -> Outcome:
    """Without `read_token`, this is the first machine. Others may be waiting, so it does not."""
    planner: Planner = secrets_plan.steps_first
    if read_token is not None:
        planner = partial(secrets_plan.steps_further, cache(lambda: checked_token(read_token())))
    outcome = carry_out(
        planner, dry_run=dry_run, notice=notice, progress=progress, confirm=confirm, settle_s=0
    )
    if read_token is None and not dry_run and (machine := state.load().machine):
        return replace(outcome, token=replace_secrets_actions.token_for_others(machine))
    return outcome


def _planner(request: Request) -> Planner:
    return lambda: plan(request, observe(request))


def carry_out(
    planner: Planner,
    *,
    dry_run: bool,
    notice: NoticeCallback,
    progress: ProgressCallback | None = None,
    confirm: Callable[[str], None] = _refuse,
    settle_s: float = SETTLE_S,
) -> Outcome:
    """Runs any operation. `confirm` gets each Step.loss, and raises unless the user agrees."""
    check_system()
    steps = planner()  # a refusal leaves no trace
    if dry_run:
        return Outcome(False, tuple(step.text for step in steps), losses=_losses(steps))
    done: list[Step] = []
    before = state.load().machine
    if steps:
        with _locked():
            done = _converge(planner, Actions(notice, progress), confirm)
    outcome = Outcome(bool(done), tuple(step.text for step in done), losses=_losses(done))
    after = state.load()
    if after.machine is None or after.cluster is None:
        return replace(outcome, summary=("This machine is in no cluster.",))
    is_short = after.cluster.has_three and len(after.cluster.servers) < SERVERS
    can_settle = done and not (is_short or after.cluster.rebuilding)
    status = _status(after, settle_s if can_settle else 0)
    return replace(
        outcome,
        survives_machine_loss=summary.is_redundant(after.cluster, status),
        summary=(*summary.describe(after.cluster, status), *_boot_warnings(after.machine)),
        web=None
        if after.cluster.rebuilding
        else web_page.describe(after, with_link=not (before and before.is_done)),
    )


def _boot_warnings(machine: Machine) -> Iterator[str]:
    directories = (Path(disk.data).resolve() for disk in machine.disks)
    for target in data_disk.needed_to_boot(directories, data_disk.mounts(fstab=True)):
        yield f"Warning: add nofail to {target} in /etc/fstab, or a dead disk stops the boot."


def _losses(steps: list[Step]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(step.loss for step in steps if step.loss))


def checked_token(text: str) -> str:
    if token_text.PREFIX not in text:
        raise InvalidArgumentError("this is not a join token", hint=JOIN_HINT)
    return text


def new_token() -> str:
    """For the servers that are missing, or else for one machine."""
    check_system()
    local = state.load()
    if not (local.machine and local.cluster and local.cluster.server(local.machine)):
        raise InvalidArgumentError("run this on one of the cluster's first three machines")
    uses = max(1, SERVERS - len(local.cluster.servers))
    with state.session(local.servers, "admin") as admin:
        return patiently(lambda: Security(admin).create_token(TOKEN_ROLES, uses=uses)).token or ""


def is_rebuilding() -> bool:
    return bool((cluster := state.load().cluster) and cluster.rebuilding)


def check_system() -> None:
    if os.geteuid() != 0 or not filestat.is_dir(Path("/run/systemd/system")):
        raise ConfigError("this command must run as root, on a machine with systemd")


def check_machine(*, is_resumable: bool = False) -> None:
    """For a request that would otherwise found a cluster."""
    check_system()
    machine = state.load().machine
    if not (is_resumable and machine and machine.pending):
        state.finished_machine()


@contextlib.contextmanager
def _locked() -> Iterator[None]:
    directory = folder.make_folder(state.DIRECTORY, _STATE, None)
    descriptor = patiently(lambda: folder.hold(directory, _STATE, None))
    try:
        yield
    finally:
        os.close(descriptor)


def _converge(planner: Planner, actions: Actions, confirm: Callable[[str], None]) -> list[Step]:
    done: list[Step] = []
    agreed: set[str] = set()
    deadline = time.monotonic() + WAIT_S
    while True:
        steps = planner()
        if losses := [loss for loss in _losses(steps) if loss not in agreed]:
            confirm("\n".join(losses))
            agreed.update(losses)
            continue  # the facts may have changed before the answer
        with contextlib.suppress(ChangedError):
            for step in steps:
                if step.action is not Actions.wait or step not in done:
                    actions.notice(step.text)
                    done.append(step)
                elif time.monotonic() > deadline:
                    raise DeadlineError(
                        f"the setup of {step.arguments[0]} has not finished",
                        hint=f"run `copygate setup` there; {if_lost(str(step.arguments[0]))}",
                    )
                step.run(actions)
                if step.replans:
                    break
            else:
                return done


def _status(local: state.Local, settle_s: float) -> Status | None:
    """Waits a while for the daemons that have just started."""
    deadline, status = time.monotonic() + settle_s, None
    with state.session(local.servers, "machine") as mds:
        while True:
            with contextlib.suppress(UnavailableError):
                status = health.status(mds)
            if status and status.ready:
                if not (local.cluster and summary.etcd_problems(local.cluster, status)):
                    return status
                deadline = min(deadline, time.monotonic() + DISCOVERY_S)
            if time.monotonic() >= deadline:
                return status
            cancellation.sleep(1)


def follow() -> None:
    """Applies the changes that setup makes on other machines, and renews certificates. Forever."""
    threading.Thread(target=reporter.report_always, name="network", daemon=True).start()
    due_s, problem = 0.0, ""
    followed: int | None = None
    site = SiteUnits()
    while True:
        try:
            local = state.load()
            machine = local.machine
            is_done = machine is not None and machine.is_done and not machine.given_up_by
            # A survivor's own MDS reports no change, so it asks the former servers.
            is_left = is_done and old_servers.may_be_survivor(local.cluster) and old_servers.steps()
            revision = _revision(local) if is_done and not is_left else None
            if is_done and (revision is None or revision != followed) and old_servers.steps():
                with _locked():
                    _converge(old_servers.steps, Actions(log.info), _refuse)
                continue
            if revision is not None:
                with state.session(local.servers, "machine") as mds:
                    site.follow(mds)
            if is_done and (time.monotonic() >= due_s or revision not in (None, followed)):
                followed = revision
                with _locked():
                    _converge(_planner(Request(repairs=False)), Actions(log.info), _refuse)
                    _converge(restart.deferred_steps, Actions(log.info), _refuse)
                _renew_admin(local)
                if vote.steps():
                    with _locked():
                        _converge(vote.steps, Actions(log.info), _refuse)
                due_s = time.monotonic() + (
                    3 * FOLLOW_S if restart_actions.is_deferred() else RECHECK_S
                )
            problem = ""
        except (CopygateError, OSError) as error:
            if str(error) != problem and not isinstance(error, BusyError):
                log.warning("%s", problem := str(error))
            due_s = time.monotonic() + 6 * FOLLOW_S
        time.sleep(FOLLOW_S)


def _revision(local: state.Local) -> int | None:
    """0 after a restore of the metadata. None after any failure, so that etcd's certificate is
    renewed without the cluster."""
    with contextlib.suppress(CopygateError), state.session(local.servers, "machine") as mds:
        return state.fetch(mds)[0].revision
    return None


def _renew_admin(local: state.Local) -> None:
    """Root may run no command here for months. A connection renews the identity if that is due."""
    with contextlib.suppress(CopygateError), state.session(local.servers, "admin") as admin:
        admin.status()
