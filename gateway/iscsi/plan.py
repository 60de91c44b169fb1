# SPDX-License-Identifier: BSD-3-Clause
"""From what a target should be to what has to be done. Pure functions.

`steps` compares what is wanted with what a tgtd has and returns actions in an order in which nobody
is let in meanwhile who is let in neither before nor afterwards; `applied` is what an action makes
of a tgtd. Access is withdrawn first. The target listens last: an initiator that comes back while
tgtd is being set up is refused a connection, which it tries again, and does not meet a target
without its logical units, which it would take for a loss.
"""

import itertools
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

# What is negotiated with initiators. The module's iscsi/negotiation.c declares
# MaxRecvDataSegmentLength, has each key's default, and needs a MaxBurstLength of at least 256 KiB.
PARAMETERS: Mapping[str, str] = {
    "FirstBurstLength": "262144",
    "MaxBurstLength": "1048576",
    "InitialR2T": "No",
    "ImmediateData": "Yes",
}

BSTYPE = "copygate"
# The name of accounts that only fill a slot; see `_accounts`. Their secret is known to nobody.
GUARD = "copygate-guard"


@dataclass(frozen=True)
class Lun:
    """A logical unit. `options` are the module's (bsopts); `at_open` are more of them, which matter
    only when it is opened: it need not be opened again when they change."""

    number: int
    volume: str
    options: str = ""
    bstype: str = BSTYPE
    at_open: str = field(default="", compare=False)
    uuid: str = ""
    """Of the volume, in hexadecimal. Empty in exports of earlier releases."""
    retired: bool = False


@dataclass(frozen=True)
class Account:
    """A name and secret of CHAP. The secret is not shown."""

    user: str
    secret: str = field(repr=False)


@dataclass(frozen=True)
class Wanted:
    """What a target of this gateway should be. Without `acl` any initiator may log in."""

    iqn: str
    luns: frozenset[Lun] = frozenset()
    acl: frozenset[str] = frozenset()
    accounts: frozenset[Account] = frozenset()
    """With which initiators log in."""
    mutual: Account | None = None
    portals: frozenset[str] = frozenset()
    discovery_chap: bool = False
    floating: str = ""
    """The floating IP address, if that is the portal's."""

    @property
    def numbers(self) -> set[int]:
        """Of its LUNs."""
        return {lun.number for lun in self.luns}

    any_user: bool = False
    """Without CHAP, a loopback portal also admits users who may not use the cluster."""


@dataclass(frozen=True)
class Present:
    """What a tgtd has; it has one target at most. `names` and `anyone` may log in."""

    iqn: str | None = None
    luns: frozenset[Lun] = frozenset()
    accounts: frozenset[Account] = frozenset()
    slots: tuple[str | None, ...] = ()
    """tgtd's array of the users that may log in. A new one takes the first free slot."""
    outgoing: str | None = None
    names: frozenset[str] = frozenset()
    anyone: bool = False
    portals: frozenset[str] = frozenset()

    @property
    def incoming(self) -> frozenset[str]:
        return frozenset(filter(None, self.slots))

    @property
    def hidden(self) -> frozenset[str]:
        """Those that tgtd does not find: with N users, it searches only the first N slots."""
        return frozenset(filter(None, self.slots[len(self.incoming) :]))


@dataclass(frozen=True)
class NewTarget:
    iqn: str


@dataclass(frozen=True)
class SetParameter:
    name: str
    value: str


@dataclass(frozen=True)
class NewLun:
    lun: Lun


@dataclass(frozen=True)
class RetireLun:
    """The LUN refuses commands and aborts its IO. tgtd deletes only a LUN without commands."""

    lun: Lun

    @property
    def retired(self) -> Lun:
        """It equals no wanted LUN, because it cannot serve again."""
        return replace(self.lun, retired=True)


@dataclass(frozen=True)
class DeleteLun:
    lun: Lun


@dataclass(frozen=True)
class NewAccount:
    """Bound to the target: to let initiators in, or as the target's own (`outgoing`)."""

    account: Account
    outgoing: bool = False


