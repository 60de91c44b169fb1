# SPDX-License-Identifier: BSD-3-Clause
"""A virtual machine that boots within seconds: any kernel, and over a view of this machine's root
folder that is gone afterwards, a script of ours as process 1. It has to start what it needs."""

import lzma
import subprocess
from collections.abc import Sequence
from pathlib import Path

from virtme.cpiowriter import CpioWriter

from support.process import tail
from support.tools import which

KERNEL_OPTIONS = "console=ttyS0 edd=off panic=-1 loglevel=5 no_timer_check"
"""On a busy machine a timer's interrupts come so late that a kernel which checks them gives up."""

# In the order in which they need each other; what a kernel has built in is no file.
MODULES = (
    *("netfs", "fscache", "9pnet", "9p", "virtio_ring", "virtio", "virtio_pci_modern_dev"),
    *("virtio_pci_legacy_dev", "virtio_pci", "9pnet_virtio", "overlay", "failover"),
    *("net_failover", "virtio_net"),
)

INIT = """#!/bin/busybox sh
/bin/busybox --install -s /bin
export PATH=/bin
for module in $(cat /order); do insmod /$module.ko; done
mount -t 9p -o ro,version=9p2000.L,trans=virtio,access=any,msize=512000,cache=loose root /lower
mount -t tmpfs none /upper
mkdir /upper/files /upper/work
mount -t overlay overlay -o lowerdir=/lower,upperdir=/upper/files,workdir=/upper/work /newroot
exec switch_root /newroot /bin/bash {start}
"""

START = """
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root
mount -t proc proc /proc
mount -t devtmpfs dev /dev
mount --bind {modules} /usr/lib/modules
"""


def write_initramfs(path: Path, modules: Path, names: Sequence[str], init: str) -> None:
    """It holds busybox, the script `init`, and the modules `names`, which /order lists."""
    with path.open("wb") as file:
        archive = CpioWriter(file)
        for folder in ("bin", "dev", "proc", "lower", "upper", "newroot"):
            archive.mkdir(folder.encode(), 0o755)
        archive.mkchardev(b"dev/console", (5, 1), mode=0o600)
        busybox = Path(which("busybox") or "busybox").read_bytes()
        archive.write_file(b"bin/busybox", body=busybox, mode=0o755)
        order = []
        for name in names:
            for module in modules.rglob(f"{name}.ko*"):
                data = module.read_bytes()
                data = lzma.decompress(data) if module.suffix == ".xz" else data
                archive.write_file(f"{name}.ko".encode(), body=data, mode=0o644)
                order.append(name)
        archive.write_file(b"order", body=" ".join(order).encode(), mode=0o644)
        archive.write_file(b"init", body=init.encode(), mode=0o755)
        archive.write_trailer()


def command(
    folder: Path,
    kernel: Path,
    start: str,
    log: Path,
    *,
    cpus: int,
    forward: str = "",
    network: bool = True,
    count_instructions: bool = False,
) -> list[str]:
    """qemu's words for a machine that runs the bash script `start` as process 1, and whose console
    is `log`. `forward` is a rule of qemu's hostfwd. No KVM is needed.

    With `count_instructions`, each instruction takes 1 ns of the machine's time. Its programs then
    meet their deadlines however slowly they are emulated."""
    modules = kernel.parents[1] / "lib/modules"
    first, initramfs = folder / "start.sh", folder / "initramfs"
    first.write_text(START.format(modules=modules) + start)
    version = kernel.name.removeprefix("vmlinuz-")
    write_initramfs(initramfs, modules / version, MODULES, INIT.format(start=first))
    words = ["qemu-system-x86_64", "-machine", "q35", "-cpu", "max", "-accel"]
    words += ["tcg", "-icount", "shift=0"] if count_instructions else ["tcg,thread=multi"]
    words += ["-m", "1536M", "-smp", str(cpus), "-display", "none", "-monitor", "none"]
    words += ["-no-reboot", "-serial", f"file:{log}"]
    card = "user,model=virtio-net-pci" + (forward and f",hostfwd={forward}")
    words += ["-nic", card if network else "none", "-virtfs"]
    words += ["local,path=/,mount_tag=root,security_model=none,readonly=on,multidevs=remap"]
    return [*words, "-kernel", str(kernel), "-initrd", str(initramfs), "-append", KERNEL_OPTIONS]


def boot(
    folder: Path, kernel: Path, start: str, log: Path, timeout: float, *, disk: Path | None = None
) -> str:
    """Runs the bash script `start` as process 1 until the machine is off; returns what its console
    showed. `disk` is its /dev/vda. Raises TimeoutError."""
    words = command(folder, kernel, start, log, cpus=2)
    if disk is not None:
        words += ["-drive", f"file={disk},format=raw,if=virtio"]
    try:
        subprocess.run(words, stdin=subprocess.DEVNULL, check=True, timeout=timeout)
    except subprocess.TimeoutExpired:
        raise TimeoutError(f"the machine was on for {timeout:g} s:\n{tail(log, 60)}") from None
    return log.read_text(errors="replace")
