# SPDX-License-Identifier: BSD-3-Clause
"""A private libvirt host: the system daemon in its own mount, network, PID and UTS namespaces.

It sees no network, firewall or cgroup of this machine, and its guests end with it.
"""

import grp
import os
import uuid

from support.process import Daemon, unix_accepts
from support.stack import processes_of
from support.tools import CLEAN_ENV, run, which

GROUP = "daemon"
"""The group of this machine that is called copygate on the host."""

# What Debian's libvirt-daemon-system would add, without its units and its network.
CONFIGURE = """
getent passwd libvirt-qemu >/dev/null || useradd --system --user-group libvirt-qemu
mkdir -p /etc/libvirt /var/log/libvirt
cat > /etc/libvirt/qemu.conf <<END
security_driver = "none"
stdio_handler = "file"
remember_owner = 0
namespaces = []
cgroup_controllers = []
END
printf '%s\\n' 'auth_unix_ro = "none"' 'auth_unix_rw = "none"' > /etc/libvirt/libvirtd.conf
"""

START = """
hostname {name}.example
umount --lazy /sys
mount -t sysfs -o ro sys /sys
for directory in /run /var/lib /var/log /var/cache; do
    mount -t tmpfs -o mode=755 none $directory
done
cp -a /etc /run/etc
mount --bind /run/etc /etc
rm -rf /etc/libvirt
mkdir /run/copygate /run/libvirt /var/log/libvirt
mount --bind {folder}/copygate /run/copygate
mount --bind {folder}/libvirt /run/libvirt
mount --bind {folder}/log /var/log/libvirt
groupadd --force copygate
groupmod --non-unique --gid {gid} copygate
{configure}
echo 'host_uuid = "{uuid}"' >> /etc/libvirt/libvirtd.conf
libvirtd &
wait
"""


def missing():
    """Why no host can run here, in words for a skip; None if one can."""
    if not (which("libvirtd") and which("virsh")):
        return "no libvirt: packaging/install-deps.sh vm installs it"
    return None if os.geteuid() == 0 else "only root may make the namespaces"


class Host:
    """`folder` must have a short path, because it holds sockets."""

    def __init__(self, name, folder, log):
        self.folder = folder
        for part in ("copygate", "libvirt", "log"):
            (folder / part).mkdir(parents=True)
        self.nbd_socket = folder / "copygate/nbd.sock"
        socket = folder / "libvirt/libvirt-sock"
        self.uri = f"qemu+unix:///system?socket={socket}"
        script = START.format(
            name=name,
            folder=folder,
            gid=grp.getgrnam(GROUP).gr_gid,
            configure=CONFIGURE,
            uuid=uuid.uuid4(),
        )
        isolate = ("unshare", "--mount", "--net", "--uts", "--pid", "--mount-proc", "--kill-child")
        argv = [*isolate, "bash", "-ec", script]
        self.daemon = Daemon(name, argv, log, lambda: unix_accepts(socket), CLEAN_ENV)

    def shell(self, script, **options):
        """Runs commands as the host's root."""
        enter = ("nsenter", "--target", str(processes_of(self.daemon.pid)[1]))
        spaces = ("--mount", "--net", "--uts", "--pid")
        return run(*enter, *spaces, "bash", "-ec", f"cd /run\n{script}", **options)
