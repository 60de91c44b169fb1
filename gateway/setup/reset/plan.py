# SPDX-License-Identifier: BSD-3-Clause
"""Plans `machine reset`, which undoes a cluster or a join that holds no data."""

from dataclasses import replace

from gateway.errors import BusyError, UnavailableError
from gateway.health.status import Status
from gateway.setup import checks, layout, state
from gateway.setup.actions import Actions
from gateway.setup.draft import Draft
from gateway.setup.model import SERVERS, Cluster, Facts, Machine, Pending, Request
from gateway.setup.observe import observe, observe_despite_denial
from gateway.setup.reset import actions
from gateway.setup.reset.actions import Contents
from gateway.setup.step import Step

_SAVE = "save what you need with `copygate export`, and delete it all, volumes with --permanent"
ABANDON = Step("delete the user and the identity that the token gave", actions.abandon_join)


def steps() -> list[Step]:
    local = state.load()
    if local.machine is None:
        return [ABANDON] if local.seeds else []
    if loss := loss_without_disks(local.machine, local.cluster):
        return plan_without_disks(
            observe(Request(repairs=False), asks_cluster=False), local.machine, loss
        )
    facts = observe_despite_denial()
    return plan(facts, local.machine, actions.observe_contents(local.machine))


def loss_without_disks(machine: Machine, cached: Cluster | None) -> str:
    """Empty unless the machine can be reset without its cluster, and keep its disks."""
    if machine.given_up_by:
        return (
            "This deletes the identities and the metadata of this server, which can then no longer "
            f"return without {' and '.join(machine.given_up_by)}. Its data disks stay as they are."
        )
    if machine.rebuilds and (cached is None or cached.rebuilding):
        return (
            "This abandons the rebuild, and deletes this machine's new identities and metadata. "
            "Its data disks stay as they are. Run this command on each machine of the rebuild."
        )
    return ""


def plan_without_disks(facts: Facts, machine: Machine, loss: str) -> list[Step]:
    """Pure."""
    begin = Step("begin the reset", Actions.save_machine, machine.at(Pending.RESET))
    units = (*_units(facts, machine), layout.ETCD)
    text = "delete the metadata and the identities, and keep the data disks"
    return [
        begin if machine.pending is Pending.RESET else begin.confirmed(loss),
        Step("stop and disable the services", actions.stop, units),
        Step(text, actions.erase, replace(machine, disks=())),
        Step("remove setup's settings and records", actions.unconfigure, machine),
    ]


def plan(facts: Facts, machine: Machine, contents: Contents) -> list[Step]:
    """Pure."""
    # A machine whose join has failed early may have no record.
    draft = Draft(
        facts if facts.remote or facts.cached else replace(facts, cached=Cluster()), machine
    )
    cluster, own, answers = draft.cluster, draft.server, facts.remote is not None
    others = [one for one in cluster.servers if one != own]
    if (
        machine.pending is Pending.RESET
        and contents.held
        and own
        and _can_hold_data(draft, contents)
    ):
        return _revert(draft)
    _check(draft, contents)
    is_last = not others and (machine.is_founder or own is not None)
    if is_last:
        loss = "The cluster will be deleted, with its users and settings. It has no volumes."
        if not cluster.has_own_etcd:
            loss += " Its keys stay in your etcd: delete them before the next setup."
    else:
        loss = f"{machine.name} will leave its cluster. It holds no data."
        if own is not None and not answers:
            loss += f" Afterwards run `copygate machine remove {machine.name}` on the first server."
    begin = Step("begin the reset", Actions.save_machine, machine.at(Pending.RESET))
    draft.steps.append(begin if machine.pending is Pending.RESET else begin.confirmed(loss))
    draft.add("stop and disable the services", actions.stop, _units(facts, machine))
    if not is_last:
        if own is not None and answers:
            draft.store(f"record that {machine.name} is gone", cluster.without(machine.name))
        else:
            draft.keep_copy()
        gone = next((one for one in draft.cluster.former if one.uid == machine.uid), None)
        if gone and {layout.ETCD_CA, layout.ETCD_PEM} <= facts.files.keys():
            draft.add(f"remove {machine.name} from etcd", actions.leave_etcd, gone, others)
        draft.add(f"delete the users of {machine.name}", actions.resign, waits=answers)
    draft.add(f"stop and disable {layout.ETCD}", actions.stop, (layout.ETCD,))
    places = ", ".join(disk.data for disk in machine.disks)
    draft.add(f"delete the metadata, the identities and {places}", actions.erase, machine)
    draft.add("remove setup's settings and records", actions.unconfigure, machine)
    return draft.steps


