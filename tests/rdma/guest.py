#!/usr/bin/env python3
# SPDX-License-Identifier: BSD-3-Clause
"""Runs the tests in this directory in a virtual machine with Soft-RoCE and no network card.

The arguments are passed to the guest's pytest.
"""

import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from support import machine, vm
from support.tools import ROOT, run
from support.waiting import PATIENCE

_START = """
mount -t sysfs sys /sys
dmesg --console-level crit
modprobe --all virtio_blk crc32c_generic ext4
mount --mkdir /dev/vda /guest-disk
rm -rf /.dockerenv /etc/systemd/system/* /etc/copygate
cat > /etc/systemd/system/tests.service <<END
[Unit]
DefaultDependencies=no
Wants=systemd-journald.service
[Service]
ExecStart=/bin/bash {script}
StandardOutput=tty
TTYPath=/dev/ttyS0
END
exec /lib/systemd/systemd --unit=tests.service --show-status=no
"""

_SCRIPT = """
export COPYGATE_TEST_GUEST=rdma COPYGATE_TEST_FORK=yes COPYGATE_TEST_PATIENCE={patience}
export GRPC_ENABLE_FORK_SUPPORT=false PYTEST_DISABLE_PLUGIN_AUTOLOAD=1
export HOME=/root LANG=C.UTF-8 PATH={programs}:$PATH
cd {directory}
./network.sh && {{ {line}; }} && echo {done}
stty drain </dev/ttyS0 >/dev/null
busybox poweroff -f
"""


def command(line, folder, console):
    """qemu's command line for a guest that runs a shell command in this directory."""
    script, disk = folder / "script.sh", folder / "disk"
    paths = {"programs": Path(sys.executable).parent, "directory": ROOT / "tests/rdma"}
    script.write_text(_SCRIPT.format(line=line, done=vm.DONE, patience=PATIENCE, **paths))
    run("mke2fs", "-q", "-t", "ext4", "-E", "assume_storage_prezeroed=1", disk, "32G")
    options = {"cpus": 1, "network": False, "count_instructions": True}
    words = machine.command(folder, vm.kernel(), _START.format(script=script), console, **options)
    return [*words, "-m", "3G", "-drive", f"file={disk},format=raw,if=virtio,cache=unsafe"]


def run_tests(arguments):
    """Prints the guest's console, and returns whether its tests passed."""
    run(Path(sys.executable).with_name("ninja"), "-C", ROOT / "build/c", "tests/c/rpc/echo_rpc")
    passed = False
    with tempfile.TemporaryDirectory(prefix="copygate-rdma-") as folder:
        words = command(shlex.join(["pytest", *arguments]), Path(folder), Path("/dev/stdout"))
        with subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as qemu:
            try:
                for line in qemu.stdout:
                    print(line.decode(errors="replace").rstrip(), flush=True)
                    passed |= vm.DONE.encode() in line
            finally:
                qemu.kill()
    return passed


if __name__ == "__main__":
    sys.exit(vm.missing() or int(not run_tests(sys.argv[1:])))
