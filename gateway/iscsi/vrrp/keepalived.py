# SPDX-License-Identifier: BSD-3-Clause
"""Configures and supervises Debian's keepalived. See keepalived.conf(5)."""

import contextlib
import ipaddress
import logging
import math
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Mapping, Set
from dataclasses import dataclass
from pathlib import Path

from gateway import filestat
from gateway.daemon.child import end_orphan
from gateway.iscsi import floating
from gateway.iscsi.vrrp import files, network
from gateway.iscsi.vrrp.offer import Address
from gateway.iscsi.vrrp.states import States

log = logging.getLogger("gateway.iscsi")

MISSING = "keepalived is not installed; install it with: apt install keepalived"
HUNG_S = 4.0
"""It wakes every second to advertise an address that it holds."""
HUNG_STANDBY_S = 8.0
"""A standby wakes for each advertisement of the holder, or takes the address within 4 s."""
FAULT_S = 5.0
"""An instance that may hold its address leaves the fault state within this time."""
STUCK = "keepalived stays in its fault state"
START_S = 2.0
STOP_S = 3.0
_FAULT = -255


@dataclass(frozen=True, slots=True)
class Instance:
    ip: Address
    interface: str
    index: int
    """keepalived 2.2.7 opens its sockets on a recreated interface only when it is reloaded."""
    source: Address
    peers: tuple[Address, ...]