def _revert(draft: Draft) -> list[Step]:
    """The cluster got data after an interruption. The next plan is the refusal."""
    for unit in draft.facts.applied.units:
        draft.add(f"enable and start {unit} again", actions.resume, unit)
    kept = draft.machine.at(Pending.NONE)
    return [*draft.steps, Step("abandon the reset", Actions.save_machine, kept).replanning()]


def _can_hold_data(draft: Draft, contents: Contents) -> bool:
    """A server with a vote can have the only copy of some metadata, even with empty disks."""
    machine = draft.machine
    has_vote = machine.is_done and (machine.is_founder or draft.cluster.has_three)
    return has_vote or bool(contents.filled)


def _units(facts: Facts, machine: Machine) -> tuple[str, ...]:
    """In the order in which they stop. A unit whose start has failed is not in `applied`."""
    disks = (disk.unit for disk in machine.disks)
    first = (*[layout.NETWORK] * bool(machine.second_address), layout.MDS, layout.FS)
    known = (*first, *disks, *layout.GATEWAYS, *facts.applied.units, layout.FOLLOWER)
    return tuple(unit for unit in reversed(dict.fromkeys(known)) if unit != layout.ETCD)


def _check(draft: Draft, contents: Contents) -> None:
    machine, cluster, own, status = draft.machine, draft.cluster, draft.server, contents.status
    has_begun = machine.pending is Pending.RESET
    if machine.adopts and not machine.is_done:
        raise BusyError("the adoption is unfinished", hint="run: copygate setup")
    if own is None and has_begun:
        return
    if own is None and not machine.is_founder:
        # A disk that is not mounted looks empty.
        started = (disk.data for disk in machine.disks if disk.unit in draft.facts.applied.units)
        if used := (*contents.filled, *started):
            raise BusyError(
                f"{used[0]} may hold replicas",
                hint=f"run on a server: copygate machine remove {machine.name}",
            )
        return
    if not _can_hold_data(draft, contents):
        return
    if status is None or draft.facts.remote is None:
        if has_begun and len(cluster.servers) <= 1:
            return
        raise UnavailableError(
            "no metadata server answers, so setup cannot tell whether the cluster holds data",
            hint="start the servers, and see `copygate status`",
        )
    if contents.held:
        raise BusyError(
            f"the cluster holds data: {', '.join(contents.held)}",
            hint="to give up only this machine, turn it off and run on a new one: "
            f"copygate machine replace {machine.name} "
            f"{'--witness' if machine.is_witness else '--disk DIRECTORY'}; "
            f"to dissolve the cluster, {_SAVE}"
            if cluster.has_three and len(cluster.servers) == SERVERS
            else f"{_SAVE}; to move the disks to another machine, see `copygate manual recovery` "
            "under All servers",
        )
    if not has_begun:
        _check_disks(machine, contents, status)
        _check_others(draft, status)


def _check_disks(machine: Machine, contents: Contents, status: Status) -> None:
    """Metadata that was lost or restored has no volumes either, but admits no disk with data."""
    admitted = {one.data for one in checks.disks_of(machine.name, status) if one.online}
    for data in contents.filled:
        if data not in admitted or status.not_fit:
            raise BusyError(
                f"{data} is not empty, and the cluster does not confirm that it holds no data",
                hint="it may have the only copy; start its chunkserver, and see `copygate status`",
            )


def _check_others(draft: Draft, status: Status) -> None:
    """The machines that remain must be able to tell that they hold no data."""
    cluster = draft.cluster
    if units := sorted(u for u in draft.facts.active_units if "@" in u and "chunkserver" not in u):
        raise BusyError(f"{units[0]} uses the cluster", hint="stop and disable it first")
    servers = {one.name for one in (*cluster.servers, *cluster.former)}
    for name in sorted({one.server for one in status.chunkservers} - servers):
        raise BusyError(
            f"{name} still uses this cluster", hint=f"run first: copygate machine remove {name}"
        )
    others = [one for one in cluster.servers if one != draft.server]
    if others and all(one.is_witness for one in others):
        raise BusyError(
            f"the witness {others[0].name} depends on this machine",
            hint="first run `copygate machine reset` there",
        )
    if others and draft.machine.is_founder and not cluster.has_three:
        raise BusyError(
            f"{others[0].name} depends on this machine",
            hint="first run `copygate machine reset` there, or here: "
            f"copygate machine remove {others[0].name}",
        )
    for other in others:
        if not checks.answers(other, status):
            raise BusyError(
                f"{other.name} does not answer, so etcd would lose its quorum",
                hint=f"start it; {checks.if_lost(other.name)}",
            )
