# SPDX-License-Identifier: BSD-3-Clause
"""The recipes for libvirt's network disks and vhost-user-blk, with a guest that verifies its IO."""

import shlex
import shutil
import tempfile
from pathlib import Path

import pytest
from support import libvirt, recipes
from support.load_guest import boot_sector, wait_for_load
from support.process import Daemon, unix_accepts
from support.tools import COPYGATE
from support.waiting import LIMIT_S, wait_until

pytestmark = [pytest.mark.vm, pytest.mark.timeout(5 * LIMIT_S)]

# The BIOS sets up only the disks that it may boot from.
DOMAIN = """
<domain type='qemu'>
  <name>vm1</name>
  <memory unit='MiB'>32</memory>
  <os><type arch='x86_64' machine='pc'>hvm</type><boot dev='fd'/><boot dev='hd'/></os>
  <devices>
    <disk type='file' device='floppy'>
      <source file='{sector}'/><target dev='fda'/><readonly/>
    </disk>
    <serial type='file'><source path='/var/log/libvirt/serial'/></serial>
    <controller type='usb' model='none'/>
    <memballoon model='none'/>
  </devices>
</domain>
"""


@pytest.fixture
def shared():
    """A directory that QEMU's user can reach on both hosts."""
    folder = Path(tempfile.mkdtemp(prefix="cg-libvirt-", dir="/tmp"))
    folder.chmod(0o1777)
    yield folder
    shutil.rmtree(folder)


@pytest.fixture
def hosts(stack, shared):
    """Two libvirt hosts, each with its own NBD server."""
    if reason := libvirt.missing():
        pytest.skip(reason)
    pair = [libvirt.Host(one, shared / one, stack.folder / f"{one}.log") for one in ("a", "b")]
    servers = [
        Daemon(
            "nbd",
            [
                *(COPYGATE, "--mds", stack.mds_address, "nbd", "serve"),
                *("--listen", f"unix:{host.nbd_socket}", "--group", libvirt.GROUP),
            ],
            stack.folder / f"nbd-{host.daemon.name}.log",
            lambda host=host: unix_accepts(host.nbd_socket),
            stack.env,
        )
        for host in pair
    ]
    daemons = [*(host.daemon for host in pair), *servers]
    try:
        for daemon in daemons:
            daemon.start()
        yield pair, servers
    finally:
        for daemon in daemons:
            daemon.kill()


def works(host):
    wait_for_load(host.folder / "log/serial")


def migrate(source, target, shared):
    """Unix sockets replace SSH and TCP, because the hosts have no network."""
    [command] = recipes.commands("Live migration")
    address = f"'{target.uri}' unix://{shared}/to-{target.daemon.name}"
    done = source.shell(command.replace("qemu+ssh://host2/system", address))
    recipes.assert_result("Live migration", done.stderr)
    assert "vm1" not in source.shell("virsh list --all").stdout
    works(target)


def test_libvirt_guest_keeps_its_disk_through_a_crash_a_resize_and_migrations(stack, hosts, shared):
    (first, second), servers = hosts
    stack.create_volume("vol1", "1G")
    (shared / "vm1.xml").write_text(DOMAIN.format(sector=boot_sector(shared)))
    first.shell(f"virsh define {shared}/vm1.xml")
    [attach] = recipes.commands("Network disk")
    recipes.assert_result("Network disk", first.shell(attach).stdout)
    second.shell(attach.splitlines()[0])
    first.shell("virsh start vm1")
    works(first)

    servers[0].kill()
    wait_until(lambda: "paused" in first.shell("virsh domstate vm1").stdout, "the pause")
    servers[0].start()
    serial = first.folder / "log/serial"
    at_pause = serial.stat().st_size

    def resumed():
        first.shell("virsh resume vm1", status=None)
        return serial.stat().st_size > at_pause

    wait_until(resumed, "the guest's load")
    works(first)

    resize, notify = recipes.commands("Resize")
    stack.copygate(*shlex.split(resize)[1:])
    assert "Cannot grow" in first.shell(notify, status=1).stderr
    migrate(first, second, shared)
    recipes.assert_result("Resize", second.shell(notify).stdout)
    assert str(2 << 30) in second.shell("virsh domblkinfo vm1 vdb").stdout
    works(second)
    migrate(second, first, shared)


def test_vhost_user_guest_keeps_its_disk_through_a_crash_of_the_server(stack):
    sector, serial = boot_sector(stack.folder), stack.folder / "serial"
    stack.create_volume("vol1", "1G")
    gateway, socket = stack.gateway("vol1"), stack.sockets / "vhost"
    machine = (
        f"-machine pc,accel=tcg -smp 2 -nodefaults -display none -serial file:{serial} -boot a "
        f"-drive file={sector},if=floppy,format=raw,readonly=on"
    )

    def daemon(name, command, ready):
        command = command.replace("/run/copygate/nbd.sock", str(gateway.socket))
        command = command.replace("/run/vol1.vhost", str(socket)).replace("...", machine)
        return Daemon(name, ["bash", "-c", f"exec {command}"], stack.folder / f"{name}.log", ready)

    export, start = recipes.commands("vhost-user-blk")
    storage, guest = daemon("storage", export, socket.exists), daemon("qemu", start, serial.exists)
    try:
        storage.start()
        guest.start()
        wait_for_load(serial)
        gateway.daemon.kill()
        gateway.daemon.start()
        wait_for_load(serial)
    finally:
        guest.kill()
        storage.kill()
