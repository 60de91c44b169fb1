#!/usr/bin/env python3
# SPDX-License-Identifier: BSD-3-Clause
"""A machine whose /etc/fstab has a volume boots, writes to it, and boots again.

It is a virtual one, with this machine's systemd and udev over a copy of its root folder that is
gone afterwards. What the manual says stands in its fstab. The file system has to be mounted by
itself, to be unmounted before the volume is detached, and to have what the boot before wrote.

    python tests/vm/attached_boot.py --boots 2

The store is on this machine, or with --store-inside on the virtual one: then its first boot makes
the store and the volume, and all that serves the volume has to outlive its use at each shutdown.

Another kernel than this machine's, Debian 13's for example:

    python tests/vm/attached_boot.py --kernel $(packaging/get-kernel.sh 6.12 build/kernel)
"""

import argparse
import re
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from support import machine, systemd, vm
from support.stack import Stack
from support.tools import ROOT, run

# What a boot does here that has nothing to do with volumes only takes time.
START = """
rm -rf /.dockerenv /etc/systemd/system/*.wants /etc/systemd/system/copygate*
cd /etc/systemd/system
ln -sf /lib/systemd/system/multi-user.target default.target
for unit in getty.target dbus.{{service,socket}} \\
    systemd-{{logind,udev-trigger,modules-load,sysctl,tmpfiles-setup,tmpfiles-setup-dev}}.service \\
    systemd-{{random-seed,update-utmp,journal-flush}}.service; do
    ln -sf /dev/null $unit
done
mkdir -p /etc/copygate /etc/udev/rules.d /srv/vol1 multi-user.target.wants
(cd /; {install})
cp {root}/systemd/copygate-* .
cp {root}/udev/* /etc/udev/rules.d/
printf %s '{fstab}' > /etc/fstab
cat > network.service <<END
[Unit]
DefaultDependencies=no
Before=network-online.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -c 'ip link set eth0 up; ip address add 10.0.2.15/24 dev eth0'
END
cat > work.service <<END
[Service]
ExecStart=/bin/bash {work}
StandardOutput=tty
TTYPath=/dev/ttyS0
END
ln -s /lib/systemd/system/remote-fs.target $PWD/{{network,work}}.service multi-user.target.wants/
ln -s $PWD/copygate-attach@.service multi-user.target.wants/copygate-attach@vol1.service
{store}
exec /lib/systemd/systemd --log-target=console
"""

# As the manual has it for a server on another machine.
STORE_OUTSIDE = """
echo SERVER=tcp:10.0.2.2:{port} > /etc/copygate/attach-vol1.env
ln -sf /dev/null copygate-nbd@vol1.service
"""

STORE_INSIDE = """
modprobe virtio_blk
modprobe ext4
until [ -e /dev/vda ]; do sleep 0.1; done
mkdir -p /var/lib/copygate
mount /dev/vda /var/lib/copygate
useradd --system --user-group --home-dir /var/lib/copygate copygate
ln -s $PWD/copygate-mds.service multi-user.target.wants/
ln -s $PWD/copygate-chunkserver@.service multi-user.target.wants/copygate-chunkserver@disk1.service
"""

# As the manual has it.
BY_UBLK = r"""
printf 'BY=ublk\nSERVER=\n' > /etc/copygate/attach-vol1.env
"""

MAKE_VOLUME = """
systemctl start copygate-mds copygate-chunkserver@disk1
/opt/copygate/bin/copygate volume create vol1 256M
systemctl start copygate-attach@vol1
mkfs.ext4 -q /dev/copygate/vol1
mount /dev/copygate/vol1 /mnt
echo 0 > /mnt/boots
umount /mnt
printf %s '{fstab}' > /etc/fstab
systemctl daemon-reload
[ ! -s /etc/fstab ] || systemctl start srv-vol1.mount
"""

MOUNT = """
systemctl start copygate-attach@vol1
mount /dev/copygate/vol1 /srv/vol1
"""

WORK = """
set -eE
trap 'journalctl -b --no-pager | tail -n 100; busybox poweroff -f' ERR
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
{first}
until mountpoint -q /srv/vol1; do sleep 0.5; done
found=$(echo $(cat /srv/vol1/boots))
echo {number} >> /srv/vol1/boots

# Who looks after the device may be killed, and started anew for an upgrade: it stays mounted.
mount=$(findmnt -no ID /srv/vol1)
systemctl kill -s KILL copygate-attach@vol1
until [ "$(systemctl show -P NRestarts copygate-attach@vol1)" = 1 ]; do sleep 0.5; done
until systemctl is-active --quiet copygate-attach@vol1; do sleep 0.5; done
systemctl restart copygate-attach@vol1
[ "$(findmnt -no ID /srv/vol1)" = $mount ]
echo "found: $found."
systemctl reboot
"""


