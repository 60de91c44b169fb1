# SPDX-License-Identifier: BSD-3-Clause
"""This machine's part in `copygate cluster stop` and `cluster start` (decision 116)."""

import logging
from fnmatch import fnmatch
from pathlib import Path

from gateway import filestat
from gateway.base.session import Session
from gateway.proto.conditions_pb2 import PlannedStop
from gateway.security.identity import replace_file
from gateway.setup import state, systemd

log = logging.getLogger("gateway.setup")

STOPPED = Path("/run/copygate-stopped")
"""Exists while the site is stopped, and lists the stopped units. A boot removes it."""
_GATEWAYS = ("copygate-iscsi.service", "copygate-nbd*.service", "copygate-fs*.service")
_DISKS = ("copygate-chunkserver@*.service",)


class SiteUnits:
    """etcd, the MDS and the web page keep running, so that the command to start reaches all."""

    def __init__(self) -> None:
        self._has_run = False
        """This process has seen the site running."""

    def follow(self, mds: Session) -> None:
        kind, is_stopped = state.get(mds, "cluster").site_stop, filestat.exists(STOPPED)
        if not kind:
            self._has_run = True
            if is_stopped:
                _start()
        elif is_stopped or self._has_run:
            _stop(_GATEWAYS)
            if kind == PlannedStop.SITE:
                _stop(_DISKS)
        else:
            log.info("this machine has booted, so the cluster starts")
            mds.call(PlannedStop(machine="", kind=PlannedStop.SITE, returned=True))


def _stop(patterns: tuple[str, ...]) -> None:
    units = {one for one in systemd.active_units() if any(fnmatch(one, p) for p in patterns)}
    STOPPED.touch()
    if units:
        replace_file(STOPPED, " ".join({*STOPPED.read_text().split(), *units}).encode(), 0o600)
        log.info("the cluster stops: stopping %s", ", ".join(sorted(units)))
        systemd.systemctl("stop", *sorted(units))


def _start() -> None:
    if units := sorted(STOPPED.read_text().split()):
        log.info("the cluster starts: starting %s", ", ".join(units))
        systemd.systemctl("start", "--no-block", *units)
    STOPPED.unlink()
