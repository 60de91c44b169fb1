# SPDX-License-Identifier: BSD-3-Clause
"""Volumes as block devices of a machine: a real kernel, udev, file systems under verified load
while their servers are killed, started again and upgraded."""

import os
import signal
from collections.abc import Callable
from pathlib import Path

import pytest
from support import vm
from support.libnbd import close, connect
from support.stack import Gateway, Stack, processes_of
from support.tools import COPYGATE, ROOT, run
from support.waiting import LIMIT_S, wait_until

from gateway.core import Client

pytestmark = [pytest.mark.vm, pytest.mark.timeout(1900)]

BEGIN = """
copygate() {{ {copygate} "$@"; }}
mkdir -p /run/udev/rules.d
cp {root}/udev/60-copygate.rules /run/udev/rules.d/
udevadm control --reload
modprobe ext4
fails() {{ if "$@"; then return 1; fi; }}
program() {{ $(dirname {copygate})/python {root}/tests/vm/attach_from_program.py "$@"; }}
"""

SCRIPT = """
modprobe xfs
copygate attach --server tcp:{host}:{one} one & first=$!
copygate attach --server tcp:{host}:{two} two
wait $first
one=/dev/copygate/one two=/dev/copygate/two
mkfs.ext4 -q -F $one
mkfs.xfs -q -f $two
mkdir -p /tmp/one /tmp/two
mount $one /tmp/one
mount $two /tmp/two

# fio ends with an error at the first byte that is wrong, and at the first IO error.
load() {{
    fio --name=$1 --directory=/tmp/$1 --size=16M --runtime=15 --time_based --loops=1000 \\
        --rw=randwrite --bs=4k --ioengine=libaio --iodepth=8 --direct=1 --rate_iops=300 \\
        --verify=crc32c --verify_fatal=1 --do_verify=1 --verify_state_save=0 \\
        --eta=never --output=/tmp/fio-$1.log || {{ cat /tmp/fio-$1.log; return 1; }}
}}
load one & first=$!
load two & second=$!
sleep 3
host kill
host upgrade
host resize
! copygate detach one 2>/tmp/refusal
grep -F 'volume one is in use: mounted at /tmp/one' /tmp/refusal
wait $first
wait $second
until [ "$(blockdev --getsize64 $two)" = {grown} ]; do sleep 0.2; done
xfs_growfs /tmp/two >/dev/null
umount /tmp/one /tmp/two
e2fsck -fn $one
xfs_repair -n $two 2>&1 | tail -n 1
copygate detach two & first=$!
copygate detach one
wait $first
udevadm settle
[ ! -e $one ]
[ ! -e $two ]
copygate detach one
"""


USERS = """
device=/dev/copygate/one
server='--server tcp:{host}:{one}'
refused() {{
    fails copygate "${{@:2}}" 2>/tmp/refusal
    grep -F "$1" /tmp/refusal
}}

program nbd tcp:{host}:{one}

# Two at once: there is one device.
copygate attach $server one & first=$!
copygate attach $server one
wait $first
[ "$(cat /sys/block/nbd*/backend | grep -cx copygate/one)" = 1 ]
refused 'is already attached read-write' attach --read-only $server one

# Who has a partition open uses the device.
until [ -e $device-part1 ]; do sleep 0.1; done
exec 8<$device-part1
refused "volume one is in use: process $$ (bash) (device" detach one
exec 8<&-

# The volume has no whole number of blocks, and has not grown.
fails grep 'resized to' /run/copygate-attach/one/log

# Without its server it stays attached. Without its supervisor, too; but it needs another one.
host stop
[ "$(copygate attach $server one)" = $device ]
kill -9 $(cat /run/copygate-attach/one/lock)
copygate attached | grep 'none: attach it again'
dd if=/dev/urandom of=$device bs=4k count=1 seek=1024 oflag=direct & write=$!
host start
copygate attach $server one
wait $write
blkdiscard -f $device
cmp -n 8M /dev/zero $device

# Somebody else writes to the volume, and has it from then on; here it has to be attached anew.
host take
fails dd if=/dev/zero of=$device bs=4k count=1 oflag=direct
copygate detach one
copygate attach $server one

# A device that has not written yet takes the volume over, also when its server was away meanwhile.
host stop
host take
host start
dd if=/dev/zero of=$device bs=4k count=1 oflag=direct

# One that has does not: what its users hold in memory must not be written over newer data.
exec 8<$device
host stop
host take
host start
fails dd if=/dev/zero of=$device bs=4k count=1 oflag=direct
copygate attached | grep 'all requests fail: another client wrote to it; unmount it'
exec 8<&-
until dd if=/dev/zero of=$device bs=4k count=1 oflag=direct conv=nocreat; do sleep 0.5; done
fails grep 'fail' <(copygate attached)

# A server that is away for too long; nobody uses the device then.
copygate detach one
copygate attach --timeout 3 $server one
host stop
fails dd if=$device of=/dev/null bs=4k count=1 iflag=direct
until copygate attached | grep 'no volume is attached'; do sleep 0.5; done
refused 'the NBD server does not respond' attach $server one

# Nobody has to wait for a server to detach what is not in use.
host start
copygate attach --read-only $server one
[ "$(blockdev --getro $device)" = 1 ]
host stop
copygate detach one
udevadm settle
[ ! -e $device ]
"""

