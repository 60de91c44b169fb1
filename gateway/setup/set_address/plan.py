# SPDX-License-Identifier: BSD-3-Clause
"""Plans `machine set-address`."""

from dataclasses import replace

from gateway.errors import BusyError, ConfigError, ExistsError, NotFoundError
from gateway.rpc.endpoint import parse_endpoint, written
from gateway.rpc.resolve import family_of
from gateway.setup import addresses, checks, layout, services, state
from gateway.setup.actions import Actions
from gateway.setup.draft import Draft, unreachable
from gateway.setup.model import SERVER_PORTS, Facts, Machine, Pending, Request, Server, Stage
from gateway.setup.observe import observe
from gateway.setup.set_address import actions
from gateway.setup.set_address.actions import Move
from gateway.setup.settings import with_variables
from gateway.setup.step import Step


def is_wanted(request: Request, machine: Machine | None) -> bool:
    """Only `setup --address` alone moves a machine, so that a repeated first command never does."""
    if not (machine and machine.is_done and request.address):
        return False
    differs = request.address != machine.address or machine.pending is Pending.SET_ADDRESS
    return differs and request == Request(address=request.address)


def steps(address: str) -> list[Step]:
    local = state.load()
    if (machine := local.machine) is None:
        raise NotFoundError("this machine has been reset")
    is_alone = local.cluster and [one.uid for one in local.cluster.servers] == [machine.uid]
    # A single server that has lost its address cannot answer, so it is not waited for.
    asks = not is_alone or addresses.is_usable(machine.address)
    facts = observe(Request(), asks_cluster=asks)
    move = actions.observe_move(address, machine, Draft(facts, machine).cluster, asks_cluster=asks)
    return plan(facts, machine, move)


def plan(facts: Facts, machine: Machine, move: Move) -> list[Step]:
    """Pure."""
    if machine.pending is not Pending.SET_ADDRESS:
        machine.check_nothing_pending()
    draft, begun = Draft(facts, machine), machine.at(Pending.SET_ADDRESS, moves_to=move.address)
    if (machine.moves_to, machine.stage) == (move.address, Stage.SWITCHED):
        if draft.server is not None:
            if facts.remote is None:
                raise unreachable()
            draft.change_server("let the next machine move", is_ready=True)
        done = machine.at(Pending.NONE)
        draft.add("record that the move is complete", Actions.save_machine, done)
        return draft.steps
    _check(draft, move)
    begin = Step(
        f"begin the move from {machine.address} to {move.address}",
        Actions.save_machine,
        begun,
    )
    if _is_only_voter(draft) and len(draft.cluster.servers) > 1:
        name = draft.cluster.servers[1].name
        begin = begin.confirmed(
            f"{name}, which holds no data yet, will not find this machine. Afterwards run "
            f"`copygate machine reset` there and `copygate machine remove {name}` here."
        )
    draft.steps.append(begin)
    draft.machine = replace(begun, address=move.address, stage=Stage.SWITCHED)
    _change_record(draft)
    _write_files(draft)
    if draft.server is not None:
        _restart_server(draft, draft.server)
    draft.add("wait for a metadata server", services.await_leader)
    text = f"put {move.address} into this machine's certificate"
    draft.add(text, actions.certify_machine, machine, move.address)
    draft.add("restart the chunkservers", services.restart_disks, machine)
    draft.add("restart the gateways", services.reload_gateways)
    text = f"record this machine at {move.address}"
    return [*draft.steps, Step(text, Actions.save_machine, draft.machine).replanning()]


def _is_only_voter(draft: Draft) -> bool:
    """Then the cluster cannot answer once the old address is gone."""
    cluster = draft.cluster
    return cluster.servers[0] == draft.server and not (cluster.has_three and cluster.servers[1:])


