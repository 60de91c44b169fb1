# SPDX-License-Identifier: BSD-3-Clause
"""Nodes with shared claims on a secured cluster. The test is their kubelet and their pods."""

import contextlib
import os
import signal
from pathlib import Path
from types import SimpleNamespace

from gateway.library.filesystems import FileSystems
from support.csi import Kubelet, controller, mount, session_of
from support.fs import Shares, watchdog
from support.process import Daemon, runs, says
from support.secured import SecuredStack
from support.tools import COPYGATE, run
from support.waiting import LIMIT_S, wait_until

# The provisioner sends its default file system type with every claim.
MANY = mount("ext4", mode="MULTI_NODE_MULTI_WRITER")


def descendants(pid):
    for child in map(int, run("pgrep", "--parent", str(pid), status=None).stdout.split()):
        yield child
        yield from descendants(child)


class Node(Kubelet):
    """As in containers, `driver` and `mounts` each have their own mount namespace."""

    def __init__(self, stack, identity, name):
        socket, session = stack.sockets / f"{name}.sock", session_of(stack)
        super().__init__(f"unix:{socket}", stack.folder / name)
        words = ["unshare", "--mount", "--propagation=unchanged", COPYGATE]
        words += [f"--mds={session.mds}", f"--mds-grpc={session.grpc_address}"]
        words += [f"--identity={identity}", "csi"]

        def container(kind, *options):
            log = stack.folder / f"{name}-{kind}.log"
            argv = [*words, *options, f"--state-dir={stack.sockets / name}"]
            argv.append(f"--ready-file={log.with_suffix('.ready')}")
            return Daemon(kind, argv, log, lambda: says(log, "serving"), stack.env)

        self.mounts = container("mounts", "mounts")
        self.driver = container(
            "driver", "--role=node", f"--endpoint={socket}", f"--node-id={name}"
        )

    def __enter__(self):
        self.root.mkdir()
        run("mount", "--make-shared", "-t", "tmpfs", "kubelet", self.root)
        self._watchdog = watchdog(self.kill_mounts, 10 * LIMIT_S)
        self.mounts.launch()
        self.driver.launch()
        return self

    def __exit__(self, *_):
        self._watchdog.cancel()
        self.channel.close()
        self.driver.kill()
        self.kill_mounts()
        run("umount", "--lazy", self.root)

    def kill_mounts(self):
        processes = list(descendants(self.mounts.pid)) if self.mounts.running else []
        self.mounts.kill()
        for pid in processes:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        wait_until(lambda: not any(map(runs, processes)))

    def use(self, volume, pod, capability=MANY, readonly=False):
        self.stage(volume, capability)
        return Path(self.give(volume, pod, capability, readonly))

    def leave(self, volume, *pods):
        for pod in pods:
            self.take(volume, pod)
            assert not (self.root / pod).exists()
        self.unstage(volume)
        assert self.staging(volume) not in Path("/proc/self/mountinfo").read_text()


@contextlib.contextmanager
def kubernetes(folder, *service_options):
    """A controller and the nodes `a` and `b`, whose user has the scope that the manual gives."""
    with SecuredStack(folder) as stack, Shares(stack) as shares:
        service = shares.service(*service_options)
        service.environment["COPYGATE_IDENTITY"] = str(stack.user("fs", ["gateway"]))
        service.start()
        identity = stack.user("kubernetes", write=["kubernetes", "filesystems"])
        with (
            Node(stack, identity, "a") as a,
            Node(stack, identity, "b") as b,
            controller(stack, "--identity", identity) as driver,
        ):
            for node in (a, b):
                node.mounts.wait_ready()
                node.NodeGetInfo()
            yield SimpleNamespace(
                stack=stack,
                service=service,
                identity=identity,
                systems=FileSystems(stack.session),
                driver=driver,
                a=a,
                b=b,
                claim=lambda name, **more: driver.create(
                    name, **{"capability": MANY, "type": "shared", **more}
                ),
            )
