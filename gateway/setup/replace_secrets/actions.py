# SPDX-License-Identifier: BSD-3-Clause
"""The actions that replace the authorities."""

import contextlib
from dataclasses import replace

from gateway.api import join
from gateway.api.security import MACHINE_ROLES, Security
from gateway.api.users import Users
from gateway.base import token as token_text
from gateway.base.session import Session
from gateway.client.join import is_pinned
from gateway.errors import (
    AccessError,
    ExistsError,
    ForeignError,
    InvalidArgumentError,
    UnavailableError,
)
from gateway.health import health
from gateway.health.status import Status
from gateway.security.identity import Identity
from gateway.setup import services, state
from gateway.setup.actions import JOIN_HINT, TOKEN_ROLES, Actions, as_admin, patiently, session
from gateway.setup.etcd import members as etcd_members
from gateway.setup.model import Cluster, Machine, Server
from gateway.setup.reset import actions as reset_actions


def status() -> Status | None:
    with contextlib.suppress(UnavailableError, AccessError), session("machine") as mds:
        return health.status(mds)
    return None


def token_for_others(machine: Machine) -> str | None:
    def create(admin: Session) -> str | None:
        cluster = state.load().cluster or Cluster()
        names = {one.server for one in health.status(admin).chunkservers}
        others = {*names, *(one.name for one in cluster.servers)} - {machine.name}
        return Security(admin).create_token(TOKEN_ROLES, uses=len(others)).token if others else None

    return as_admin(create)


def isolate(_actions: Actions, own: Server, cluster: Cluster) -> None:
    patiently(lambda: etcd_members.isolate(own, cluster))


def replace_authority(_actions: Actions, machine: Machine, own: Server) -> None:
    """Through the Unix socket. No other machine has joined yet, so a repetition does no harm."""
    with state.session([own.mds], "admin") as admin:
        patiently(
            lambda: Security(admin).init(
                admin=f"admin@{machine.name}",
                name=machine.name,
                hosts=[machine.address],
                replace=True,
            )
        )


def overwrite(actions: Actions, cluster: Cluster) -> None:
    """Whatever the holder of a leaked key may have stored in the meantime."""
    with session("machine") as mds:
        stored = patiently(lambda: state.get(mds, "cluster")).record.revision
    actions.store(replace(cluster, revision=max(cluster.revision, stored) + 1), stored)


def is_current(token: str) -> bool:
    """Whether this machine's identity is from the token's authority. Refuses a wrong token."""
    contents = token_text.decode(token)
    if set(contents.roles) != set(TOKEN_ROLES) or contents.user:
        raise InvalidArgumentError("this needs a token from `copygate setup`", hint=JOIN_HINT)
    authority = Identity(state.IDENTITIES["machine"]).read().authority
    return is_pinned(authority, contents.authority, contents.authority_key)


def redeem(actions: Actions, token: str, machine: Machine) -> None:
    """The machine's old identity names its cluster."""
    reset_actions.empty(state.IDENTITIES["token"])  # the cluster has rejected it
    actions.join(token, machine)
    new, old = (Identity(state.IDENTITIES[kind]).principal for kind in ("token", "machine"))
    if new.cluster != old.cluster:
        reset_actions.discard(actions, "token")
        raise ForeignError("the token is for another cluster", hint=JOIN_HINT)
    actions.save_machine(machine)


def enrol(actions: Actions, machine: Machine, *, is_server: bool) -> None:
    if is_server:
        reset_actions.empty(state.IDENTITIES["admin"])
        name = f"admin@{machine.name}"
        services.despite_denials(lambda: actions.enrol("admin", name, ("admin",)))
    roles = (*["mds"] * is_server, *MACHINE_ROLES)

    def attempt(admin: Session) -> None:
        try:
            made = Users(admin).create(machine.name, roles=roles)
        except ExistsError:  # by an interrupted attempt
            made = Users(admin).rotate(machine.name)
        text = made.token.token if made.token else None
        target = state.IDENTITIES["machine"]
        join.join(admin, text or "", target=target, hosts=[machine.address], replace=True)

    services.despite_denials(lambda: as_admin(attempt))
