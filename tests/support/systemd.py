# SPDX-License-Identifier: BSD-3-Clause
"""A systemd of its own, as process 1 of a container over this machine's root folder: it boots
within a second, and what it and a script in it change is gone afterwards."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from support.process import tail
from support.tools import ROOT
from support.waiting import LIMIT_S

_DONE = "SCRIPT-ENDED-WELL"

INSTALL = f"""
mkdir -p opt/copygate/bin opt/copygate/lib opt/copygate-python
mount --bind -o ro {sys.prefix}/lib opt/copygate/lib
mount --bind -o ro {sys.base_prefix} opt/copygate-python
ln -sf /opt/copygate-python/bin/python3 opt/copygate/bin/python
echo 'home = /opt/copygate-python/bin' >opt/copygate/pyvenv.cfg
echo 'include-system-site-packages = false' >>opt/copygate/pyvenv.cfg
install {ROOT}/packaging/debian/bin/copygate opt/copygate/bin
"""
"""Run in a root directory, it puts this environment and its Python where services can see them."""

# No unit of the machine's own is started. The script runs beside systemd, as an operator would.
_BOOT = """\
set -euo pipefail
root=$1 script=$2 log=$3
mount -t tmpfs none "$root"
mkdir "$root"/{up,work,root}
mount -t overlay overlay -o "lowerdir=/,upperdir=$root/up,workdir=$root/work" "$root/root"
cd "$root/root"
mount -t proc proc proc
mount --rbind /sys sys
mount --rbind /dev dev
mount -t tmpfs -o mode=755 none run
mount -t tmpfs none tmp
mount -t tmpfs -o mode=755 none var/lib
%(install)s
if ! mount -t cgroup2 none sys/fs/cgroup 2>/dev/null || [ ! -w sys/fs/cgroup/cgroup.procs ]; then
    mount -t tmpfs none sys/fs/cgroup
fi
if [ ! -e sys/fs/cgroup/cgroup.procs ]; then
    mkdir sys/fs/cgroup/systemd sys/fs/cgroup/unified
    mount -t cgroup -o none,name=systemd cgroup sys/fs/cgroup/systemd
    mount -t cgroup2 none sys/fs/cgroup/unified
fi
rm -rf etc/systemd/system/*.wants
ln -sf /lib/systemd/system/multi-user.target etc/systemd/system/default.target
for unit in getty.target systemd-{udevd,udev-trigger,logind,modules-load,sysctl}.service; do
    ln -sf /dev/null "etc/systemd/system/$unit"
done
cp "$script" script
mkdir checkout
mount --bind "$4" checkout
mkdir old
pivot_root . old
touch "/old$log"
mount --bind "/old$log" /dev/console
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
(
    exec >>"/old$log" 2>&1
    until systemctl is-system-running 2>/dev/null | grep -qE 'running|degraded'; do sleep 0.1; done
    if bash -eux /script; then echo %(done)s; else journalctl -b --no-pager | tail -60; fi
    kill -s RTMIN+14 1
) &
exec env -i container=other PATH="$PATH" /lib/systemd/systemd --system
"""


def missing() -> str | None:
    """Why it cannot be had here, in words for a skip; None if it can."""
    if os.geteuid() != 0:
        return "only root can start a systemd"
    if not Path("/lib/systemd/systemd").exists() or shutil.which("unshare") is None:
        return "systemd is not installed"
    probe = [
        "unshare",
        "--mount",
        "--pid",
        "--fork",
        "--cgroup",
        "mount",
        "-t",
        "tmpfs",
        "x",
        "/mnt",
    ]
    if subprocess.run(probe, capture_output=True, check=False).returncode != 0:
        return "this container may not mount anything"
    return None


def run_booted(script: str, folder: Path, checkout: Path, timeout: float = LIMIT_S) -> str:
    """Boots, runs the bash script as root, ends; returns its output. This virtual environment
    is /opt/copygate there, and `checkout` /checkout. Raises if the script failed."""
    root, log, file, boot = (folder / name for name in ("root", "boot.log", "script", "boot"))
    root.mkdir()
    log.touch()
    file.write_text(script)
    boot.write_text(_BOOT % {"done": _DONE, "install": INSTALL})
    spaces = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--uts", "--ipc", "--cgroup"]
    words = ["unshare", *spaces, "bash", boot, root, file, log, checkout]
    with log.open("ab") as out:
        subprocess.run(
            [str(word) for word in words], stdout=out, stderr=out, timeout=timeout, check=False
        )
    text = log.read_text(errors="replace")
    assert _DONE in text, tail(log, 150)
    return text