# `make boot` does this, too.
USERS_AT_LENGTH = """
# A snapshot.
monday="$(copygate attach --server tcp:{host}:{monday} one@monday)"
[ "$monday" = /dev/copygate/one@monday ]
[ "$(blockdev --getro $monday)" = 1 ]
cmp -n $(blockdev --getsize64 $monday) $monday {image}
copygate detach one@monday

# By force.
host start
copygate attach $server one
mkfs.ext4 -q -F $device
mkdir -p /tmp/one
mount $device /tmp/one
copygate detach --force one | grep -A 1 'until it is no longer in use:' | grep 'mounted at /tmp/one'
refused 'but is still in use' attach $server one
umount /tmp/one
copygate attach $server one
copygate detach one
"""

UBLK = """
export COPYGATE_MDS={host}:{mds} COPYGATE_MDS_GRPC={host}:{grpc}
device=/dev/copygate/one
server() {{ cat /run/copygate-attach/one/lock; }}
dies() {{
    local status=0
    $(dirname {copygate})/python {root}/tests/vm/dying_server.py "$@" || status=$?
    [ $status = 137 ]
}}

# A server that dies while the kernel starts its device, without an answer of its store.
nft add chain ip store cut '{{ type filter hook output priority 0; }}'
dies start nft add rule ip store cut tcp dport {port} drop
nft flush chain ip store cut
[ "$(copygate attach --by ublk one)" = $device ]

mkfs.ext4 -q -F $device
mkdir -p /tmp/one
mount $device /tmp/one
fio --name=one --directory=/tmp/one --size=8M --loops=3 --rw=randwrite --bs=4k --ioengine=libaio \\
    --iodepth=8 --direct=1 --rate_iops=300 --verify=crc32c --verify_fatal=1 --do_verify=1 \\
    --verify_state_save=0 --eta=never --output=/tmp/fio.log & load=$!
sleep 2
kill -9 $(server)
dies begin
dies end
copygate attach one
kill $(server)
copygate attach one
fails copygate detach one 2>/tmp/refusal
grep -F 'volume one is in use: mounted at /tmp/one' /tmp/refusal
wait $load || {{ cat /tmp/fio.log; exit 1; }}
umount /tmp/one
e2fsck -fn $device

blkdiscard -f $device
cmp -n 8M /dev/zero $device
dd if={image} of=$device bs=1M
# udev removes the partition's link and adds it again each time that it reads the table.
wait_until cmp -i 1M:0 -n 8M {image} $device-part1

host take
fails dd if=/dev/zero of=$device bs=4k count=1 oflag=direct
copygate detach one
udevadm settle
[ ! -e $device ]
[ ! -e /dev/ublkc0 ]

program ublk {host}:{mds}
"""


def _script(text: str, gateways: dict[str, Gateway], **values: object) -> str:
    places = {name: gateway.port for name, gateway in gateways.items()}
    return (BEGIN + text).format(copygate=COPYGATE, root=ROOT, host=vm.HOST, **places, **values)