@dataclass(frozen=True)
class DeleteAccount:
    user: str


@dataclass(frozen=True)
class Allow:
    """An initiator by its name; None: any."""

    name: str | None


@dataclass(frozen=True)
class Refuse:
    name: str | None


@dataclass(frozen=True)
class OpenPortal:
    portal: str


@dataclass(frozen=True)
class ClosePortal:
    portal: str


@dataclass(frozen=True)
class EndSessions:
    """Ends the sessions of initiators other than `kept` (None: of nobody, all end)."""

    kept: frozenset[str] | None


type Action = (
    NewTarget
    | SetParameter
    | NewLun
    | RetireLun
    | DeleteLun
    | NewAccount
    | DeleteAccount
    | Allow
    | Refuse
    | OpenPortal
    | ClosePortal
    | EndSessions
)
WITHDRAWALS = (ClosePortal, Refuse, EndSessions, RetireLun, DeleteLun)
"""These give no initiator more access, whichever earlier step has failed."""


def steps(wanted: Wanted, present: Present, guard_secret: str) -> list[Action]:
    """What makes `wanted` of `present`, in order. `guard_secret` is random, of 12 to 16 bytes.

    The target of `present`, if it has one, must be `wanted`'s: a tgtd serves one in its life.
    """
    assert present.iqn in (None, wanted.iqn)  # noqa: S101 - the caller's duty
    actions: list[Action] = []
    if present.iqn is None:
        actions.append(NewTarget(wanted.iqn))
        actions += [SetParameter(name, value) for name, value in PARAMETERS.items()]
    actions += [ClosePortal(portal) for portal in sorted(present.portals - wanted.portals)]
    actions += _narrow(wanted, present)
    going = _ordered(present.luns - wanted.luns)
    retiring = [RetireLun(lun) for lun in going if not lun.retired]
    if retiring and not wanted.luns:
        # Other gateways may still serve the LUNs, so hosts must see a lost path, not a lost disk.
        actions.append(EndSessions(None))
    actions += retiring
    actions += _accounts(wanted, present, guard_secret)
    actions += [DeleteLun(RetireLun(lun).retired) for lun in going]
    actions += [NewLun(lun) for lun in _ordered(wanted.luns - present.luns)]
    actions += [Allow(name) for name in sorted(wanted.acl - present.names)]
    if not wanted.acl:
        actions += [] if present.anyone else [Allow(None)]
        actions += [Refuse(name) for name in sorted(present.names)]
    actions += [OpenPortal(portal) for portal in sorted(wanted.portals - present.portals)]
    return actions


def needs_restart(wanted: Wanted, present: Present) -> Lun | None:
    """A LUN for which tgtd must be restarted. It cannot delete LUN 0. And a LUN that only gets
    other options must not be missing meanwhile: initiators wait for a lost connection, but give a
    lost LUN up."""
    disks = {(lun.number, lun.uuid or lun.volume) for lun in wanted.luns}
    for lun in _ordered(present.luns - wanted.luns) if wanted.luns else ():
        if lun.number == 0 or (not lun.retired and (lun.number, lun.uuid or lun.volume) in disks):
            return lun
    return None


def _ordered(luns: frozenset[Lun]) -> list[Lun]:
    return sorted(luns, key=lambda lun: lun.number)


def _narrow(wanted: Wanted, present: Present) -> list[Action]:
    """Takes the right to log in from those who shall not have it, and ends their sessions."""
    if not wanted.acl:
        return []
    actions: list[Action] = [Refuse(None)] if present.anyone else []
    actions += [Refuse(name) for name in sorted(present.names - wanted.acl)]
    return [*actions, EndSessions(wanted.acl)] if actions else []