def documented_fstab() -> str:
    """The manual's line."""
    found = re.search(r"^    (/dev/copygate/vol1 .*)$", (ROOT / "docs/nbd.md").read_text(), re.M)
    assert found is not None
    return found[1]


@dataclass
class Machine:
    """The virtual one."""

    folder: Path
    kernel: Path
    timeout: float
    store: str
    """What its start does for the store."""
    disk: Path | None = None
    """Where the store is, if it is inside."""
    fstab: str = ""
    """Without a line the volume is mounted by hand."""

    def boot(self, number: int) -> None:
        """Once, until it has shut down. Raises if it did not find what the boots before wrote."""
        makes = self.disk is not None and number == 1
        work = self.folder / "work.sh"
        first = MAKE_VOLUME.format(fstab=self.fstab) if makes else ""
        first += "" if self.fstab else MOUNT
        work.write_text(WORK.format(first=first, number=number))
        start = START.format(
            install=systemd.INSTALL,
            root=ROOT,
            fstab="" if makes else self.fstab,
            work=work,
            store=self.store,
        )
        log = self.folder / f"boot-{number}.log"
        said = machine.boot(self.folder, self.kernel, start, log, self.timeout, disk=self.disk)
        found = f"found: {' '.join(map(str, range(number)))}."
        assert found in said, f"not {found}\n{said[-6000:]}"


@contextmanager
def store_outside(folder: Path) -> Iterator[tuple[Stack, int]]:
    """With a volume that has a file system; and the port where it is served."""
    (folder / "files").mkdir()
    (folder / "files/boots").write_text("0\n")
    run("mke2fs", "-q", "-t", "ext4", "-d", folder / "files", folder / "image", "256M")
    with Stack(folder / "store") as stack:
        stack.copygate("import", folder / "image", "vol1")
        port = stack.gateway("vol1", tcp=True).port
        assert port is not None
        yield stack, port


def check(stack: Stack, image: Path) -> None:
    """The file system was unmounted in order."""
    image.unlink()
    stack.copygate("export", "vol1", image)
    assert "needs_recovery" not in run("dumpe2fs", "-h", image).stdout
    run("e2fsck", "-fn", image)


def boots(virtual: Machine, count: int) -> Iterator[None]:
    """After each."""
    for number in range(1, count + 1):
        began = time.monotonic()
        virtual.boot(number)
        yield
        took = time.monotonic() - began
        print(f"boot {number}: mounted, unmounted; {took:.0f} s", flush=True)


def main() -> int:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--boots", type=int, default=2)
    parser.add_argument("--kernel", type=Path, default=vm.kernel())
    parser.add_argument("--store-inside", action="store_true")
    parser.add_argument("--by-ublk", action="store_true", help="with the store inside")
    parser.add_argument("--by-hand", action="store_true", help="mount it without fstab")
    parser.add_argument("--timeout", type=float, default=300, help="seconds for a boot")
    arguments = parser.parse_args()
    if reason := vm.missing():
        print(reason, file=sys.stderr)
        return 2
    folder = Path(tempfile.mkdtemp(prefix="copygate-boot-", dir="/var/tmp"))
    inside = arguments.store_inside or arguments.by_ublk
    place = "inside" if inside else "outside"
    print(f"kernel {arguments.kernel}, store {place}, files in {folder}", flush=True)
    store = STORE_INSIDE + (BY_UBLK if arguments.by_ublk else "")
    virtual = Machine(folder, arguments.kernel, arguments.timeout, store)
    virtual.fstab = "" if arguments.by_hand else documented_fstab()
    if inside:
        virtual.disk = folder / "disk"
        run("mke2fs", "-q", "-t", "ext4", virtual.disk, "4G")
        for _ in boots(virtual, arguments.boots):
            pass
    else:
        with store_outside(folder) as (stack, port):
            virtual.store = STORE_OUTSIDE.format(port=port)
            for _ in boots(virtual, arguments.boots):
                check(stack, folder / "image")
    shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
