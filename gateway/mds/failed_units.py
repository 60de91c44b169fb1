# SPDX-License-Identifier: BSD-3-Clause
"""The nightly jobs whose last run has failed, as their systemd units report it."""

from gateway.mds.store import Space, Transaction, parse, put_record
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto.conditions_pb2 import UnitResult

PREFIX = b"failed-unit/"
KEPT_S = 3 * 86_400
"""A job that keeps failing renews its record. That of a removed job or machine expires."""
TEXT_MAX = 255


def record(txn: Transaction, result: UnitResult, now_s: int) -> None:
    """Stores a failure, or deletes it after a success."""
    texts = result.unit, result.host, result.failure
    if not all(text.isprintable() and len(text) <= TEXT_MAX for text in texts):
        raise ClusterRefusalError("INVALID_ARGUMENT", "the result must be short, printable text")
    own = PREFIX + f"{result.unit}/{result.host}".encode()
    for key, value in list(txn.scan(Space.CLUSTER, PREFIX, skip_damaged=True)):
        if key == own or _has_expired(parse(UnitResult, value), now_s):
            txn.delete(Space.CLUSTER, key)
    if result.failure:
        result.ended_s = now_s
        put_record(txn, Space.CLUSTER, own, result)


def current(txn: Transaction, now_s: int) -> list[UnitResult]:
    values = (value for _, value in txn.scan(Space.CLUSTER, PREFIX, skip_damaged=True))
    results = (parse(UnitResult, value) for value in values)
    return [result for result in results if not _has_expired(result, now_s)]


def _has_expired(result: UnitResult, now_s: int) -> bool:
    return now_s - result.ended_s > KEPT_S