def _check(draft: Draft, move: Move) -> None:
    machine, status = draft.machine, move.status
    checks.check_address(move.address, is_usable=move.is_usable)
    others = [one for one in draft.cluster.servers if one != draft.server]
    if machine.second_address:
        _check_second(machine, move)
    owners = {one.address: one.name for one in others}
    for disk in status.chunkservers if status else ():
        if disk.server != machine.name:
            owners[parse_endpoint(disk.address).host] = disk.server
    if move.address in owners:
        raise ExistsError(f"{move.address} is the address of {owners[move.address]}")
    if machine.pending and (draft.server is None or not draft.server.is_ready):
        if move.address != machine.moves_to:
            _check_reach(move)
        return  # the machine is half moved, and the cluster need not be ready
    if not machine.pending:
        ports = [*SERVER_PORTS, *(disk.port for disk in machine.disks)]
        checks.check_ports(ports, replace(draft.facts, busy_ports=move.busy_ports))
    for other in others:
        if not other.is_ready:
            raise BusyError(
                f"the setup or move of {other.name} is unfinished",
                hint="finish it first: `copygate recover` there names the command",
            )
    if _is_only_voter(draft):
        return
    _check_reach(move)
    if status is None or draft.facts.remote is None:
        error = unreachable()
        error.hint = "start the other servers, or give them their old addresses until their turn"
        raise error
    if draft.facts.has_address and not status.ready:  # otherwise this machine is down already
        raise BusyError(
            "the cluster is not ready, so restarting this machine's services could stop its IO",
            hint="see `copygate status`, and move one machine at a time",
        )


def _check_second(machine: Machine, move: Move) -> None:
    is_same_version = family_of(move.address) == family_of(machine.second_address)
    if move.is_on_second_network or not is_same_version:
        raise ConfigError(
            f"{move.address} does not go with the second address {machine.second_address}, which "
            "needs the same IP version, and another interface and subnet",
            hint="first run: copygate machine set-second-address --none",
        )


def _check_reach(move: Move) -> None:
    """A server that is down says nothing about the address."""
    if (status := move.status) is None:
        return
    down = {one.address for one in status.etcd if one.problem}
    down |= {one.address for one in status.metadata_servers if one.state == "away"}
    if names := [one.name for one in move.silent if down.isdisjoint((one.etcd_url, one.mds))]:
        raise ConfigError(
            f"{' and '.join(names)} cannot reach {move.address}",
            hint="use an address that all servers reach, or correct their routes and firewalls",
        )


def _change_record(draft: Draft) -> None:
    """Until the server is ready again, no other server moves or joins."""
    if (own := draft.server) is None:
        return
    moved = replace(own, address=draft.machine.address, is_ready=False)
    servers = tuple(moved if one == own else one for one in draft.cluster.servers)
    cluster = replace(draft.cluster, servers=servers)
    if moved == own:
        draft.keep_copy()
    elif draft.facts.remote is not None:
        draft.store("tell the other machines the new address", cluster)
    else:
        draft.cluster = replace(cluster, revision=cluster.revision + 1)
        draft.keep_copy()


def _write_files(draft: Draft) -> None:
    draft.write_files()
    for disk in draft.machine.disks:
        path = f"{layout.ETC}/chunkserver-disk{disk.number}.env"
        listen = {"COPYGATE_CHUNKSERVER_LISTEN": written(draft.machine.address, disk.port)}
        before = draft.facts.files.get(path)
        if before is not None and (text := with_variables(before, listen)) != before:
            draft.add(f"write {path}", Actions.write, path, text)


def _restart_server(draft: Draft, own: Server) -> None:
    cluster = draft.cluster
    if cluster.has_own_etcd:
        draft.add("issue a certificate for etcd", Actions.certify, own, cluster.secrets)
        draft.add(f"restart {layout.ETCD}", services.restart, layout.ETCD)
        draft.add("tell etcd the new address", actions.move_member, own, cluster)
    for unit in (layout.MDS, layout.FS):
        draft.add(f"restart {unit}", services.restart, unit)