def _kernel() -> Path:
    """Debian 13's, for example: VM_KERNEL names it."""
    if reason := vm.missing():
        pytest.skip(reason)
    found = os.environ.get("VM_KERNEL") or vm.kernel()
    assert found is not None
    return Path(found)


def _kernel_with_ublk() -> Path:
    """Debian 13's; Debian 12 has it in its backports and its updates."""
    kernel = _kernel()
    if "VM_KERNEL" not in os.environ:
        get = (ROOT / "packaging/get-kernel.sh", "6.12", ROOT / "build/kernel")
        found = run(*get, timeout=3 * LIMIT_S, status=None)
        if found.returncode != 0:
            pytest.skip(found.stderr)
        kernel = Path(found.stdout.strip())
    if "-6.1." in kernel.name:
        pytest.skip("this kernel has no ublk driver")
    return kernel


def _upgrade(gateway: Gateway) -> int:
    """Returns the successor's pid."""
    old = gateway.daemon.pid
    os.kill(old, signal.SIGUSR2)
    wait_until(lambda: len(processes_of(old)) > 1, "the successor's start")
    successor = processes_of(old)[1]
    wait_until(lambda: not gateway.daemon.running, "the old server's end")
    return successor


def test_file_systems_live_through_a_crash_and_an_upgrade_of_their_servers(
    stack_factory: Callable[..., Stack], tmp_path: Path
) -> None:
    """Attached, named by udev, grown, refused to detach while mounted, detached, detached again."""
    kernel = _kernel()
    stack = stack_factory()
    gateways = {}
    for name in ("one", "two"):
        stack.create_volume(name, "1G")
        gateways[name] = stack.gateway(name, tcp=True)
    successors: list[int] = []

    def kill() -> None:
        gateways["one"].daemon.kill()
        gateways["one"].daemon.start()

    output = vm.run_guest(
        _script(SCRIPT, gateways, grown=2 << 30),
        tmp_path,
        image=kernel,
        cpus=2,
        actions={
            "kill": kill,
            "upgrade": lambda: successors.append(_upgrade(gateways["two"])),
            "resize": lambda: stack.copygate("volume", "resize", "two", "2G"),
        },
        timeout=15 * LIMIT_S,
    )
    for pid in successors:
        os.kill(pid, signal.SIGTERM)
    assert "volume one is not attached" in output


def test_what_users_do_with_attached_volumes(
    stack_factory: Callable[..., Stack], tmp_path: Path
) -> None:
    """Options, mistakes, what is done twice, a server or a supervisor that is gone."""
    kernel = _kernel()
    stack = stack_factory()
    image = vm.partitioned(tmp_path / "disk.img")
    with image.open("ab") as file:
        file.write(bytes(100))  # the device ends before them
    stack.copygate("import", image, "one")
    stack.copygate("snapshot", "create", "one@monday")
    gateway, elsewhere = stack.gateway("one", tcp=True), stack.gateway("one")
    monday = stack.gateway("one@monday", tcp=True)

    def take() -> None:
        handle = connect(elsewhere.uri)
        handle.pwrite(bytes(512), 0)
        close(handle)

    script = USERS + (USERS_AT_LENGTH if os.environ.get("VM_KERNEL") else "")
    vm.run_guest(
        _script(script, {"one": gateway, "monday": monday}, image=image),
        tmp_path,
        image=kernel,
        cpus=2,
        actions={"stop": gateway.daemon.kill, "start": gateway.daemon.start, "take": take},
        timeout=15 * LIMIT_S,
    )


def test_a_ublk_device_lives_through_the_end_of_its_server(stack: Stack, tmp_path: Path) -> None:
    """Killed, and told to end, under verified load."""
    kernel = _kernel_with_ublk()
    stack.create_volume("one", "1G")
    image = vm.partitioned(tmp_path / "disk.img")

    def take() -> None:
        with Client(stack.mds_address) as client, client.open_volume("one") as volume:
            volume.pwrite(image.read_bytes(), 0)

    take()
    script = _script(
        vm.STORE + UBLK,
        {},
        port=stack.chunkserver_port,
        mds=stack.mds_port,
        grpc=stack.grpc_port,
        image=image,
    )
    vm.run_guest(
        script, tmp_path, image=kernel, cpus=2, actions={"take": take}, timeout=8 * LIMIT_S
    )
