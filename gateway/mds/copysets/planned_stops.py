# SPDX-License-Identifier: BSD-3-Clause
"""The machines that are stopped on purpose, and the stop of the whole site (decision 116)."""

from collections.abc import Iterator

from gateway.mds.store import Space, Transaction, parse, put_record
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto.conditions_pb2 import PlannedStop

PREFIX = b"planned-stop/"
SITE = ""
"""In place of a machine's name."""
REBOOT_S = 1800
"""A machine has this long to return after a shutdown, and to catch up after its return."""
DURATION_MAX_S = 7 * 86_400
RECORDS_MAX, RECORD_BYTES_MAX = 256, 1024
_CLOCK_SKEW_S = 300


def record(txn: Transaction, request: PlannedStop, now_s: int) -> PlannedStop:
    """Begins, prolongs or ends a stop. Returns what holds now."""
    _check(request)
    stops = {one.machine: one for one in current(txn, now_s)}
    for key, one in list(_stored(txn)):
        if one.machine not in stops:
            txn.delete(Space.CLUSTER, key)
    is_reboot = request.kind == PlannedStop.SHUTDOWN
    # An MDS that has just started knows a witness only by its address.
    same = (one for one in stops.values() if one.hosts and one.hosts == request.hosts and is_reboot)
    former = stops.get(request.machine) or next(same, None)
    if former is None and len(stops) >= RECORDS_MAX:
        raise ClusterRefusalError("RESOURCE_EXHAUSTED", "too many machines are stopped")
    if (stop := _changed(former, request, now_s)) is None:
        return request
    put_record(txn, Space.CLUSTER, PREFIX + stop.machine.encode(), stop)
    return stop


def _check(request: PlannedStop) -> None:
    is_of_site = request.kind in (PlannedStop.GATEWAYS, PlannedStop.SITE)
    is_text = all(text.isprintable() for text in (request.machine, *request.hosts))
    if is_of_site != (request.machine == SITE) or not is_text:
        raise ClusterRefusalError("INVALID_ARGUMENT", "the machine's name is not valid")
    if request.ByteSize() > RECORD_BYTES_MAX:
        raise ClusterRefusalError("INVALID_ARGUMENT", "the machine's addresses are too long")
    needs_time = request.kind != PlannedStop.SHUTDOWN and not request.returned
    if needs_time and not 0 < request.duration_s <= DURATION_MAX_S:
        raise ClusterRefusalError("INVALID_ARGUMENT", "planned work can last from 1 s to 7 days")


def _changed(former: PlannedStop | None, request: PlannedStop, now_s: int) -> PlannedStop | None:
    """A reboot does not change a maintenance."""
    stop = PlannedStop()
    stop.CopyFrom(former or request)
    is_reboot = request.kind == PlannedStop.SHUTDOWN
    if is_reboot and former and former.kind == PlannedStop.MAINTENANCE and not former.returned:
        return former
    if request.returned:
        if former is None or former.returned:
            return former
        stop.returned, stop.began_s, stop.until_s = True, now_s, now_s + REBOOT_S
    else:
        stop.CopyFrom(request)
        stop.machine = former.machine if former else request.machine
        stop.began_s, stop.until_s = now_s, now_s + (REBOOT_S if is_reboot else request.duration_s)
    return stop


def current(txn: Transaction, now_s: int) -> list[PlannedStop]:
    """A site stays stopped when its time is over. A clock that was set back ends the time."""
    stops = [one for _, one in _stored(txn)]
    for one in stops:
        one.overdue = not one.began_s - _CLOCK_SKEW_S <= now_s < one.until_s
    return [one for one in stops if not one.overdue or (one.machine == SITE and not one.returned)]


def of_site(txn: Transaction, now_s: int) -> int | None:
    """The kind of the site's stop, while that lasts."""
    stops = (one for one in current(txn, now_s) if one.machine == SITE and not one.returned)
    return next((one.kind for one in stops), None)


def forget_returned(txn: Transaction) -> None:
    """For when the cluster has recovered from them, so that the next failure is a fault."""
    for key, one in list(_stored(txn)):
        if one.returned:
            txn.delete(Space.CLUSTER, key)


def _stored(txn: Transaction) -> Iterator[tuple[bytes, PlannedStop]]:
    for key, value in txn.scan(Space.CLUSTER, PREFIX, skip_damaged=True):
        yield key, parse(PlannedStop, value)
