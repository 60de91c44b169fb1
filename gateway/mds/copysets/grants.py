# SPDX-License-Identifier: BSD-3-Clause
"""The grant that lets one of two voters continue alone (decision 109).

No other module writes a grant. tests/unit/mds/test_grant_rules.py holds these rules against those
of tests/sim/grant_model.c. A missing grant is None.
"""

from collections import Counter
from collections.abc import Collection, Mapping

from gateway.mds.store import Space, Transaction, get_record, parse, put_record
from gateway.proto.store_pb2 import GrantRecord as Grant

__all__ = ["Grant", "GrantTable", "Slot", "delete_all", "get"]

_CHUNKSERVER = 0xFFFFFFFF
"""The bits of a member's ID that are its chunkserver's."""


def get(txn: Transaction, key: bytes) -> Grant | None:
    return get_record(txn, Space.GRANTS, key, Grant)


def delete_all(txn: Transaction) -> None:
    """For metadata that may lack a grant which was given."""
    for key, _ in list(txn.scan(Space.GRANTS, skip_damaged=True)):
        txn.delete(Space.GRANTS, key)


class Slot:
    """The grant of one copyset in a transaction. Each method that changes it is a rule."""

    def __init__(self, txn: Transaction, key: bytes) -> None:
        self._txn, self._key = txn, key
        self._grant = get(txn, key)

    @property
    def state(self) -> Grant.State.ValueType | None:
        return self._grant.state if self._grant is not None else None

    def _store(self, grant: Grant) -> None:
        if grant != self._grant:
            put_record(self._txn, Space.GRANTS, self._key, grant)
            self._grant = grant

    def found(self) -> None:
        """Opens the grant of a new copyset with two voters."""
        self._store(Grant(state=Grant.OPEN, term=0))

    def may_take(self, voters: Collection[int], member: int) -> bool:
        """`voters` are those of the copyset's record."""
        if self._grant is None or member not in voters or len(voters) > 2:
            return False
        return self.state == Grant.OPEN or self._grant.holder == member

    def take(self, voters: Collection[int], member: int, term: int, now_s: int) -> bool:
        """Gives the grant to a member that asks in `term`, if may_take() allows it."""
        grant = self._grant
        if grant is None or not self.may_take(voters, member):
            return False
        outdated = {other: now_s for other in voters if other != member} | dict(grant.outdated_s)
        term = max(term, grant.term)
        self._store(Grant(state=Grant.HELD, holder=member, term=term, outdated_s=outdated))
        return True

    def close(self, voters: Collection[int], leader: int, term: int) -> bool:
        """Closes the grant, before the leader of `term` promotes a third voter. False: not now."""
        grant = self._grant
        if grant is None or leader not in voters or grant.state == Grant.HELD:
            return False
        term = max(term, grant.term)
        self._store(Grant(state=Grant.CLOSED, term=term, outdated_s=grant.outdated_s))
        return True

    def release(
        self,
        voters: Collection[int],
        learners: Collection[int],
        term: int,
        first_terms: Mapping[int, int],
    ) -> None:
        """Opens the grant for the committed configuration that the leader of `term` reports.

        In a higher term, no earlier answer can be used any more. `first_terms` are the terms that
        the members have first reported since the grant is missing.
        """
        grant = self._grant
        if len(voters) != 2:
            return
        if grant is None:
            if all(first_terms.get(member, term) < term for member in voters):
                self._store(Grant(state=Grant.OPEN, term=0))
        elif grant.state != Grant.OPEN and term > grant.term:
            outdated = {one: since for one, since in grant.outdated_s.items() if one in learners}
            self._store(Grant(state=Grant.OPEN, term=grant.term, outdated_s=outdated))

    def force(self, survivor: int, term: int) -> None:
        """Gives the grant to an operator's choice. The caller dismisses all other members, so the
        grant's term can fall to the one that the survivor has reported."""
        self._store(Grant(state=Grant.HELD, holder=survivor, term=term))


class GrantTable:
    """All grants in memory, by copyset. Decisions read the transaction, which can be newer."""

    def __init__(self) -> None:
        self.records: dict[bytes, Grant] = {}
        self.first_terms: dict[bytes, dict[int, int]] = {}
        """For Slot.release()."""
        self.held: Counter[tuple[int, int]] = Counter()
        """By pool and chunkserver: the number of grants that it holds."""

    def changed(self, records: Mapping[bytes, bytes | None]) -> None:
        """Follows Space.GRANTS."""
        for key, value in records.items():
            self.first_terms.pop(key, None)
            if (before := self.records.pop(key, None)) is not None:
                self._count(key, before, -1)
            if value is not None:
                self.records[key] = parse(Grant, value)
                self._count(key, self.records[key], 1)

    def _count(self, key: bytes, grant: Grant, change: int) -> None:
        if grant.holder:
            self.held[int.from_bytes(key[:4], "big"), grant.holder & _CHUNKSERVER] += change

    def state(self, key: bytes) -> Grant.State.ValueType | None:
        grant = self.records.get(key)
        return grant.state if grant is not None else None

    def hear(self, key: bytes, member: int, term: int) -> None:
        """Takes in the report of any replica."""
        if key not in self.records:
            self.first_terms.setdefault(key, {}).setdefault(member, term)
