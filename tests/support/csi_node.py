# SPDX-License-Identifier: BSD-3-Clause
"""A virtual machine as a Kubernetes node. The test is its kubelet."""

import json
import socket
import sys

from support import vm
from support.csi import Kubelet
from support.process import free_port
from support.tools import COPYGATE, ROOT
from support.waiting import LIMIT_S, wait_until

# As in a pod, the processes have their own mount namespace and /run, and die together.
BOOT = """
modprobe -a ext4 xfs loop
mkdir -p /kubelet /run/pod
mount -t tmpfs kubelet /kubelet
mount --make-shared /kubelet
cat > /run/start <<'END'
name=$1; shift
setsid unshare --mount --propagation unchanged sh -c 'mount --bind /run/pod /run; exec "$@"' sh \\
    {copygate} --mds {host}:{mds} --mds-grpc {host}:{grpc} "$@" >>/run/$name.log 2>&1 &
echo $! > /run/$name.pid
END
{python} {root}/tests/vm/node_agent.py 7000 /run/pod/csi.sock
"""


class Node(Kubelet):
    def __init__(self, name, stack, directory, kernel, by="nbd"):
        self.name, self.by, self.port = name, by, free_port()
        super().__init__(f"127.0.0.1:{self.port}", "/kubelet")
        directory.mkdir()
        script = (vm.STORE + BOOT).format(
            port=stack.chunkserver_port,
            host=vm.HOST,
            mds=stack.mds_port,
            grpc=stack.grpc_port,
            copygate=COPYGATE,
            python=sys.executable,
            root=ROOT,
        )
        self.guest = vm.Guest(script, directory, image=kernel, forward=(self.port, 7000))

    def wait_for_boot(self):
        wait_until(lambda: "agent listens" in self.guest.output() or not self.guest.running)
        assert self.guest.running, self.guest.output()

    def run(self, command, succeeds=True):
        """Returns the output of a shell command."""
        with socket.create_connection(("127.0.0.1", self.port), 2 * LIMIT_S) as link:
            link.sendall(json.dumps(command).encode() + b"\n")
            code, output = json.load(link.makefile())
        assert (code == 0) == succeeds, f"{command}: {output}"
        return output.strip()

    def start(self, *containers):
        """Starts "nbd" and "csi", or those that are named."""
        arguments = {
            "nbd": "nbd serve --listen unix:/run/nbd.sock",
            "csi": f"csi --role node --endpoint unix:///run/csi.sock --node-id {self.name} "
            f"--by {self.by} --nbd-server unix:/run/nbd.sock",
        }
        for name in containers or (arguments if self.by == "nbd" else ["csi"]):
            self.run(f"bash /run/start {name} {arguments[name]}")

    def kill(self, *containers):
        """Kills all processes in the mount namespaces of these containers."""
        for name in containers:
            self.run(
                f"own=$(readlink /proc/$(cat /run/{name}.pid)/ns/mnt); for p in /proc/[0-9]*; do "
                '[ "$(readlink $p/ns/mnt)" != "$own" ] || kill -9 ${p#/proc/}; done'
            )
            self.run(f"while [ -e /proc/$(cat /run/{name}.pid)/ns/mnt ]; do sleep 0.1; done")

    def use(self, controller, volume, pod, capability=None):
        """Does what Kubernetes does to start a pod. Returns the target path."""
        controller.publish(volume, self.NodeGetInfo().node_id, capability)
        self.stage(volume, capability)
        return self.give(volume, pod, capability)

    def leave(self, controller, volume, pod):
        self.take(volume, pod)
        self.unstage(volume)
        controller.unpublish(volume, self.name)
