# SPDX-License-Identifier: BSD-3-Clause
"""A minimal Debian that boots with systemd in a container, with a network of its own."""

import signal
import subprocess
from pathlib import Path

from support.process import tail
from support.tools import run
from support.waiting import LIMIT_S, wait_until

_PATH = "PATH=/usr/sbin:/usr/bin:/sbin:/bin"


class Booted:
    """Creates the system in `directory`. `packages` is /packages there, and their dependencies are
    downloaded but not installed."""

    def __init__(self, directory: Path, release: str, packages: Path):
        self.root, self._log = directory / "root", directory / "console.log"
        self._nspawn = None
        self.pid = 0
        download = "apt-get install --yes --download-only /packages/*.deb"
        run(
            *("mmdebstrap", "--quiet", "--mode=root", "--variant=minbase", "--skip=cleanup/apt"),
            "--include=systemd-sysv,iproute2,libnbd-bin,librbd1,ca-certificates",
            "--dpkgopt=force-unsafe-io",
            '--aptopt=APT::Install-Recommends "false"',
            '--aptopt=Acquire::Languages "none"',
            '--customize-hook=mkdir "$1/packages"',
            f"--customize-hook=sync-in {packages} /packages",
            f"--customize-hook=chroot \"$1\" sh -c '{download}'",
            *(release, self.root),
            timeout=5 * LIMIT_S,
        )

    def boot(self):
        words = ["systemd-nspawn", "--quiet", "--boot", "--private-network", "--register=no"]
        words += ["--keep-unit", "--console=pipe", "--machine=packages", "-D", str(self.root)]
        with self._log.open("ab") as log:
            self._nspawn = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait_until(self._has_booted, "the boot", interval=0.2)

    def _has_booted(self):
        assert self._nspawn.poll() is None, tail(self._log)
        pid = self._nspawn.pid
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        if not children:
            return False
        self.pid = int(children[-1])
        if not (self.path("/run/systemd/private").exists() and self.path("/packages").exists()):
            return False
        return self.sh("systemctl is-system-running", status=None) in {"running", "degraded"}

    def power_off(self):
        """Shuts down as `systemctl poweroff` does."""
        if self._nspawn is not None:
            self._nspawn.send_signal(signal.SIGTERM)
            self._nspawn.wait(5 * LIMIT_S)
            self._nspawn = None

    def sh(self, script, status=0):
        """Runs the script as root and returns its output."""
        enter = [
            "nsenter",
            "--all",
            "--root",
            "--wd",
            "--target",
            str(self.pid),
            "env",
            "-i",
            _PATH,
        ]
        words = [*enter, "DEBIAN_FRONTEND=noninteractive", "bash", "-euo", "pipefail", "-c", script]
        return run(*words, status=status, timeout=5 * LIMIT_S).stdout.strip()

    def in_network(self, *words):
        """Runs a program of this machine in the container's network."""
        return run("nsenter", "--net", "--target", str(self.pid), *words)

    def path(self, inside):
        """Where this machine sees a file of the running container."""
        return Path(f"/proc/{self.pid}/root{inside}")
