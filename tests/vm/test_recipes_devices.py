# SPDX-License-Identifier: BSD-3-Clause
"""The recipes that build on `copygate attach`. They share one guest; the cluster is outside."""

import re

import pytest
from support import libvirt, recipes, vm
from support.libnbd import close, connect
from support.tools import COPYGATE, ROOT, same, which
from support.waiting import LIMIT_S

pytestmark = [pytest.mark.vm, pytest.mark.timeout(16 * LIMIT_S)]

MIB = 1 << 20

# Python is slow in the guest, so the host runs `copygate volume`.
BEGIN = """
copygate() {{
    case "$1 $2" in
        "volume info") cat {folder}/$3.info ;;
        "volume resize") host "$*" ;;
        attach*) {copygate} "$@" --server tcp:{host}:$(cat {folder}/$2.port) ;;
        *) {copygate} "$@" ;;
    esac
}}
fails() {{ if "$@"; then return 1; fi; }}
grown() {{ [ $(blockdev --getsize64 $1) -gt $((1 << 30)) ]; }}
mkdir -p /run/udev/rules.d
cp {root}/udev/60-copygate.rules /run/udev/rules.d/
udevadm control --reload
"""

LUKS = """
modprobe -a ext4 dm-crypt
{0}
head -c 1M <(yes confidential) > /mnt/file
{1}
[ $(df --output=size -m /mnt | tail -n 1) -gt 1900 ]
fstrim /mnt
umount /mnt
e2fsck -fn /dev/mapper/private
mount /dev/mapper/private /mnt
cmp /mnt/file <(head -c 1M <(yes confidential))
{2}
"""

NVME = """
modprobe configfs
mount -t configfs none /sys/kernel/config
ip address add 10.0.0.1/32 dev lo
mkdir -p /etc/nvme
{0}
echo nqn.2025-01.com.example:stranger > /etc/nvme/hostnqn
connect() {{
{1}
}}
fails connect
dmesg | grep 'stranger.*not allowed'
echo $host > /etc/nvme/hostnqn
connect
disk=/dev/disk/by-id/nvme-uuid.{uuid}
wait_until test -e $disk
write() {{ head -c 1M <(yes $1) | dd of=$disk bs=1M seek=$2 iflag=fullblock oflag=direct; }}
write one 0
nvme id-ns $disk | grep -E '^rescap +: 0$'
nvme id-ctrl $disk | grep -E '^fuses +: 0$'

# The target is lost, as at a reboot of the gateway.
{2}
wait_until grep -q connecting /sys/class/nvme/nvme*/state
write two 1 & writer=$!
{0}
wait $writer

host "second gateway"
fails write three 2
nvme disconnect-all
"""

# The domain stays paused, so nothing is emulated twice.
LIBVIRT = """
{configure}
libvirtd --daemon
cd /run
cat > vm1.xml <<END
<domain type='qemu'>
  <name>vm1</name>
  <memory unit='MiB'>32</memory>
  <os><type arch='x86_64' machine='pc'>hvm</type></os>
  <features><acpi/></features>
</domain>
END
virsh define vm1.xml
virsh start --paused vm1
{0}
virsh domblkinfo vm1 vdc | grep -E "^Capacity: +$((2 << 30))$"
"""


def blocks(heading, volume):
    wait = f"wait_until grown /dev/copygate/{volume}"
    return [block.replace(recipes.WAIT_FOR_SIZE, wait) for block in recipes.commands(heading)]


def read(gateway, length, offset):
    handle = connect(gateway.uri)
    try:
        return bytes(handle.pread(length, offset))
    finally:
        close(handle)


def test_luks_nvme_and_libvirt_work_on_attached_volumes(stack, tmp_path):
    if reason := vm.missing():
        pytest.skip(reason)
    if not all(map(which, ("cryptsetup", "nvme", "libvirtd"))):
        pytest.skip("no cryptsetup, nvme or libvirtd: packaging/install-deps.sh vm installs them")
    gateways = {}
    for name in ("private", "vol1", "vol2"):
        stack.create_volume(name, "1G")
        gateways[name] = stack.gateway(name, tcp=True)
        (tmp_path / f"{name}.port").write_text(str(gateways[name].port))
    (tmp_path / "vol1.info").write_text(stack.copygate("volume", "info", "vol1").stdout)
    uuid = stack.copygate_json("volume", "info", "vol1")["uuid"]
    script = (
        BEGIN.format(folder=tmp_path, copygate=COPYGATE, host=vm.HOST, root=ROOT)
        + recipes.CRYPTSETUP
        + LUKS.format(*blocks("LUKS on a volume", "private"))
        + NVME.format(*recipes.commands("NVMe/TCP"), uuid=uuid)
        + LIBVIRT.format(*blocks("Attached device", "vol2"), configure=libvirt.CONFIGURE)
    )

    def write_elsewhere():
        handle = connect(stack.gateway("vol1").uri)
        handle.pwrite(bytes(512), 8 * MIB)
        close(handle)

    actions = {"second gateway": write_elsewhere}
    for line in re.findall(r"^copygate (volume resize .*)", script, re.M):
        actions[line] = lambda line=line: stack.copygate(*line.split())
    output = vm.run_guest(script, tmp_path, actions=actions, timeout=15 * LIMIT_S)

    recipes.assert_result("LUKS on a volume", output)
    assert read(gateways["private"], 4, 0) == b"LUKS"
    for offset in range(0, 2048 * MIB, 32 * MIB):
        assert b"confidential" not in read(gateways["private"], 32 * MIB, offset)
    over_nvme = b"one\n" * (MIB // 4) + b"two\n" * (MIB // 4) + bytes(MIB)
    assert same(read(gateways["vol1"], 3 * MIB, 0), over_nvme)
    recipes.assert_result("Attached device", output)
