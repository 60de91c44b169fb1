# SPDX-License-Identifier: BSD-3-Clause
"""A past fault, capacity and load in the daily report's history. A stored archive depends on it."""

import dataclasses

from gateway.proto.timeline_pb2 import GetTimelineRequest
from support.process import free_address
from support.waiting import wait_until

from gateway.api.exports import Exports
from gateway.health import health
from gateway.report import history

VOLUME = "reported"


def _timeline(stack):
    return stack.session.call(GetTimelineRequest())


def _faults(stack, timeline):
    found = history.all_faults(timeline, health.status(stack.session))
    return [
        [fault.what, str(fault.began), str(fault.ended), fault.duration_s]
        for fault in found
        if VOLUME in fault.what and fault.began
    ]


def write(stack):
    """Returns what `compare` needs. The fault is an export of the stopped gateway g1.

    The MDS saves its history when a fault begins or ends.
    """
    stack.create_volume(VOLUME, "1M")
    exports = Exports(stack.session, stack.sockets)
    exports.create(VOLUME, gateway="g1", portals=[free_address()])
    wait_until(lambda: _faults(stack, _timeline(stack)), "the fault", interval=0.5)
    exports.delete(VOLUME)
    timeline = _timeline(stack)
    [hour] = timeline.hours
    assert hour.write_bytes and all(f.ended_s for f in timeline.faults if VOLUME in f.what)
    return {
        "now_s": timeline.now_s,
        "first_s": timeline.coverage.first_s,
        "faults": _faults(stack, timeline),
        "used_bytes": dict(hour.used_bytes),
        "peak_bandwidth": round(hour.peak_bandwidth),
    }


def compare(stack, stored):
    """A report covers only the last day, so this computes its parts for the time of `write`."""
    timeline = _timeline(stack)
    timeline.now_s = stored["now_s"]
    assert _faults(stack, timeline) == stored["faults"]
    assert next(history.gaps(timeline)).ended == history.moment(stored["first_s"])
    # The hour continued after `write`.
    assert history.load(timeline).peak_bandwidth >= stored["peak_bandwidth"] > 0
    [pool] = health.status(stack.session).pools
    pool = dataclasses.replace(pool, state="healthy")  # an unavailable pool reports no growth
    assert history.capacity(timeline, pool).growth == pool.used - stored["used_bytes"][pool.name]
