# SPDX-License-Identifier: BSD-3-Clause
"""Checks that no login or discovery succeeds that the model forbids."""

from support.libiscsi import IscsiError

from chaos.exports.initiators import admitted, login
from chaos.exports.state import FLOATING_PORTAL, INITIATORS

_WRONG_ACCOUNT = ("nobody", "{s4}")


def check_refusals(site, before, state):
    """Tries each target of both states at each address of both states."""
    endpoints = {
        (gateway.machine, address)
        for one in (before, state)
        for target in one.targets.values()
        for gateway in one.serving(target)
        for address in one.addresses(target, gateway)
    }
    for machine, address in sorted(endpoints):
        gateway = state.local_gateway(machine)
        for iqn, target in (before.targets | state.targets).items():
            served = (
                iqn in state.targets
                and gateway in state.serving(target)
                and address in state.addresses(target, gateway)
            )
            attempts = [(admitted(target), target.chap, None)]
            if served:
                attempts = _forbidden(before.targets.get(iqn, target), target)
            _check_logins(site, machine, address, iqn, attempts)
        _check_discovery(site, machine, address, state)
    if target := state.floating_target():
        attempts = _forbidden(before.targets.get(target.iqn, target), target)
        _check_logins(site, "admin", FLOATING_PORTAL, target.iqn, attempts)
        _check_discovery(site, "admin", FLOATING_PORTAL, state)


def _check_logins(site, machine, address, iqn, attempts):
    for attempt in attempts:
        if session := login(site, machine, address, iqn, attempt):
            session.drop()
            raise AssertionError(f"{attempt} logs in to {iqn} at {address} on {machine}")


def _check_discovery(site, machine, address, state):
    for initiator in INITIATORS:
        for iqn in discover(site, machine, address, initiator):
            target = state.targets.get(iqn)
            assert target and target.admits(initiator) and not target.discovery_chap, (
                f"{initiator} discovers {iqn} without CHAP at {address} on {machine}"
            )


def _forbidden(old, target):
    """Each attempt has one wrong part."""
    attempts = [(name, target.chap, None) for name in INITIATORS if not target.admits(name)]
    if target.chap:
        wrong = (None, *old.accounts.items(), (target.chap[0], _WRONG_ACCOUNT[1]), target.mutual)
        attempts += [(admitted(target), chap, None) for chap in {*wrong} - target.accounts.items()]
    if target.mutual:
        wrong = {old.mutual, _WRONG_ACCOUNT} - {None, target.mutual}
        attempts += [(admitted(target), target.chap, mutual) for mutual in wrong]
    return attempts


def discover(site, machine, address, initiator, chap=None):
    """The targets that the portal lists, each with its portals."""
    session = login(site, machine, address, None, (initiator, chap, None))
    try:
        return session.discover() if session else {}
    except IscsiError:
        return {}
    finally:
        if session:
            session.drop()
