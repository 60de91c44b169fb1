# SPDX-License-Identifier: BSD-3-Clause
"""Decides whether this store may have a file system's objects written and deleted (decision 79).

It must be in the home that the file system's record names, and it must have issued the latest
claims among the objects. A claim consists of a number, the term and the revision in which it was
issued, and eight random bytes. Clients carry claims between the service and the objects.
"""

import errno
import secrets
from collections.abc import Iterable

from gateway.fs import layout, marks
from gateway.fs.service import home as homes
from gateway.fs.service.tree import Tree, refusal
from gateway.mds.store import Space, Transaction, u64
from gateway.proto import fs_pb2 as pb

ISSUED_MAX = 100
"""A term leaves at most one claim unconfirmed."""
LEAD = 1 << 20
"""A takeover passes over so many claims, and ADDRESS_LEAD bytes, which the former owner may use."""
ADDRESS_LEAD = 1 << 40
_HOME = b"home"
_NUMBER, _TERM = slice(8), slice(8, 16)


def refusal_of(system: pb.FileSystem) -> str:
    """Why the file system is read-only in this cluster, or "" if it is not."""
    if system.volume_claim.is_foreign:
        return (
            f"the metadata of {system.name} does not match its volume: one of them is from before "
            "a move to another service"
        )
    if system.ownership.is_copy:
        return f"the metadata of {system.name} was copied or moved, and its data may be in use"
    if system.ownership.is_contested:
        return f"another copy of this cluster has claimed the data of {system.name}"
    return ""


def hint_for(system: pb.FileSystem) -> str:
    if system.volume_claim.is_foreign:
        return (
            "start all file metadata services; if no other one has a copy that you want to keep, "
            f"run `copygate fs take-over {system.name}` (see `copygate manual filesystem-services`)"
        )
    return (
        "in a copy, use `fs mount --read-only`, `fs check --dry-run` and `fs delete --keep-data`; "
        f"if no other cluster needs the data, run `copygate fs take-over {system.name}`"
    )


def admit(system: pb.FileSystem) -> None:
    """Precedes what could make a client write or delete. Those of earlier releases do not claim."""
    if reason := refusal_of(system):
        raise refusal(errno.EROFS, f"{reason}; {hint_for(system)}")


def begin(txn: Transaction, systems: Iterable[pb.FileSystem], home: pb.Home) -> None:
    """At the start of a term."""
    txn.put(Space.COUNTERS, _HOME, home.SerializeToString())
    for system in (one for one in systems if one.data):
        state, before = system.ownership, system.ownership.SerializeToString()
        if state.HasField("home"):
            state.is_copy = not homes.is_same(state.home, home)
        else:  # of an earlier release, which can only have created it in an existing home
            state.is_copy = homes.is_younger(home, system.created_s)
        if not state.is_copy:
            state.home.CopyFrom(home)
        if state.SerializeToString() != before:
            Tree(txn, system).save_system()


def displace(txn: Transaction, systems: Iterable[pb.FileSystem], service: pb.Home) -> None:
    """For an etcd that may be a clone. `begin` then finds it in another home, until a takeover.
    A file system of an earlier release trusts a service whose own home is older than it."""
    for system in (one for one in systems if one.data):
        if system.ownership.HasField("home") or homes.is_younger(service, system.created_s):
            system.ownership.home.etcd = "elsewhere"
            Tree(txn, system).save_system()


def first(txn: Transaction) -> pb.Ownership:
    """That of a new file system."""
    return pb.Ownership(home=pb.Home.FromString(txn.get(Space.COUNTERS, _HOME) or b""))


def adopt(txn: Transaction, system: pb.FileSystem) -> None:
    """For the record of a file system that arrives from another service."""
    system.ownership.home.CopyFrom(first(txn).home)
    _issue(system.ownership, bytes(16))  # so none is shared with the source, whatever its term was


def require_claims(system: pb.FileSystem) -> None:
    """Precedes a restore from the trash, whose data a copy from during a move could delete."""
    if system.volume_claim.issued or any(not any(one[_TERM]) for one in system.ownership.issued):
        raise refusal(
            errno.EBUSY,
            f"a move has not claimed the data of {system.name} yet; make room if its store is "
            "full, and repeat `copygate fs move`",
        )


def claim(tree: Tree, request: pb.Claim, *, revision: int) -> pb.Response:
    """Judges the claims that a client has found. The reply has the reason of a refusal in
    `message`, the claim to write in `value`, and those to delete in `names`."""
    if request.uuid != tree.system.uuid:
        raise refusal(errno.ENOENT, f"the file system {tree.system.name} has been replaced")
    state, before = tree.system.ownership, tree.system.SerializeToString()
    stamp = u64(marks.current_term(tree.txn)) + u64(revision)
    if request.take_over:
        _take_over(tree, request, stamp)
    later = [one for one in request.found if one[_NUMBER] > state.confirmed[_NUMBER]]
    state.is_contested = any(one not in state.issued for one in later)
    response = pb.Response(message=refusal_of(tree.system))
    if response.message:  # if two copies have claimed at once, both withdraw and try again
        ours = (one for one in later if one in state.issued and one[_TERM] == stamp[:8])
        response.names.extend(ours)
    else:
        if later:
            _confirm(state, max(later))
        if state.confirmed in request.found:
            response.names.extend(one for one in request.found if one != state.confirmed)
        if request.renew:
            response.value = _issue(state, stamp)
    if tree.system.SerializeToString() != before:
        tree.save_system()
    return response


def _confirm(state: pb.Ownership, seen: bytes) -> None:
    """A rival that writes its claim from now on finds this one, so earlier numbers are settled."""
    state.confirmed = seen
    state.issued[:] = [one for one in state.issued if one[_NUMBER] > seen[_NUMBER]]


def _issue(state: pb.Ownership, stamp: bytes) -> bytes:
    """Clients share an unconfirmed claim, but not one that a copy may have inherited."""
    if not state.issued or state.issued[-1][_TERM] != stamp[:8]:
        state.issued.append(_following([state.confirmed, *state.issued], 1, stamp))
        del state.issued[:-ISSUED_MAX]
    return state.issued[-1]


def _following(claims: Iterable[bytes], step: int, stamp: bytes) -> bytes:
    number = int.from_bytes(max(claims)[_NUMBER], "big") + step
    return u64(min(number, (1 << 64) - 1)) + stamp + secrets.token_bytes(8)


def _take_over(tree: Tree, request: pb.Claim, stamp: bytes) -> None:
    system, state = tree.system, tree.system.ownership
    settled = _following([state.confirmed, *state.issued, *request.found], LEAD, stamp)
    state.CopyFrom(first(tree.txn))
    state.confirmed = settled
    skip_addresses(system, request.end)


def skip_addresses(system: pb.FileSystem, end: int) -> None:
    """Passes over those that a former owner, which has written up to `end`, may still use."""
    address = max(system.next_address, end - end % layout.BUNDLE)
    system.next_address = min(address + ADDRESS_LEAD, layout.ADDRESS_MAX)
