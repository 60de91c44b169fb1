# SPDX-License-Identifier: BSD-3-Clause
"""The disk and the qemu command of a node: Debian 12 with systemd, containerd and a kubelet."""

import hashlib
import json
import re
import shutil
import tempfile
from pathlib import Path

from support import machine, vm
from support.kubernetes import HOST, NODE, NODE_NAME, PODS, SHELL_PORT, images
from support.tools import ROOT, run, which
from support.waiting import LIMIT_S

RECIPE = (
    "--variant=minbase",
    "--include=systemd-sysv,udev,dbus,kmod,iproute2,busybox-static,socat",
    "--include=containerd,runc,containernetworking-plugins",
    *(f"--dpkgopt=path-exclude=/usr/share/{part}/*" for part in ("doc", "man", "locale")),
    "bookworm",
)
BOOT_MODULES = ("virtio_pci", "virtio_blk", "virtio_net", "crc32c_generic", "ext4")
LATER_MODULES = ("overlay", "veth", "loop", "nbd", "xfs", "fuse", "autofs4")

INIT = """#!/bin/busybox sh
/bin/busybox --install -s /bin
for module in $(cat /order); do insmod /$module.ko; done
mount -t devtmpfs dev /dev
mount -t ext4 /dev/vda /newroot
exec switch_root /newroot /sbin/init
"""

# Emulation is much faster without mitigations, and with libraries at the same addresses.
KERNEL_OPTIONS = "mitigations=off norandmaps init_on_alloc=0 audit=0 apparmor=0 net.ifnames=0"

KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "tlsCertFile": "/etc/kubernetes/api.crt",
    "tlsPrivateKeyFile": "/etc/kubernetes/api.key",
    "clusterDNS": [HOST],
    "cgroupDriver": "systemd",
    "makeIPTablesUtilChains": False,
    "runtimeRequestTimeout": "10m",
    "shutdownGracePeriod": "10m",
    "shutdownGracePeriodCriticalPods": "90s",
}

CONTAINERD = f"""version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{images.name_of("tools")}"
stats_collect_period = 3600
cni.bin_dir = "/usr/lib/cni"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options.SystemdCgroup = true
"""

ADDRESSES = {"type": "host-local", "subnet": PODS, "routes": [{"dst": "0.0.0.0/0"}]}
CNI = {"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": ADDRESSES}]}

UNITS = {
    # As on a real node, the network goes down before the last processes are killed.
    "network.service": f"""[Unit]
Before=network.target
Wants=network.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=ip link set eth0 up
ExecStart=ip address add {NODE}/24 dev eth0
ExecStart=ip route add default via {HOST}
ExecStop=ip link set eth0 down
""",
    "kubelet.service": f"""[Unit]
After=containerd.service systemd-logind.service
[Service]
Environment=GOGC=400
ExecStart=kubelet --config /etc/kubernetes/kubelet.json --kubeconfig /etc/kubernetes/kubeconfig \
    --node-ip {NODE} --housekeeping-interval 1m
Restart=always
""",
    "shell.service": f"""[Service]
ExecStart=socat -t 3600 TCP-LISTEN:{SHELL_PORT},fork,reuseaddr EXEC:/bin/sh,stderr,nofork
""",
}

# qemu empties its caches at each context switch. With the usual timers and time slices, the
# kubelet's periodic work leaves almost no time for the pods.
FEWER_SWITCHES = {
    "etc/systemd/system.conf": "[Manager]\nTimerSlackNSec=3ms\n",
    "etc/tmpfiles.d/scheduler.conf": """
w- /sys/kernel/debug/sched/features - - - - NO_WAKEUP_PREEMPTION
w- /sys/kernel/debug/sched/latency_ns - - - - 60000000
w- /sys/kernel/debug/sched/min_granularity_ns - - - - 20000000
w- /sys/kernel/debug/sched/base_slice_ns - - - - 20000000
""",
    "etc/systemd/system/system.slice.d/weight.conf": "[Slice]\nCPUWeight=20\n",
}

FILES = {
    **FEWER_SWITCHES,
    "etc/hostname": NODE_NAME,
    "etc/hosts": f"127.0.0.1 localhost\n{NODE} {NODE_NAME}\n",
    "etc/resolv.conf": "",
    "etc/containerd/config.toml": CONTAINERD,
    "etc/cni/net.d/pods.conflist": json.dumps(CNI),
    "etc/kubernetes/kubelet.json": json.dumps(KUBELET),
    **{f"etc/systemd/system/{name}": text for name, text in UNITS.items()},
}


def _debian():
    """The root directory before any change. It is kept in the build directory."""
    root = ROOT / "build" / f"node-{hashlib.sha256(repr(RECIPE).encode()).hexdigest()[:12]}"
    if not root.exists():
        root.parent.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="node-", dir=root.parent) as work:
            made = Path(work, "root")
            run("mmdebstrap", "--quiet", "--mode=root", *RECIPE, made, timeout=10 * LIMIT_S)
            made.rename(root)
    return root


def _module_files(version, names):
    """The modules and those that they need, in the order of loading."""
    found = run("modprobe", "--set-version", version, "--show-depends", "--all", *names).stdout
    return [Path(path) for path in dict.fromkeys(re.findall(r"^insmod (\S+)", found, re.M))]


def _write_disk(folder, modules, image):
    root = folder / "root"
    run("cp", "-a", _debian(), root)
    for name, text in FILES.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    run("systemctl", "--root", root, "add-wants", "multi-user.target", *UNITS)
    run("systemctl", "--root", root, "mask", "getty.target", "timers.target")
    shutil.copy(which("kubelet"), root / "usr/bin")
    for name in ("kubeconfig", "api.crt", "api.key"):
        shutil.copy(folder / name, root / "etc/kubernetes")
    later = _module_files(modules.name, LATER_MODULES)
    run("cp", "--parents", *later, *modules.glob("modules.*"), root)
    images.load(root, images.small_images(root) | {"copygate": image.read_bytes()})
    run("mkfs.ext4", "-q", "-d", root, folder / "disk", "8G", timeout=5 * LIMIT_S)
    shutil.rmtree(root)


def prepare(folder, image):
    """Returns the command that runs the node, also through reboots, and prints its console."""
    kernel, initramfs = vm.kernel(), folder / "initramfs"
    modules = Path("/lib/modules", kernel.name.removeprefix("vmlinuz-"))
    names = [path.name.partition(".")[0] for path in _module_files(modules.name, BOOT_MODULES)]
    machine.write_initramfs(initramfs, modules, names, INIT)
    _write_disk(folder, modules, image)
    return [
        *("qemu-system-x86_64", "-machine", "q35", "-accel", "tcg", "-cpu", "Nehalem", "-m", "3G"),
        *("-nodefaults", "-display", "none", "-serial", "stdio"),
        *("-nic", "tap,ifname=tap0,script=no,downscript=no,model=virtio-net-pci"),
        *("-drive", f"file={folder / 'disk'},format=raw,if=virtio,cache=unsafe"),
        *("-kernel", kernel, "-initrd", initramfs),
        *("-append", f"{machine.KERNEL_OPTIONS} {KERNEL_OPTIONS}"),
    ]
