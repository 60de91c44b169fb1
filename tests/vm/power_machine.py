# SPDX-License-Identifier: BSD-3-Clause
"""The virtual machine of power_loss.py, and its disk with a volatile write cache.

Booting Linux and importing Copygate under emulation cost more than the rest of a round. So the
machine boots once, with a blank disk, and its state is saved after the imports (power_guest.py).
Each start restores that state in a new qemu process. qemu cannot save a machine that has 9p
mounted, so the root is a read-only image.
"""

import contextlib
import os
import re
import secrets
import shutil
import signal
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path

from support import machine, vm
from support.process import Daemon, unix_accepts
from support.tools import run, which
from support.waiting import LIMIT_S, wait_until

BOOT_LIMITS = 4  # an emulated machine takes minutes to boot
_TESTS = Path(__file__).resolve().parents[1]
_GUEST = _TESTS / "vm/power_guest.py"
_CPU = "Westmere"
"""It has CRC-32C instructions, but no AVX and no fast `rep movsb`, which qemu emulates slowly."""
_KERNEL_OPTIONS = (
    f"{machine.KERNEL_OPTIONS} tsc=reliable mitigations=off init_on_alloc=0 hardened_usercopy=off "
    "cgroup_disable=memory"
)
"""They only save CPU time."""
_MODULES = (
    *("virtio_ring", "virtio", "virtio_pci_modern_dev", "virtio_pci_legacy_dev", "virtio_pci"),
    *("failover", "net_failover", "virtio_net", "virtio_blk"),
    *("crc16", "crc32c_generic", "mbcache", "jbd2", "ext4"),
)
_INIT = """#!/bin/busybox sh
set -e
/bin/busybox --install -s /bin
export PATH=/usr/sbin:/usr/bin:/sbin:/bin PYTHONPATH={tests}
for module in $(cat /order); do insmod /$module.ko; done
ip link set lo up
ip link set eth0 up
ip address add 10.0.2.15/24 dev eth0
mount -t devtmpfs dev /dev
mount -t ext4 -o ro /dev/vda /newroot
cd /newroot
mount -t devtmpfs dev dev
mount -t proc proc proc
mount -t sysfs sys sys
mkdir dev/shm
mount -t tmpfs shm dev/shm
mount -t tmpfs run run
export HOME=/run TMPDIR=/run
set +e
chroot . {python} -P {guest} up --data /mnt/store --volume disk:1G --wal-size 64M \\
    --backlog always --replicas {replicas} --nbd tcp:0.0.0.0:10809 --allow-remote
poweroff -f
"""
_NETWORK = """set -e
ip tuntap add tap0 mode tap vnet_hdr
ip address add 10.0.2.2/24 dev tap0
ip link set tap0 up
socat -lf relay.log -b 1048576 "UNIX-LISTEN:$0,fork,unlink-early" \\
    TCP:10.0.2.15:10809,nodelay,connect-timeout=0.5 >/dev/null &
exec "$@"
"""
"""Runs in a network namespace. A tap device passes 64 KiB at once; qemu's user network would make
the guest handle every 1,500 bytes. The relay dies with the machine, which ends the connections."""


def _installed_files(name: str) -> Iterator[Path]:
    """The files of a Python distribution, and of those that it requires without extras."""
    with contextlib.suppress(metadata.PackageNotFoundError):  # required on another platform
        yield from (Path(os.path.normpath(file.locate())) for file in metadata.files(name) or ())
        for requirement in metadata.requires(name) or ():
            if "extra ==" not in requirement:
                yield from _installed_files(re.split(r"[^\w.-]", requirement)[0])


def _write_root(image: Path) -> None:
    """An ext4 image with this Python, Copygate, e2fsck, busybox and their libraries."""
    files = {*_installed_files("copygate"), *Path(sysconfig.get_path("stdlib")).rglob("*")}
    programs = [sys.executable, *filter(None, map(which, ("e2fsck", "busybox")))]
    linked = run("ldd", *programs, *(file for file in files if file.suffix == ".so"), status=None)
    files.update(map(Path, programs + re.findall(r"(/\S+) \(0x", linked.stdout)))
    files.update([_GUEST, _TESTS / "support/fork_server.py", Path(sys.prefix, "pyvenv.cfg")])
    files.update([Path("/etc/passwd"), Path("/etc/group")])
    with tempfile.TemporaryDirectory(dir=image.parent) as root:
        for file in filter(Path.is_file, files):
            copy = Path(root, file.relative_to("/"))
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(file, copy)  # cached bytecode is valid for one modification time
        for name in ("dev", "proc", "sys", "run", "mnt"):
            Path(root, name).mkdir(exist_ok=True)
        run("mkfs.ext4", "-q", "-O", "^has_journal", "-d", root, image, "1G")


