# SPDX-License-Identifier: BSD-3-Clause
"""Live upgrade between the NBD server of a release and the current one."""

import json
import os
import shutil
import signal
from collections.abc import Iterator

import pytest
from compat.releases import BUILD_TIMEOUT_S, CURRENT, Build
from support.libnbd import close, connect, nbd, unix_uri
from support.process import Daemon, runs, unix_accepts
from support.stack import Stack
from support.waiting import wait_until

pytestmark = pytest.mark.timeout(BUILD_TIMEOUT_S)

MIB = 1 << 20


class Installation:
    """An NBD server whose `copygate` command can be replaced by that of another build."""

    def __init__(self, stack: Stack) -> None:
        self._stack = stack
        self._command = stack.folder / "copygate"
        self._socket = stack.sockets / "upgraded"
        self.uri = unix_uri(self._socket, "disk")
        words = ("--mds", stack.mds_address, "nbd", "serve", "--listen", f"unix:{self._socket}")
        self.daemon = Daemon(
            "upgraded",
            [str(self._command), *words],
            stack.folder / "upgraded.log",
            lambda: unix_accepts(self._socket),
            env=stack.env,
        )
        self.successor: int | None = None

    def start(self, build: Build) -> None:
        shutil.copy(build.copygate, self._command)
        self.daemon.start()

    def upgrade(self, build: Build) -> str:
        """Returns an empty string, or the error of `copygate nbd upgrade`."""
        shutil.copy(build.copygate, self._command)
        words = ("nbd", "upgrade", "--json", "--listen", f"unix:{self._socket}")
        done = self._stack.copygate(*words, status=None)
        if done.returncode != 0:
            return done.stdout + done.stderr
        self.successor = json.loads(done.stdout)["pid"]
        return ""


@pytest.fixture
def server(stack: Stack) -> Iterator[Installation]:
    stack.create_volume("disk", "1G")
    installation = Installation(stack)
    yield installation
    installation.daemon.kill()
    if (pid := installation.successor) is not None:
        os.kill(pid, signal.SIGTERM)
        wait_until(lambda: not runs(pid), "the end of the successor")


def test_connections_survive_an_upgrade_from_the_release(
    release: Build, server: Installation, stack: Stack
) -> None:
    """One client writes and has a bitmap. Another client sleeps, and its volume has a writer."""
    stack.create_volume("other", "1G")
    stack.copygate("snapshot", "create", "disk@monday")
    server.start(release)
    handle = nbd.NBD()
    handle.add_meta_context(nbd.CONTEXT_BASE_ALLOCATION)
    handle.add_meta_context("qemu:dirty-bitmap:monday")
    handle.set_uri_allow_local_file(True)
    handle.connect_uri(server.uri)
    handle.pwrite(b"a" * 4096, 4096)
    other = server.uri.replace("///disk", "///other")
    sleeper = connect(other)
    writer = connect(stack.gateway("other").uri)
    writer.pwrite(b"mine", 0)

    assert server.upgrade(CURRENT) == ""

    handle.pwrite(b"b" * 4096, 8192)
    status = {}
    handle.block_status(MIB, 0, lambda name, offset, entries, error: status.update({name: entries}))
    assert status["qemu:dirty-bitmap:monday"] == [4096, 0, 8192, 1, MIB - 12288, 0]
    assert nbd.CONTEXT_BASE_ALLOCATION in status
    close(connect(other))
    with pytest.raises(nbd.Error):
        sleeper.pwrite(b"late", 0)
    writer.pwrite(b"still", 0)
    close(handle)