def _accounts(wanted: Wanted, present: Present, guard_secret: str) -> list[Action]:
    """Deleting an account can hide another, and without any account tgtd asks for none. A guard
    prevents both, and stays for as long as it is needed."""
    actions: list[Action] = []
    now, users = present, {account.user for account in wanted.accounts}

    def do(action: Action) -> None:
        nonlocal now
        actions.append(action)
        now = applied(now, action)

    def is_needed(user: str) -> bool:
        after = applied(now, DeleteAccount(user))
        return bool(users and user in now.incoming and (not after.incoming or after.hidden & users))

    def delete(user: str) -> None:
        if is_needed(user):
            names = (f"{GUARD} {number}" for number in itertools.count())
            do(NewAccount(Account(next(n for n in names if n not in now.incoming), guard_secret)))
        do(DeleteAccount(user))

    for account in sorted(present.accounts, key=lambda one: one.user):
        is_incoming = account.user in present.incoming
        is_kept = account in wanted.accounts if is_incoming else account == wanted.mutual
        if not (is_kept or _is_guard(account.user)):
            delete(account.user)
    for account in sorted(wanted.accounts - now.accounts, key=lambda one: one.user):
        if guard := next((user for user in now.slots if user not in users), None):
            delete(guard)  # the account takes its slot, so that guards do not accumulate
        do(NewAccount(account))
    for guard in sorted(filter(_is_guard, now.incoming)):
        if not is_needed(guard):
            do(DeleteAccount(guard))
    if wanted.mutual is not None and wanted.mutual not in now.accounts:
        do(NewAccount(wanted.mutual, outgoing=True))
    if users and present.iqn is not None and not present.incoming:
        # They came in without being asked who they are.
        actions.append(EndSessions(None))
    return actions


def _is_guard(user: str) -> bool:
    return user.startswith(f"{GUARD} ")  # no other name has a space


def applied(  # noqa: PLR0911, PLR0912 - a case an action
    present: Present, action: Action
) -> Present:
    """What `action` makes of `present`. Raises ValueError where tgtd would refuse it."""
    match action:
        case NewTarget(iqn):
            _must(present.iqn is None, action)
            return replace(present, iqn=iqn)
        case NewLun(lun):
            _must(lun.number not in {other.number for other in present.luns}, action)
            return replace(present, luns=present.luns | {lun})
        case RetireLun(lun):
            _must(lun in present.luns, action)
            return replace(present, luns=present.luns - {lun} | {action.retired})
        case DeleteLun(lun):
            _must(lun in present.luns, action)
            return replace(present, luns=present.luns - {lun})
        case NewAccount(account, outgoing):
            _must(account.user not in {other.user for other in present.accounts}, action)
            accounts = present.accounts | {account}
            if outgoing:
                _must(present.outgoing is None, action)
                return replace(present, accounts=accounts, outgoing=account.user)
            free = (*present.slots, None).index(None)
            slots = (*present.slots[:free], account.user, *present.slots[free + 1 :])
            return replace(present, accounts=accounts, slots=slots)
        case DeleteAccount(user):
            kept = frozenset(a for a in present.accounts if a.user != user)
            _must(kept != present.accounts, action)
            outgoing_user = None if present.outgoing == user else present.outgoing
            slots = tuple(None if one == user else one for one in present.slots)
            return replace(present, accounts=kept, slots=slots, outgoing=outgoing_user)
        case Allow(name):
            _must(not present.anyone if name is None else name not in present.names, action)
            if name is None:
                return replace(present, anyone=True)
            return replace(present, names=present.names | {name})
        case Refuse(name):
            _must(present.anyone if name is None else name in present.names, action)
            if name is None:
                return replace(present, anyone=False)
            return replace(present, names=present.names - {name})
        case OpenPortal(portal):
            _must(portal not in present.portals, action)
            return replace(present, portals=present.portals | {portal})
        case ClosePortal(portal):
            _must(portal in present.portals, action)
            return replace(present, portals=present.portals - {portal})
        case SetParameter() | EndSessions():
            _must(present.iqn is not None, action)
            return present


def _must(condition: bool, action: Action) -> None:
    if not condition:
        raise ValueError(f"tgtd would refuse {action}")
