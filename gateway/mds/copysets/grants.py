# SPDX-License-Identifier: BSD-3-Clause
"""The grant that lets one of two voters continue alone (decision 109).

Change these rules only together with tests/sim/grant_model.c. A missing grant is None.
"""

from collections.abc import Collection, Mapping

from gateway.mds.store import Space, Transaction, get_record, parse, put_record
from gateway.proto.store_pb2 import GrantRecord as Grant

__all__ = ["Grant", "GrantTable", "close", "delete_all", "get", "put", "release", "take"]


def get(txn: Transaction, key: bytes) -> Grant | None:
    return get_record(txn, Space.GRANTS, key, Grant)


def put(txn: Transaction, key: bytes, grant: Grant) -> None:
    put_record(txn, Space.GRANTS, key, grant)


def delete_all(txn: Transaction) -> None:
    """For metadata that may lack a grant which was given."""
    for key, _ in list(txn.scan(Space.GRANTS, skip_damaged=True)):
        txn.delete(Space.GRANTS, key)


def take(
    grant: Grant | None, voters: Collection[int], member: int, term: int, now_s: int
) -> Grant | None:
    """Gives the grant to a member that asks in `term`. None: it is refused.

    `voters` are those of the copyset's record.
    """
    if grant is None or member not in voters or len(voters) > 2:
        return None
    if grant.state != Grant.OPEN and grant.holder != member:
        return None
    outdated = {other: now_s for other in voters if other != member} | dict(grant.outdated_s)
    return Grant(state=Grant.HELD, holder=member, term=max(term, grant.term), outdated_s=outdated)


def close(grant: Grant | None, voters: Collection[int], leader: int, term: int) -> Grant | None:
    """Closes the grant, before the leader of `term` promotes a third voter. None: not now."""
    if grant is None or leader not in voters or grant.state == Grant.HELD:
        return None
    return Grant(state=Grant.CLOSED, term=max(term, grant.term), outdated_s=grant.outdated_s)


def release(
    grant: Grant | None,
    voters: Collection[int],
    learners: Collection[int],
    term: int,
    first_terms: Mapping[int, int],
) -> Grant | None:
    """Opens the grant for the committed configuration that the leader of `term` reports.

    In a higher term, no earlier answer can be used any more. `first_terms` are the terms that the
    members have first reported since the grant is missing. None: the grant stays as it is.
    """
    if len(voters) != 2:
        return None
    if grant is None:
        is_later = all(first_terms.get(member, term) < term for member in voters)
        return Grant(state=Grant.OPEN, term=0) if is_later else None
    if grant.state == Grant.OPEN or term <= grant.term:
        return None
    outdated = {member: since for member, since in grant.outdated_s.items() if member in learners}
    return Grant(state=Grant.OPEN, term=grant.term, outdated_s=outdated)


class GrantTable:
    """All grants in memory, by copyset. Decisions read the transaction, which can be newer."""

    def __init__(self) -> None:
        self.records: dict[bytes, Grant] = {}
        self.first_terms: dict[bytes, dict[int, int]] = {}
        """For release()."""

    def changed(self, records: Mapping[bytes, bytes | None]) -> None:
        """Follows Space.GRANTS."""
        for key, value in records.items():
            self.first_terms.pop(key, None)
            if value is None:
                self.records.pop(key, None)
            else:
                self.records[key] = parse(Grant, value)

    def state(self, key: bytes) -> Grant.State.ValueType | None:
        grant = self.records.get(key)
        return grant.state if grant is not None else None

    def hear(self, key: bytes, member: int, term: int) -> None:
        """Takes in the report of any replica."""
        if key not in self.records:
            self.first_terms.setdefault(key, {}).setdefault(member, term)
