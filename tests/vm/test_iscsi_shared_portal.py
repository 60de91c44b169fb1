# SPDX-License-Identifier: BSD-3-Clause
"""open-iscsi with two targets at one portal, while a tgtd and then the gateway are killed."""

import contextlib
import os
import signal

import pytest
from support import iscsi, iscsi_guest, vm
from support.iscsi_service import PREFIX, Iscsi
from support.process import free_port

from gateway.iscsi.gateway import target_folder

pytestmark = [pytest.mark.vm, pytest.mark.timeout(400)]

GUEST = """
disks=()
for target in {prefix}:a {prefix}:b; do
    node {port} 1
    login {port}
    disks+=("$(disk {port} 1)")
done
block=0
write_and_compare() {{
    for n in 0 1; do
        head -c 1M /dev/urandom >> /tmp/data$n
        dd if=/tmp/data$n of=${{disks[n]}} bs=1M skip=$block seek=$block oflag=direct
    done
    block=$((block + 1))
    for n in 0 1; do cmp /tmp/data$n <(dd if=${{disks[n]}} bs=1M count=$block iflag=direct); done
}}
write_and_compare
host kill-tgtd
write_and_compare
host kill-gateway
write_and_compare
quiet_kernel
show reconnections "$(dmesg | grep -c 'detected conn error')"
"""


def test_linux_reconnects_to_each_target_without_an_io_error(stack, tmp_path):
    if reason := iscsi.missing() or iscsi_guest.missing():
        pytest.skip(reason)
    port = free_port()
    with contextlib.closing(Iscsi(stack)) as gateway:
        gateway.daemon.start()
        for name in "ab":
            stack.create_volume(name, "1G")
            gateway.export(name, "--portal", f"127.0.0.1:{port}")

        def kill_tgtd():
            pid_file = target_folder(gateway.folder, f"{PREFIX}:a") / "tgtd.pid"
            os.kill(int(pid_file.read_text()), signal.SIGKILL)

        def kill_gateway():
            gateway.daemon.kill()
            gateway.daemon.start()

        script = iscsi_guest.prelude("") + GUEST.format(prefix=PREFIX, port=port)
        actions = {"kill-tgtd": kill_tgtd, "kill-gateway": kill_gateway}
        output = vm.run_guest(script, tmp_path, actions=actions)
    assert int(output.partition("GUEST-reconnections: ")[2].split()[0]) >= 3
