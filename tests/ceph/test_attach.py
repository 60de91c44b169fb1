# SPDX-License-Identifier: BSD-3-Clause
"""A linked volume as a block device of a virtual machine."""

import pytest
from support import vm
from support.tools import run
from support.waiting import LIMIT_S
from vm.test_attach import _kernel_with_ublk, _script

pytestmark = [pytest.mark.vm, pytest.mark.timeout(1900)]

SCRIPT = """
device=/dev/copygate/one
mkdir -p /tmp/one

copygate attach --server tcp:{host}:{one} one
mkfs.ext4 -q -F $device
mount -o sync,errors=remount-ro $device /tmp/one
echo 1 >> /tmp/one/file
host kill
echo 2 >> /tmp/one/file
host grow
until [ "$(blockdev --getsize64 $device)" = 134217728 ]; do sleep 0.2; done
umount /tmp/one
copygate detach one

export COPYGATE_MDS={host}:{mds} COPYGATE_MDS_GRPC={host}:{grpc} CEPH_CONF=/tmp/ceph.conf
cat > $CEPH_CONF <<END
{conf}
key = {key}
END
copygate attach --by ublk one
mount -o sync,errors=remount-ro $device /tmp/one
echo 3 >> /tmp/one/file
kill -9 $(cat /run/copygate-attach/one/lock)
copygate attach one
echo 4 >> /tmp/one/file
umount /tmp/one
copygate detach one
"""


def test_file_system_stays_writable_when_its_server_is_killed(ceph, stack, tmp_path):
    """With the NBD and ublk drivers. With rbd-nbd, it becomes read-only (ceph-csi#2204)."""
    kernel = _kernel_with_ublk()
    stack.create_volume("one", "64M")
    image, gateway = stack.images["one"], stack.gateway("one", tcp=True)

    def kill():
        gateway.daemon.kill()
        gateway.daemon.start()

    script = _script(
        vm.STORE + SCRIPT,
        {"one": gateway},
        port="6800-30000",  # the OSD and the monitor
        mds=stack.mds_port,
        grpc=stack.grpc_port,
        conf=ceph.ceph("config", "generate-minimal-conf"),
        key=ceph.ceph("auth", "get-key", "client.copygate"),
    )
    actions = {"kill": kill, "grow": lambda: ceph.rbd("resize", "--size", "128M", image)}
    vm.run_guest(script, tmp_path, image=kernel, actions=actions, timeout=8 * LIMIT_S)
    exported = tmp_path / "exported"
    ceph.rbd("export", image, exported)
    run("e2fsck", "-fn", exported)
    assert run("debugfs", "-R", "cat file", exported).stdout.split() == ["1", "2", "3", "4"]