def find() -> str | None:
    return shutil.which("keepalived", path=f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin")


def _priority_file(folder: Path, ip: Address) -> Path:
    return folder / f"priority-{ip}"


def configuration(instances: Set[Instance], folder: Path) -> str:
    """A file has each priority, so that a change needs no reload.

    An IPv6 address is deprecated, so that outgoing connections do not use it. A gateway without
    peers advertises to the floating address: keepalived would otherwise use multicast, and it logs
    a warning for each advertisement that it receives from itself. A new holder repeats its
    announcement only after the time in which a gateway that is cut off gives the address up.
    """
    text = f"""\
global_defs {{
  vrrp_version 3
  max_auto_priority -1
  vrrp_garp_master_delay 12
  vrrp_notify_fifo "{folder / files.STATES}"
}}
"""
    for one in sorted(instances, key=lambda one: one.ip.packed):
        lifetime = " preferred_lft 0" if one.ip.version == 6 else ""
        peers = "".join(f"    {peer}\n" for peer in one.peers or [one.ip])
        text += f"""\
track_file {one.ip} {{
  file "{_priority_file(folder, one.ip)}"
}}
vrrp_instance {one.ip} {{
  state BACKUP
  interface "{one.interface}"
  virtual_router_id {floating.router_id(str(one.ip))}
  priority 1
  advert_int 1
  higher_prio_send_advert true
  unicast_src_ip {one.source}
  unicast_peer {{
{peers}  }}
  virtual_ipaddress {{
    {one.ip}/{one.ip.max_prefixlen}{lifetime}
  }}
  track_file {{
    {one.ip} weight 1
  }}
}}
"""
    return text


def _replace(path: Path, text: str) -> None:
    new = path.with_name("new")
    new.write_text(text)
    new.replace(path)


class Keepalived:
    """It runs while there are instances. `folder` must be locked. Methods raise network.ERRORS."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._config, self._pidfile = folder / files.CONFIG, folder / "vrrp.pid"
        self._process: subprocess.Popen[bytes] | None = None
        self._instances: Set[Instance] = frozenset()
        self._priorities: dict[Address, int] = {}
        self._configured_s = self._woke_s = -START_S
        self._wakeups = ""
        self._states = States(folder / files.STATES)
        self._faulty_s: dict[Address, float] = {}
        """Since when each instance is in the fault state, although it may hold its address."""
        self._problem = ""

    def held(self) -> set[Address]:
        """The addresses that keepalived holds, by its own account."""
        return self._states.having("MASTER")

    def problem(self, ip: Address) -> str:
        """Why keepalived could not take the address, or an empty text."""
        is_stuck = time.monotonic() > self._faulty_s.get(ip, math.inf) + FAULT_S
        return self._problem or (STUCK if is_stuck else "")

    def update(self, instances: Set[Instance], priorities: Mapping[Address, int]) -> None:
        """Call it regularly. An instance without a priority must not hold its address."""
        for ip in {one.ip for one in (*instances, *self._instances)}:
            if self._priorities.get(ip) != (priority := priorities.get(ip, 0)):
                _replace(
                    _priority_file(self._folder, ip), f"{priority - 1 if priority else _FAULT}\n"
                )
                self._priorities[ip] = priority
        eligible = {one.ip for one in instances if priorities.get(one.ip)}
        faulty = eligible - self._states.having("MASTER", "BACKUP")
        self._faulty_s = {ip: self._faulty_s.get(ip, time.monotonic()) for ip in faulty}
        if self._process is not None:
            self._check(self._process, is_working=bool(eligible - faulty or self.held()))
        if not instances:
            self._problem = ""
            if self._process is not None:
                self.stop()
        elif time.monotonic() < self._configured_s + START_S:
            return  # a reload would end it before it has its signal handlers, or merge with one
        elif self._process is None:
            self._start(instances)
        else:
            self._problem = ""
            if instances != self._instances:
                self._reload(self._process, instances)
            else:
                self._repair(self._process)

    def _reload(self, process: subprocess.Popen[bytes], instances: Set[Instance]) -> None:
        self._configure(instances)
        process.send_signal(signal.SIGHUP)

    def _repair(self, process: subprocess.Popen[bytes]) -> None:
        """Some faults are final for an instance. The next update creates it again, while the
        other instances keep their addresses."""
        stuck = {ip for ip in self._faulty_s if self.problem(ip)}
        if stuck and time.monotonic() > self._configured_s + FAULT_S:
            log.error("%s: %s; setting it up again", ", ".join(sorted(map(str, stuck))), STUCK)
            if others := {one for one in self._instances if one.ip not in stuck}:
                self._reload(process, others)
            else:
                self.stop()

    def _configure(self, instances: Set[Instance]) -> None:
        _replace(self._config, configuration(instances, self._folder))
        self._instances, self._configured_s = instances, time.monotonic()
        self._states.keep({one.ip for one in instances})

    def _start(self, instances: Set[Instance]) -> None:
        self._configure(instances)
        self._states.open()
        self._woke_s = time.monotonic()
        command: list[str | Path] = ["setpriv", "--pdeathsig", "TERM", find() or "keepalived"]
        command += ["--vrrp", "--dont-fork", "--dont-respawn", "--log-console", "--no-syslog"]
        command += ["-f", self._config, "-p", self._folder / "pid", "-r", self._pidfile]
        self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True)

    def _check(self, process: subprocess.Popen[bytes], *, is_working: bool) -> None:
        wakeups, now_s = self._count_wakeups(), time.monotonic()
        if wakeups != self._wakeups or not is_working:
            self._wakeups, self._woke_s = wakeups, now_s
        if process.poll() is not None:
            self._problem = f"keepalived exited with status {process.returncode}"
        elif now_s > self._woke_s + (HUNG_S if self.held() else HUNG_STANDBY_S):
            self._problem = "keepalived does not respond"
        else:
            return
        log.error("%s; restarting it", self._problem)
        self.stop(timeout_s=0)

    def _count_wakeups(self) -> str:
        with contextlib.suppress(OSError, ValueError):
            status = Path(f"/proc/{int(self._pidfile.read_text())}/status").read_text()
            return "".join(re.findall(r"^voluntary_ctxt_switches:.*", status, re.MULTILINE))
        return ""

    def stop(self, timeout_s: float = STOP_S) -> None:
        """Ends keepalived, also that of an earlier run, and removes the addresses that it left."""
        if (process := self._process) is not None:
            process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(timeout_s)
            process.kill()
            process.wait()
            self._process = None
        self._states.close()
        for pidfile in (self._folder / "pid", self._pidfile):
            end_orphan(pidfile, "keepalived")
            pidfile.unlink(missing_ok=True)
        if filestat.exists(self._config):
            for ip in network.remove({*map(ipaddress.ip_address, files.addresses(self._folder))}):
                log.warning("removed the floating address %s, which keepalived left behind", ip)
            self._config.unlink()