class Machine:
    """Runs `copygate up`, whose NBD server is at `uri`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._console = folder / "console.log"
        self._sockets = Path(tempfile.mkdtemp(prefix="cgv-"))
        self._socket = self._sockets / "disk"
        self.uri = f"nbd+unix:///disk?socket={self._sockets}/nbd"
        self._disk = Daemon(
            "virtual disk",
            [
                *(which("nbdkit") or "nbdkit", "--foreground", "--unix", str(self._socket)),
                *("--filter=cache", "file", str(folder / "disk.img"), "cache=writeback"),
            ],
            folder / "disk.log",
            lambda: unix_accepts(self._socket),
        )
        self._qemu: subprocess.Popen[bytes] | None = None
        self._boot_ids: set[str] = set()

    def prepare(self, replicas: int) -> None:
        """Saves the machine's state, and formats the disk only then: the state holds none of it."""
        folder, kernel = self._folder, vm.kernel()
        assert kernel is not None, vm.missing()
        assert which("socat"), "no socat: packaging/install-deps.sh vm installs it"
        _write_root(folder / "root.img")
        modules = Path("/lib/modules", kernel.name.removeprefix("vmlinuz-"))
        init = _INIT.format(tests=_TESTS, python=sys.executable, guest=_GUEST, replicas=replicas)
        machine.write_initramfs(folder / "initramfs", modules, _MODULES, init)
        run("truncate", "-s", "3G", folder / "disk.img")
        # Without its global state, the machine is running when it is restored.
        qemu = self._launch("", "-monitor", "stdio", "-global", "migration.store-global-state=off")
        self._wait_for("GUEST: ready to be saved")
        # Under emulation, qemu before 9.0 can miss writes to pages that it has already saved.
        save = b'stop\nmigrate_set_parameter max-bandwidth 10G\nmigrate "exec:cat >state"\n'
        said, _ = qemu.communicate(save + b"info migrate\nquit\n", BOOT_LIMITS * LIMIT_S)
        assert b"status: completed" in said, f"qemu did not save the machine: {said[-1000:]!r}"
        self.pull_the_plug()
        run("mkfs.ext4", "-q", folder / "disk.img")

    def boot(self) -> None:
        """Restores the saved state, and waits until the guest has mounted the disk."""
        wake = f"{time.time_ns()} {secrets.token_hex(32)}"
        self._launch(wake, "-monitor", "none", "-incoming", "exec:cat state")
        boot_id = self._wait_for(r"(?s)GUEST: boot ID (\S+).*GUEST: mounted")[1]
        assert boot_id not in self._boot_ids, f"the boot ID {boot_id} has repeated"
        self._boot_ids.add(boot_id)

    def _launch(self, wake: str, *options: str) -> subprocess.Popen[bytes]:
        """`wake` is the content of a small disk, which the guest polls."""
        (self._folder / "wake.img").write_bytes(wake.encode().ljust(8192, b"\0"))
        self._console.write_bytes(b"")
        self._socket.unlink(missing_ok=True)
        self._disk.start()
        words = ["unshare", "--map-root-user", "--net", "sh", "-c", _NETWORK, self._sockets / "nbd"]
        words += ["qemu-system-x86_64", "-machine", "q35", "-accel", "tcg", "-cpu", _CPU]
        words += ["-m", "1536M", "-display", "none", "-no-reboot", "-serial", "file:console.log"]
        words += ["-kernel", str(vm.kernel()), "-initrd", "initramfs", "-append", _KERNEL_OPTIONS]
        words += ["-nic", "tap,model=virtio-net-pci,ifname=tap0,script=no,downscript=no"]
        for drive in ("root.img,readonly=on", f"nbd:unix:{self._socket},cache=none", "wake.img"):
            words += ["-drive", f"file={drive},format=raw,if=virtio"]
        self._qemu = subprocess.Popen(
            [*words, *options],
            cwd=self._folder,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            process_group=0,
        )
        return self._qemu

    def _wait_for(self, pattern: str) -> re.Match[str]:
        def printed() -> re.Match[str] | None:
            self.check()
            return re.search(pattern, self.output())

        return wait_until(printed, f"the guest to print {pattern}", limits=BOOT_LIMITS)

    def check(self) -> None:
        """Raises if the guest ended by itself."""
        assert self._qemu is not None
        assert self._qemu.poll() is None, f"the guest ended:\n{self.output()[-4000:]}"

    def output(self) -> str:
        """What the guest printed since it was started."""
        return self._console.read_text(errors="replace") if self._console.exists() else ""

    def pull_the_plug(self) -> None:
        """The machine first: a disk that dies before it would be seen as errors by the client."""
        if self._qemu is not None:
            with self._qemu, contextlib.suppress(ProcessLookupError):
                os.killpg(self._qemu.pid, signal.SIGKILL)
            self._qemu = None
        self._disk.kill()

    def scrap(self) -> None:
        """Ends it and removes its sockets."""
        self.pull_the_plug()
        shutil.rmtree(self._sockets, ignore_errors=True)
