# SPDX-License-Identifier: BSD-3-Clause
"""Configures and supervises Debian's keepalived. See keepalived.conf(5)."""

import contextlib
import ipaddress
import logging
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

log = logging.getLogger("gateway.iscsi")

MISSING = "keepalived is not installed; install it with: apt install keepalived"
HUNG_S = 4.0
"""It wakes every second to advertise an address that it holds."""
START_S = 2.0
STOP_S = 3.0
_FAULT = -255


@dataclass(frozen=True, slots=True)
class Instance:
    ip: Address
    interface: str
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
    a warning for each advertisement that it receives from itself.
    """
    text = "global_defs {\n  vrrp_version 3\n  max_auto_priority -1\n}\n"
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
        self._started_s = self._woke_s = -START_S
        self._wakeups = ""
        self.problem = ""

    def update(
        self, instances: Set[Instance], priorities: Mapping[Address, int], *, holds: bool
    ) -> None:
        """Call it regularly. An instance without a priority must not hold its address."""
        for ip in (one.ip for one in instances):
            if self._priorities.get(ip) != (priority := priorities.get(ip, 0)):
                _replace(
                    _priority_file(self._folder, ip), f"{priority - 1 if priority else _FAULT}\n"
                )
                self._priorities[ip] = priority
        if self._process is not None:
            self._check(self._process, holds=holds)
        if not instances:
            self.problem = ""
            if self._process is not None:
                self.stop()
        elif time.monotonic() < self._started_s + START_S:
            return  # a reload would end it before it has its signal handlers
        elif self._process is None:
            self._start(instances)
        else:
            self.problem = ""
            if instances != self._instances:
                self._configure(instances)
                self._process.send_signal(signal.SIGHUP)

    def _configure(self, instances: Set[Instance]) -> None:
        _replace(self._config, configuration(instances, self._folder))
        self._instances = instances

    def _start(self, instances: Set[Instance]) -> None:
        self._configure(instances)
        self._started_s = self._woke_s = time.monotonic()
        command: list[str | Path] = ["setpriv", "--pdeathsig", "TERM", find() or "keepalived"]
        command += ["--vrrp", "--dont-fork", "--dont-respawn", "--log-console", "--no-syslog"]
        command += ["-f", self._config, "-p", self._folder / "pid", "-r", self._pidfile]
        self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True)

    def _check(self, process: subprocess.Popen[bytes], *, holds: bool) -> None:
        wakeups, now_s = self._count_wakeups(), time.monotonic()
        if wakeups != self._wakeups or not holds:
            self._wakeups, self._woke_s = wakeups, now_s
        if process.poll() is not None:
            self.problem = f"keepalived exited with status {process.returncode}"
        elif now_s > self._woke_s + HUNG_S:
            self.problem = "keepalived does not respond"
        else:
            return
        log.error("%s; restarting it", self.problem)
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
        for pidfile in (self._folder / "pid", self._pidfile):
            end_orphan(pidfile, "keepalived")
            pidfile.unlink(missing_ok=True)
        if filestat.exists(self._config):
            for ip in network.remove({*map(ipaddress.ip_address, files.addresses(self._folder))}):
                log.warning("removed the floating address %s, which keepalived left behind", ip)
            self._config.unlink()
