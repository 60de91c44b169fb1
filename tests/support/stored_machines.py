# SPDX-License-Identifier: BSD-3-Clause
"""Packs Copygate's files of machines into archives in tests/golden, and starts machines on them.

To write an archive, copy this file and the test's into a built checkout of the release, and run the
latter there as root:

    PYTHONPATH=tests .venv/bin/python -P tests/systemd/FILE ARCHIVE...

The keys in the archives protect nothing else. Their certificates expire from December 2036.
"""

from concurrent.futures import ThreadPoolExecutor

from support.machines import Network
from support.tools import run
from support.waiting import LIMIT_S

# The copy turns preallocated space into holes.
_PACK = """
mkdir /run/copy
cd /
cp -a --parents --sparse=always $(ls -d etc/copygate etc/systemd/system/copygate*.d \\
    etc/systemd/system/*/copygate* var/lib/copygate* root/.config/copygate root/*.sqlite \\
    disks/_mnt_d*) /run/copy
cd /run/copy
tar --sparse -cf /shared/$(cat /etc/hostname).tar *
"""
_LONG_LIFETIMES = """
import datetime
from gateway.mds.security import authority
from gateway.setup.etcd import client as etcd
authority.LIFETIME_S = authority.LIFETIME_MAX_S
etcd.LIFETIME = datetime.timedelta(seconds=authority.LIFETIME_MAX_S)
"""
SMALL_LOG = '[chunkserver]\nwal_size = "64M"\n'
GUEST = "nbd+unix:///guest?socket=/run/copygate/nbd.sock"


def each(machines, function):
    with ThreadPoolExecutor() as pool:
        list(pool.map(function, machines))


def lasting_network(directory):
    """For writing an archive: the certificates of its machines last ten years."""
    network = Network(directory)
    command = network.shared / "copygate"
    command.write_text(command.read_text().replace("\nmain()", f"{_LONG_LIFETIMES}main()"))
    return network


def add_machines(network, count=3):
    """All have the share /mnt/backups. The first has two disks, and the others one."""
    (network.shared / "backups").mkdir()
    machines = network.add(*range(1, count + 1), disks=1)
    share = "echo /shared/backups /mnt/backups none bind >>/etc/fstab"
    each(machines, lambda one: one.run(f"{share}; mkdir /mnt/backups; mount /mnt/backups"))
    machines[0].add_disk("/mnt/d2")
    return machines


def hide_disk_ids(machines):
    """Keeps the ID of the host's disk out of the archive."""
    each(machines, lambda machine: machine.run("mount -t tmpfs none /sys/dev/block"))


def pack(machines):
    """Stops the services, and writes NAME.tar of each machine into the shared directory.

    A stopping gateway changes records. A rebuild holds all volumes unless a chunkserver has
    stored that change.
    """
    each(machines, lambda one: one.run("systemctl stop copygate-nbd copygate-iscsi; sleep 10"))
    each(machines, lambda machine: machine.run("systemctl stop 'copygate*'"))
    each(machines, lambda machine: machine.run(_PACK))


def compress(archive, directory, names):
    """The large dictionary finds what the machines have in common."""
    compressor = "--use-compress-program=xz -9"
    run("tar", "-C", directory, compressor, "-cf", archive, *names, timeout=5 * LIMIT_S)


def unpack(machines, members=""):
    each(machines, lambda one: one.run(f"tar -C / -xf /shared/{one.name}.tar {members}"))


def start(machines):
    """The timers stay off, so that only the test runs their jobs."""
    script = "systemctl daemon-reload; systemctl start --no-block multi-user.target\n"
    each(machines, lambda machine: machine.run(f"{script}systemctl stop 'copygate*.timer'"))


def check_guest(machine):
    """What the release has written to the volume."""
    machine.run(f"qemu-io -f raw -r -c 'read -P 2 0 4k' -c 'read -P 1 15M 2M' '{GUEST}'")
