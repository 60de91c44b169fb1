# SPDX-License-Identifier: BSD-3-Clause
"""Runs in the machine of power_machine.py: imports Copygate, waits to be saved and restored, and
then mounts the disk and runs `copygate` with this script's arguments."""

import fcntl
import gc
import importlib
import random
import subprocess
import time
from pathlib import Path

from support import fork_server

import gateway
from gateway.cli import start
from gateway.standalone import chunkservers, servers

DISK, WAKE_DISK = "/dev/vdb", Path("/dev/vdc")
RNDRESEEDCRNG = 0x5207


def wait_for_restore() -> None:
    """Replaces the time and the random state, which all restored machines have in common.

    The kernel draws the boot ID when it is first read, so nothing may read it earlier.
    """
    print("GUEST: ready to be saved", flush=True)
    # The last close of a block device drops its page cache.
    while not (message := WAKE_DISK.read_bytes().strip(b"\0")):
        time.sleep(0.05)
    now_ns, entropy = message.split()
    time.clock_settime_ns(time.CLOCK_REALTIME, int(now_ns))
    with Path("/dev/urandom").open("wb", buffering=0) as pool:
        pool.write(entropy)
        fcntl.ioctl(pool, RNDRESEEDCRNG)
    random.seed()
    print("GUEST: boot ID", Path("/proc/sys/kernel/random/boot_id").read_text(), flush=True)


def main() -> None:
    gc.disable()
    fork_server.preload(gateway)
    for name in fork_server.LAZY_LIBRARIES:
        importlib.import_module(name)
    gc.freeze()
    gc.enable()
    assert len(list(Path("/proc/self/task").iterdir())) == 1, "an import has started a thread"
    # Chunkserver processes import Copygate themselves. Frequent polls would take the one processor
    # from them, and on a busy host they need minutes. The host detects a hang.
    chunkservers.POLL_S, servers.FORM_TIMEOUT_S = 1.0, 86_400.0
    wait_for_restore()
    status = subprocess.run(["e2fsck", "-p", DISK], check=False).returncode
    assert status in (0, 1), f"e2fsck exited with {status}"
    subprocess.run(["busybox", "mount", "-t", "ext4", DISK, "/mnt"], check=True)
    print("GUEST: mounted", flush=True)
    start.main()


if __name__ == "__main__":
    main()
