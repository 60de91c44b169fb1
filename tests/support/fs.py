# SPDX-License-Identifier: BSD-3-Clause
"""File metadata services and mounts on a Stack, each a process of `copygate`."""

import contextlib
import errno
import itertools
import json
import os
import subprocess
import sys
import textwrap
import threading
import urllib.request
from pathlib import Path

import pytest

from support.process import Daemon, free_port, says
from support.stack import temporary_stack
from support.tools import COPYGATE, run
from support.waiting import LIMIT_S, wait_until

needs_fuse = pytest.mark.skipif(
    os.geteuid() != 0 or not Path("/dev/fuse").exists(), reason="mounting needs root and /dev/fuse"
)
SERVING = "serving file systems"


def metric(port, name, label=""):
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=LIMIT_S) as page:
        lines = page.read().decode().splitlines()
    chosen = (line for line in lines if line.startswith(name) and label in line)
    return sum(float(line.rpartition(" ")[2]) for line in chosen)


@contextlib.contextmanager
def raises_errno(*numbers):
    with pytest.raises(OSError) as caught:
        yield
    assert caught.value.errno in numbers


def watchdog(release, seconds):
    """A test's timeout does not interrupt the wait for a mount, so it needs help."""
    timer = threading.Timer(seconds, release)
    timer.daemon = True
    timer.start()
    return timer


class Shares:
    """As a context manager, it ends what it has started. After `limit_s` it kills the mounts."""

    def __init__(self, stack, limit_s=6 * LIMIT_S, program=COPYGATE):
        self._watchdog = watchdog(lambda: [one.kill() for one in self.mounts.values()], limit_s)
        self.stack = stack
        self.program = str(program)
        self.services = []
        self.mounts = {}
        self.metrics_ports = {}
        self._command = [self.program, "--mds", stack.mds_address, "--mds-grpc"]
        self._command.append(",".join(f"127.0.0.1:{port}" for port in stack.grpc_ports))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._watchdog.cancel()
        for path, daemon in self.mounts.items():
            daemon.kill()
            run("umount", "--lazy", "--no-canonicalize", path, status=None)
        for daemon in self.services:
            daemon.kill()

    def service(self, *options, name=None):
        """Returns a service that has not been started."""
        name = name or f"fs-{len(self.services)}"
        log = self.stack.folder / f"{name}.log"
        argv = [*self._command, "fs", "serve", "--data", str(self.stack.folder / name)]
        argv += ["--listen", f"127.0.0.1:{free_port()}", *map(str, options)]
        word = "service ready" if "--etcd" in options else SERVING
        self.services.append(Daemon(name, argv, log, lambda: says(log, word), self.stack.env))
        return self.services[-1]

    def mount(self, name, *options, wrapper=()):
        """Returns the mount point. Without other options, the kernel caches no attributes."""
        paths = (self.stack.folder / f"mount-{number}" for number in itertools.count())
        path = next(path for path in paths if not path.with_suffix(".log").exists())
        path.mkdir()
        log, port = path.with_suffix(".log"), free_port()
        argv = [*wrapper, *self._command, "fs", "mount", name, str(path), "--foreground"]
        argv += ["--cache-seconds=0", f"--cache-dir={self.stack.folder / 'cache'}"]
        argv += [f"--metrics=127.0.0.1:{port}", *map(str, options)]
        daemon = Daemon(path.name, argv, log, lambda: says(log, "mounted at"), self.stack.env)
        self.mounts[path], self.metrics_ports[path] = daemon, port
        daemon.start()
        return path

    def fs(self, *arguments, **options):
        """The JSON result of `copygate fs`."""
        words = (*self._command, "fs", *arguments, "--json")
        return json.loads(run(*words, env=self.stack.env, **options).stdout)

    def metric(self, path, name, label=""):
        return metric(self.metrics_ports[path], f"copygate_fs_mount_{name}", label)

    def wait_for(self, name, **expected):
        """Waits until `fs info` has these values."""

        def is_reached():
            return expected.items() <= self.fs("info", name).items()

        wait_until(is_reached, f"{expected}", interval=0.3)

    def assert_clean(self, name):
        checked = self.fs("check", "--deep", name)
        assert (checked["ok"], checked["leaked_bytes"]) == (True, 0), checked


@contextlib.contextmanager
def two_mounts(folder, *options):
    """Shares with the file system "shared", which has no trash."""
    with temporary_stack(folder) as stack, Shares(stack, 20 * LIMIT_S) as made:
        made.service().start()
        made.fs("create", "shared", "--trash", "none")
        for _ in range(2):
            made.mount("shared", *options)
        yield made
        made.assert_clean("shared")


def new_directory(shares, name):
    """A new directory, through the first two mounts."""
    first, second = (point / name for point in list(shares.mounts)[:2])
    first.mkdir()
    return first, second


@contextlib.contextmanager
def opened(path, flags):
    """A descriptor, without the system calls that Python's own files add."""
    descriptor = os.open(path, flags)
    try:
        yield descriptor
    finally:
        with contextlib.suppress(OSError):
            os.close(descriptor)


def refuses_writes(path):
    """Whether an append fails for lack of space. Otherwise it must be stored."""
    with path.open("ab", buffering=0) as file:
        try:
            file.write(b"x")
        except OSError as error:
            return error.errno == errno.ENOSPC
    return False


@contextlib.contextmanager
def program(source, *arguments):
    """A Python process with pipes. It is killed at the end."""
    words = [sys.executable, "-uSc", textwrap.dedent(source), *map(str, arguments)]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as child:
        try:
            yield child
        finally:
            child.kill()
