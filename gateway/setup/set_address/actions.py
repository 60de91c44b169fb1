# SPDX-License-Identifier: BSD-3-Clause
"""The facts and actions that only a change of address needs."""

import contextlib
from dataclasses import dataclass

from gateway import filestat
from gateway.api.users import Users
from gateway.errors import UnavailableError
from gateway.health import health
from gateway.health.status import Status
from gateway.network.obstacles import Obstacle
from gateway.rpc.endpoint import Endpoint
from gateway.rpc.resolve import family_of
from gateway.rpc.sockets import accepts
from gateway.security.identity import PEM_FILE
from gateway.setup import addresses, observe, state
from gateway.setup.actions import Actions, as_admin, patiently, session
from gateway.setup.duty import PROBE_S
from gateway.setup.etcd import client as etcd
from gateway.setup.etcd import members as etcd_members
from gateway.setup.etcd import repair as etcd_repair
from gateway.setup.model import ETCD_PORT, MDS_PORT, Cluster, Machine, Server


@dataclass(frozen=True, slots=True)
class Move:
    address: str
    is_usable: bool = True
    busy_ports: frozenset[int] = frozenset()
    status: Status | None = None
    silent: tuple[Server, ...] = ()
    """The other servers that do not answer a connection from the address."""
    is_on_second_network: bool = False


def observe_move(address: str, machine: Machine, cluster: Cluster, *, asks_cluster: bool) -> Move:
    if not addresses.is_usable(address):
        return Move(address, is_usable=False)
    status = None
    with contextlib.suppress(UnavailableError), session("machine") as mds:
        status = health.status(mds) if asks_cluster else None
    port = ETCD_PORT if cluster.has_own_etcd else MDS_PORT
    silent = tuple(
        one
        for one in cluster.servers
        if one.uid != machine.uid
        and family_of(one.address) == family_of(address)  # or no connection can have both
        and not accepts(Endpoint(one.address, port), PROBE_S, source=address)
    )
    second = machine.second_address
    is_second = bool(second) and observe.second_obstacle(address, second) is Obstacle.INTERFACE
    return Move(address, True, frozenset(observe.busy_ports(address)), status, silent, is_second)


def move_member(actions: Actions, own: Server, cluster: Cluster) -> None:
    others = [one for one in cluster.servers if one != own]
    if not patiently(lambda: etcd_members.set_address(own, others)):
        etcd_repair.readmit(actions, own, cluster)
    patiently(lambda: etcd.probe(own))


def certify_machine(actions: Actions, machine: Machine, address: str) -> None:
    """Browsers, and NBD clients with TLS, look for the address in the certificate."""
    if not filestat.exists(state.IDENTITIES["admin"] / PEM_FILE):
        actions.notice(
            f"this needs an administrator; for clients with TLS, run `copygate user set "
            f"{machine.name} --host {machine.name} --host {address}` on a server, and then "
            f"`copygate --identity {state.IDENTITIES['machine']} user renew` here"
        )
        return
    hosts = as_admin(lambda admin: Users(admin).get(machine.name)).hosts
    wanted = [*(one for one in hosts if one not in (machine.address, address)), address]
    as_admin(lambda admin: Users(admin).change(machine.name, hosts=wanted))
    with session("machine") as mds:
        patiently(Users(mds).renew)
