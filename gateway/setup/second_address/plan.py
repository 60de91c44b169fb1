# SPDX-License-Identifier: BSD-3-Clause
"""Plans what a machine's second address needs. Pure."""

from dataclasses import replace

from gateway.errors import ConfigError, ExistsError, InvalidArgumentError
from gateway.network.obstacles import words
from gateway.rpc.resolve import family_of
from gateway.setup import layout
from gateway.setup.draft import Draft, unreachable
from gateway.setup.model import Facts, Machine, Request
from gateway.setup.second_address import actions


def requested(request: Request, facts: Facts, machine: Machine) -> Machine:
    """The machine with the requested second address, if its interfaces allow that."""
    if (address := request.second_address) is None:
        return machine
    if address:
        if not facts.has_second_address:
            raise InvalidArgumentError(
                f"{address} is not an address at which others can reach this machine",
                hint="give it to the second port, also for later boots, and name it without /BITS",
            )
        if family_of(machine.address) != family_of(address):
            raise InvalidArgumentError(
                f"the second address needs the IP version of the first, {machine.address}"
            )
        if facts.second_obstacle is not None:
            reason, remedy = words(facts.second_obstacle, "this machine")
            raise ConfigError(f"cannot use {address}: {reason}", hint=remedy)
    return replace(machine, second_address=address)


def check(draft: Draft) -> None:
    """For a machine that has its place in the cluster, before any step."""
    machine, before = draft.machine, draft.facts.machine
    if (address := machine.second_address) == (before.second_address if before else ""):
        return
    if draft.server is None:
        raise InvalidArgumentError("only the first three machines can use a second network")
    for other in draft.cluster.servers:
        if other != draft.server and address and address in (other.address, other.second_address):
            raise ExistsError(f"{address} is an address of {other.name}")
    if machine.is_done and draft.facts.remote is None:
        raise unreachable()
    if machine.is_done and address:
        draft.steps.insert(0, actions.CHECK_RELEASE)


def record(draft: Draft) -> None:
    """The machine's own value counts, because an earlier release drops it from the record."""
    address, server = draft.machine.second_address, draft.server
    if server is not None and server.second_address != address and draft.stored:
        text = f"the second address {address}" if address else "that the second address is gone"
        draft.change_server(f"tell the other servers {text}", second_address=address)


def start_or_stop(draft: Draft) -> None:
    """The unit notices later changes of its file. The follower reports for it."""
    facts = draft.facts
    if draft.machine.second_address:
        draft.start(layout.NETWORK, layout.FOLLOWER)
    elif layout.NETWORK in facts.applied.units or layout.NETWORK_SETTINGS in facts.files:
        draft.add(f"stop and disable {layout.NETWORK}", actions.stop)
