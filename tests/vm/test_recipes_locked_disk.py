# SPDX-License-Identifier: BSD-3-Clause
"""The recipe for LUKS below the daemons: a machine with systemd is set up, and boots again."""

import mmap

import pytest
from support import machine, recipes, systemd, vm
from support.process import tail
from support.tools import ROOT, run, which
from support.waiting import LIMIT_S

pytestmark = [pytest.mark.vm, pytest.mark.timeout(21 * LIMIT_S)]

# Only the journal and udev start, to save time.
# The root file system is new at each boot. /dev/vdb carries over what the first boot has changed.
START = """
shopt -s extglob
rm -rf /.dockerenv /{{etc,lib}}/systemd/system/*.wants /etc/systemd/system/copygate* \\
    /lib/systemd/system-generators/!(systemd-fstab-generator) /etc/copygate /var/lib/copygate*
cd /etc/systemd/system
mkdir -p /etc/copygate /var/lib/copygate {{sysinit,multi-user}}.target.wants
ln -sf /lib/systemd/system/multi-user.target default.target
ln -s /lib/systemd/system/systemd-{{journald,udevd}}.service sysinit.target.wants/
printf '%s\\n' '[up]' 'wal_size = "64M"' > /etc/copygate/copygate.toml
(cd /; {install})
cp {root}/systemd/copygate{{.service,-store.target}} .
useradd --system --user-group --home-dir /var/lib/copygate copygate
modprobe -a virtio_blk ext4 dm-crypt
until [ -e /dev/vdb ]; do sleep 0.1; done
: > /etc/fstab
tar -x -C / -f /dev/vdb
cat > work.service <<END
[Unit]
After=multi-user.target
[Service]
ExecStart=/bin/bash {work}
StandardOutput=tty
TTYPath=/dev/ttyS0
END
ln -s $PWD/work.service multi-user.target.wants/
exec /lib/systemd/systemd --log-target=console
"""

WORK = """
set -eEo pipefail
trap 'echo "failed: $BASH_COMMAND"; journalctl -b --no-pager | tail -n 60; busybox poweroff -f' ERR
export PATH=/usr/sbin:/usr/bin:/sbin:/bin:/opt/copygate/bin
io() {{ qemu-io -f raw -c "$1" 'nbd+unix:///confidential?socket=/run/copygate/nbd.sock'; }}
{script}
echo {done}
systemctl poweroff
"""

FIRST = """
mkfs.ext4() {{ command mkfs.ext4 -E lazy_journal_init "$@"; udevadm settle; }}
{0}
copygate volume create confidential 64M
io 'write -P 0x5a 0 1M'
shopt -s nullglob
tar -c -f /dev/vdb /etc/fstab /etc/systemd/system/*.wants/copygate* /var/lib/copygate-disk[s]
"""

LOCKED = """
systemctl is-enabled copygate
if systemctl start copygate; then false; fi
[ -z "$(ls -A /var/lib/copygate)" ]
echo unlocking
{0}
io 'read -P 0x5a 0 1M'
"""


def boot(folder, heading, template):
    """Runs the commands of a section, and checks their result."""
    work, log = folder / "work.sh", folder / f"{heading}.log"
    script = template.format(*recipes.commands(heading)).replace("/dev/sdb", "/dev/vda")
    work.write_text(WORK.format(script=recipes.CRYPTSETUP + script, done=vm.DONE))
    start = START.format(install=systemd.INSTALL, root=ROOT, work=work)
    words = machine.command(folder, vm.kernel(), start, log, cpus=1, network=False)
    for disk in ("data", "changes"):
        words += ["-drive", f"file={folder / disk},format=raw,if=virtio"]
    run(*words, timeout=10 * LIMIT_S)
    output = log.read_text(errors="replace")
    assert vm.DONE in output, tail(log, 100)
    recipes.assert_result(heading, output.rpartition("unlocking")[2])


def test_daemon_waits_for_its_locked_disk_and_then_has_its_data(tmp_path):
    if reason := vm.missing():
        pytest.skip(reason)
    if not which("cryptsetup"):
        pytest.skip("no cryptsetup: packaging/install-deps.sh vm installs it")
    run("truncate", "--size=2G", tmp_path / "data")
    run("truncate", "--size=1M", tmp_path / "changes")
    boot(tmp_path, "LUKS below the daemons", FIRST)
    with (tmp_path / "data").open("r+b") as file, mmap.mmap(file.fileno(), 0) as disk:
        assert disk[:4] == b"LUKS"
        assert disk.find(b"confidential") == disk.find(b"\x5a" * 512) == -1
    boot(tmp_path, "Start with a locked disk", LOCKED)
