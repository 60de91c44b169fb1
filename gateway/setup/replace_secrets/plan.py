# SPDX-License-Identifier: BSD-3-Clause
"""Plans `cluster replace-secrets`, which replaces the authorities of etcd and the cluster.

Either old key gives access to the metadata, so no new key is stored there until both are invalid.
One server therefore becomes etcd's only member, and the other machines return with a token.
The functions `plan_*` are pure.
"""

import contextlib
from collections.abc import Callable
from dataclasses import replace

from gateway.errors import (
    AccessError,
    BusyError,
    ForeignError,
    InvalidArgumentError,
    UnavailableError,
)
from gateway.health.status import Status
from gateway.setup import checks, layout, services, state
from gateway.setup.actions import Actions
from gateway.setup.draft import Draft, unreachable
from gateway.setup.etcd import client as etcd
from gateway.setup.etcd import repair as etcd_repair
from gateway.setup.model import Facts, Machine, Pending, Request, Secrets, Stage
from gateway.setup.observe import observe, observe_despite_denial
from gateway.setup.replace_secrets import actions
from gateway.setup.step import Step

FIRST, FURTHER = Pending.SECRETS, Pending.SECRETS_JOIN
LOSS = (
    "All users, tokens and web logins will be deleted. IO stops until the other machines have "
    "joined again, and iSCSI hosts can get IO errors, so stop their programs first. No volume or "
    "file is lost."
)


def steps_first() -> list[Step]:
    machine = _checked(FIRST)
    if machine.pending:
        return plan_first(
            observe(Request(), asks_cluster=False), machine, None, etcd.new_authority()
        )
    return plan_first(observe_despite_denial(), machine, actions.status(), etcd.new_authority())


def steps_further(read_token: Callable[[], str]) -> list[Step]:
    machine = _checked(FURTHER)
    if machine.pending == FURTHER:
        facts = observe(Request(), asks_cluster=False)
        if machine.stage == Stage.SWITCHED:
            return plan_further(facts, machine)
        if "token" in facts.identities:
            with contextlib.suppress(AccessError):  # the secrets have been replaced once more
                return plan_further(services.despite_denials(lambda: observe(Request())), machine)
    if actions.is_current(token := read_token()) and machine.pending != FURTHER:
        return []
    text, begun = "join with the token", machine.at(FURTHER)
    return [Step(text, actions.redeem, token, begun).replanning()]


def _checked(option: Pending) -> Machine:
    machine = state.load().machine
    if machine is None or not machine.is_done:
        raise InvalidArgumentError("run this on a machine whose setup is complete")
    has_lost_race = (machine.pending, machine.stage) == (
        FIRST,
        Stage.BEGUN,
    )  # against another server
    if machine.pending != option and not has_lost_race:
        machine.check_nothing_pending()
    return machine


def plan_first(facts: Facts, machine: Machine, status: Status | None, new: Secrets) -> list[Step]:
    """`new` has a new authority for etcd."""
    draft = Draft(facts, machine)
    cluster, begun = draft.cluster, replace(machine, pending=FIRST)
    if (own := draft.server) is None or own.is_witness or not cluster.has_vote(own):
        raise InvalidArgumentError(
            f"run this on {cluster.metadata_servers[0].name}",
            hint="if you have done so, add --join",
        )
    if not machine.pending:
        _check_cluster(draft, status)
        draft.steps.append(
            Step("begin the replacement", Actions.save_machine, begun).confirmed(LOSS)
        )
    draft.keep_copy()
    if cluster.has_own_etcd:
        if machine.stage != Stage.SWITCHED:
            draft.add("become the only member of etcd", actions.isolate, own, cluster)
            draft.add(
                "record the removal of the others",
                Actions.save_machine,
                replace(begun, stage=Stage.SWITCHED),
            )
        keys = replace(
            cluster.secrets, etcd_certificate=new.etcd_certificate, etcd_key=new.etcd_key
        )
        draft.cluster = replace(cluster, secrets=keys)
        draft.add("create a new authority for etcd", Actions.keep_copy, draft.cluster)
        draft.add(f"write {layout.ETCD_CA}", Actions.write, layout.ETCD_CA, keys.etcd_certificate)
        draft.add("issue a certificate for etcd", Actions.certify, own, keys)
        draft.add(f"restart {layout.ETCD}", services.restart, layout.ETCD)
        draft.add(f"restart {layout.MDS}", services.restart, layout.MDS)
    text = f"replace the cluster's authority, and make root the administrator admin@{machine.name}"
    draft.add(text, actions.replace_authority, machine, own)
    _restart(draft)
    draft.add("store the cluster's record", actions.overwrite, draft.cluster)
    _end(draft)
    return draft.steps


def _check_cluster(draft: Draft, status: Status | None) -> None:
    if status is None or draft.facts.remote is None:
        raise UnavailableError(
            "no metadata server accepts this machine",
            hint="if another server has replaced the secrets, add --join; see `copygate status`",
        )
    for other in draft.cluster.servers:
        if not other.is_ready:
            raise BusyError(
                f"the setup of {other.name} is unfinished", hint="run `copygate setup` there"
            )
        is_rival = other != draft.server and checks.is_up(other.address, status)
        if is_rival and not draft.cluster.has_own_etcd:
            raise BusyError(
                f"with an external etcd, {other.name} could lead and read the new secrets",
                hint=f"replace etcd's credentials, and stop {layout.MDS} on the other servers",
            )


def plan_further(facts: Facts, machine: Machine) -> list[Step]:
    """For a machine that has used its token."""
    draft = Draft(facts, machine)
    if machine.stage != Stage.SWITCHED:
        if facts.remote is None:
            raise unreachable()
        draft.cluster = facts.remote.cluster
        if facts.cached and facts.cached.server(machine) and draft.server is None:
            raise ForeignError(f"{machine.name} has been replaced, and is no server any more")
        draft.keep_copy()
        draft.write_files()
        if (own := draft.server) is not None and draft.cluster.has_own_etcd:
            draft.add("issue a certificate for etcd", Actions.certify, own, draft.cluster.secrets)
            draft.add("return to etcd", etcd_repair.readmit, own, draft.cluster)
        text = f"create new identities for {machine.name}"
        draft.add(text, actions.enrol, machine, is_server=own is not None)
        _restart(draft)
        draft.add(
            "record the new identities",
            Actions.save_machine,
            replace(machine, stage=Stage.SWITCHED),
        )
    if facts.identities & {"token", "used token"}:
        draft.add("delete the identity that the token gave", Actions.dismiss, machine.name)
    _end(draft)
    return draft.steps


def _restart(draft: Draft) -> None:
    for unit in (layout.MDS, layout.FS) if draft.server else ():
        draft.add(f"restart {unit}", services.restart, unit)
    draft.add("wait for a metadata server", services.await_leader)
    draft.add("restart the chunkservers", services.restart_disks, draft.machine)
    draft.add("restart the gateways", services.restart, *layout.GATEWAYS)


def _end(draft: Draft) -> None:
    done = draft.machine.at(Pending.NONE)
    draft.add("record that this machine has the new secrets", Actions.save_machine, done)
