# SPDX-License-Identifier: BSD-3-Clause
"""Plans `recover last-server`: the one server that is left gives up the others."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from gateway.errors import BusyError, InvalidArgumentError
from gateway.setup import addresses, survey, witness
from gateway.setup.actions import Actions
from gateway.setup.draft import Draft
from gateway.setup.etcd import repair as etcd_repair
from gateway.setup.last_server import actions
from gateway.setup.model import Cluster, Facts, Pending, Request, Server
from gateway.setup.observe import observe
from gateway.setup.step import Step
from gateway.setup.survey import Damage

OPTION, KEEPING = Pending.LAST_SERVER, Pending.LAST_SERVER_WITH_DISKS


@dataclass(frozen=True, slots=True)
class Found:
    damage: Damage
    running: tuple[str, ...] = ()
    """The other servers that accept a connection."""
    is_alone: bool = False
    """This server's member of etcd leads, and is the only one."""
    has_link: bool = True


def other_names() -> list[str]:
    return [one.name for one in _servers(observe(Request(repairs=False), asks_cluster=False))[2]]


def steps(option: Pending) -> list[Step]:
    facts = observe(Request(repairs=False))
    draft, own, others = _servers(facts)
    return plan(
        facts,
        Found(
            survey.local_damage([one.name for one in others]),
            survey.running(others),
            draft.cluster.has_own_etcd and survey.etcd_members(own) == (own.member,),
            addresses.has_link(own.address),
        ),
        option,
    )


def plan(facts: Facts, found: Found, option: Pending = OPTION) -> list[Step]:
    """Pure. The servers leave the record last, because a repetition finds them there."""
    draft, own, others = _servers(facts)
    machine, names = draft.machine, [one.name for one in others]
    if not others:
        _mark(draft, Pending.NONE, "record that this is the only server")
        return draft.steps
    if not found.has_link:
        raise survey.link_is_down(own.address)
    if found.running and not (machine.pending and found.is_alone):
        if machine.pending:
            _mark(draft, Pending.NONE, "abandon the recovery")
            return [draft.steps[0].replanning()]
        raise BusyError(
            f"{found.running[0]} is running, so this is not the only server",
            hint="turn it off for good, or see what is lost: copygate recover",
        )
    if not draft.cluster.has_vote(own):
        raise InvalidArgumentError(
            f"this machine cannot continue without {names[0]}, because no third one had joined",
            hint="mount its data disks on a new machine, and run there: "
            "copygate recover from-disks --disk DIRECTORY",
        )
    loss = _describe(names, found.damage, option)
    if machine.pending != option:
        _mark(draft, option, f"begin to give up {' and '.join(names)}")
        draft.steps[-1] = draft.steps[-1].confirmed(loss)
    uids = tuple(one.uid for one in others)
    before = draft.cluster
    gone = (replace(one, keeps_disks=option == KEEPING) for one in others)
    draft.cluster = replace(before, servers=(own, *gone), giving_up=())
    for name in names:
        draft.cluster = draft.cluster.without(name)
    draft.write_files()
    restarts = draft.cluster.has_own_etcd and not (found.is_alone and facts.remote)
    if restarts:
        text = "restart etcd with this server as its only member"
        draft.add(text, etcd_repair.restart_alone, own)
    draft.add("wait for the metadata server", actions.await_mds)
    if restarts or facts.remote is None:
        draft.steps[-1] = draft.steps[-1].replanning()
    text = "label the disks, so that the other servers never take them back"
    draft.add(text, actions.label, machine.disks, uids)
    _announce(draft, before, uids)
    for name in names:
        draft.add(f"revoke the identities of {name}", Actions.revoke, name)
    if option != KEEPING:
        if copysets := found.damage.copysets:
            text = f"continue {len(copysets)} copysets with their surviving replica"
            force = Step(text, actions.force, copysets, found.damage.disks)
            draft.steps.append(force.confirmed(loss))
        draft.add("retire the lost disks", actions.retire, found.damage.disks)
    draft.store(f"record that {own.name} is the only server", draft.cluster)
    _mark(draft, Pending.NONE, "record that the recovery is complete")
    return draft.steps


def _servers(facts: Facts) -> tuple[Draft, Server, list[Server]]:
    machine = facts.machine
    draft = Draft(facts, machine) if machine and machine.is_done else None
    if draft is None or (own := draft.server) is None:
        raise InvalidArgumentError(
            "run this on the one of the first three machines that is left",
            hint="if none is, use `copygate recover from-disks`",
        )
    witness.check_has_metadata_server(own, draft.cluster)
    if draft.machine.pending not in (OPTION, KEEPING):
        draft.machine.check_nothing_pending()
    return draft, own, [one for one in draft.cluster.servers if one != own]


def _announce(draft: Draft, before: Cluster, uids: tuple[str, ...]) -> None:
    if before.giving_up != uids:
        after = draft.cluster
        draft.store("tell the other servers to stop, if they run", replace(before, giving_up=uids))
        draft.cluster = after


def _mark(draft: Draft, pending: Pending, text: str) -> None:
    if draft.machine.pending != pending:
        draft.machine = replace(draft.machine, pending=pending)
        draft.add(text, Actions.save_machine, draft.machine)


def _describe(names: Sequence[str], damage: Damage, option: Pending) -> str:
    lines = [
        f"This gives up {' and '.join(names)}, "
        + ("but not their data disks." if option == KEEPING else "with the data on their disks."),
        "Check at the machines that they are turned off. Servers that are only unreachable still "
        "serve, and all that they have written since this one lost contact is discarded.",
    ]
    if option == KEEPING:
        return "\n".join([*lines, "IO waits until one of them has joined again with its disks."])
    lines.append("If their data disks are intact, add --keep-disks, which keeps their replicas.")
    if damage.outdated:
        lines.append("These volumes can lose the writes that had not reached the surviving disks:")
        lines += [f"  {path}" for path in damage.outdated]
        lines.append("Their clients are fenced, and they are held until you accept them.")
    elif not damage.unreadable:
        lines.append("No volume loses a write.")
    if damage.unreadable:
        lines.append("These volumes have data of which no replica is left:")
        lines += [f"  {path}" for path in damage.unreadable]
    lines.append("If this server was down before the others, all later changes are lost too.")
    return "\n".join(lines)
