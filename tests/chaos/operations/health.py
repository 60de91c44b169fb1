# SPDX-License-Identifier: BSD-3-Clause
"""Compares what `status` says with whether each copyset of each pool can be written,
and the conditions of the volumes with the model.
"""

import contextlib
import itertools

import copygate

from chaos.operations import volume_work
from chaos.operations.admin import Busy
from chaos.operations.content import ProblemError
from chaos.operations.model import RefusedError
from chaos.operations.site import COPYSETS, POOLS

_SIZE, _CHUNK = 256 << 20, 16 << 20
_EXPORTED = "probe-export"


class Health:
    """Has a volume "probe-POOL" in each pool, and one to export."""

    def __init__(self, admin):
        self._admin = admin
        self._offsets = {}
        admin.do("site.volumes.create", _EXPORTED, _CHUNK)
        for pool in POOLS:
            name = f"probe-{pool}"
            admin.do("site.volumes.create", name, _SIZE, pool=pool)
            self._offsets[pool] = [0]
            self.await_io(pool)
            self._offsets[pool] = self._one_in_each_copyset(name)

    def _one_in_each_copyset(self, name):
        offsets = {}
        for offset in range(0, _SIZE, _CHUNK):
            if len(offsets) < COPYSETS:
                place = self._admin.do("site.volumes.locate", name, offset)
                offsets[place.copyset.copyset] = offset
        return list(offsets.values())

    def _writes(self, pool, limits):
        return self._admin.do("can_write", f"probe-{pool}", self._offsets[pool], next(limits))

    def await_io(self, pool):
        limits = _io_limits()

        def obstacle():
            if self._writes(pool, limits):
                return None
            return [c for c in self._admin.do("copysets.list") if c.state != "healthy"] or "unknown"

        self._admin.site.until(obstacle, f"IO in the pool {pool}")

    def await_ready(self):
        """With all daemons running, the servers and pools must have no fault, and IO must work."""

        def problems():
            status = self._admin.do("site.status")
            return not status.ready and (status.state, status.next, status.faults, status.pools)

        self._admin.site.until(problems, "a ready cluster")
        for pool in POOLS:
            self.await_io(pool)

    def check_outage(self):
        """A daemon that IO uses is down. Each pool must be unavailable exactly if it has no IO."""
        status = self._admin.once("site.status")
        if isinstance(status, type) and issubclass(status, copygate.UnavailableError):
            return
        if status.healthy:
            raise ProblemError("the status is healthy while a daemon is down")

        limits = _io_limits()

        def disagreement():
            pools = self._admin.do("site.status").pools
            return [p for p in pools if (p.state == "unavailable") == self._writes(p.name, limits)]

        self._admin.site.until(disagreement, "a status that agrees with IO")

    @contextlib.contextmanager
    def export(self):
        """The gateway must serve an export before and after the body."""
        self._admin.do("site.exports.create", _EXPORTED, busy=Busy.TEMPORARY)
        self._await_served()
        yield
        self._await_served()
        self._admin.do("site.exports.delete", _EXPORTED)

    def check_dead_gateway(self):
        site = self._admin.site
        site.until(lambda: self._admin.do("site.status").healthy, "a fault of the dead gateway")
        self._await_failed_check(lambda: self._unless_served(False), "an export without a gateway")

    def _await_failed_check(self, disagreement, what):
        """`status --check` must fail while the conditions agree. A new leader first waits again."""
        site = self._admin.site

        def obstacle():
            if (found := disagreement()) or not site.is_healthy():
                return found
            if found := disagreement():
                return found
            raise ProblemError(f"status --check succeeds with {what}")

        site.until(obstacle, f"the condition of {what}")

    def _await_served(self):
        self._admin.site.until(lambda: self._unless_served(True), "a served export")

    def _unless_served(self, served):
        found = self._condition(_EXPORTED)
        agrees = found.served is served and ("not_served" in _faults(found)) != served
        return not agrees and found

    def _condition(self, name):
        return self._admin.do("site.volumes.conditions", name)[f"/{name}"]

    def check_volumes(self):
        """No operation runs. A volume must be whole and without fault, or refused and reported."""
        admin, site = self._admin, self._admin.site
        expected = {}
        for volume in admin.model.ready_volumes():
            expected[volume.name] = set()
            if volume.rewriting:
                try:
                    with volume.history.watch() as window:
                        window.check_read(admin.do("read", volume), volume.name)
                except RefusedError:
                    expected[volume.name] = {"interrupted"}

        for entry in volume_work.listing(admin):
            volume = admin.model.volumes.get(entry.path[1:])
            if entry.unfinished == "lazy restore" and not volume.ready:  # it was abandoned
                expected[volume.name] = {"restore_interrupted"}

        def disagreement():
            found = admin.do("site.volumes.conditions", *expected)
            return [
                (name, faults, condition)
                for name, faults in expected.items()
                if _faults(condition := found[f"/{name}"]) != faults
                or condition.consistent == bool(faults)
                or condition.served is not None
            ]

        if faulty := {name: faults for name, faults in expected.items() if faults}:
            self._await_failed_check(disagreement, f"the faults {faulty}")
        else:
            site.until(lambda: not site.is_healthy() and admin.do("site.status"), "good health")
            site.until(disagreement, "conditions that agree with the model")


def _io_limits():
    """Seconds for each attempt to write. They grow, so that a slow machine is not an outage."""
    return itertools.count(3.0, 0.5)


def _faults(condition):
    return {problem.code for problem in condition.problems if problem.serious}
