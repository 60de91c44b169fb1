# SPDX-License-Identifier: BSD-3-Clause
"""Starts `copygate` without the cost of its imports, by forking support/fork_server.py.

The new process is a child of the caller, so signals, exit statuses and /proc work as usual. It is
killed when the caller dies. Only COPYGATE_TEST_FORK=yes enables this, which conftest.py sets. The
benchmarks therefore measure ordinary processes.
"""

import ctypes
import functools
import inspect
import json
import os
import re
import socket
import subprocess
import sys
import threading
from pathlib import Path

from support import deadlines

VARIABLE = "COPYGATE_TEST_FORK"
# The command of the environment that the tests run in, not one of the same name elsewhere.
COPYGATE = str(Path(sys.executable).with_name("copygate"))

_PYTHON = [sys.executable, "-P", "-c"]
_THEN_COPYGATE = """
import runpy, sys
del sys.argv[0]
runpy.run_path(sys.argv[0], run_name='__main__')"""
_READ_AT_START = ("LD_", "PYTHON", "LANG", "LC_", "TZ", "MALLOC_", "GNUTLS_", "OPENSSL_")
_START_ENV = dict(os.environ)
_PR_SET_CHILD_SUBREAPER = 36
_LIBC = ctypes.CDLL(None)
_lock = threading.Lock()


def copygate_after(code):
    """A command that runs Python `code` and then `copygate`, in one process.

    It lets a test change a time limit of the product that has no option.
    """
    return [*_PYTHON, code + _THEN_COPYGATE, COPYGATE]


def _read_at_start(env):
    return {name: value for name, value in env.items() if name.startswith(_READ_AT_START)}


@functools.cache
def _server(_mount_namespace):
    """Its socket and its process. The argument of blanks is space for the commands' lines."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    argv = [sys.executable, "-P", Path(__file__).with_name("fork_server.py"), " " * 1000]
    with theirs:
        return ours, subprocess.Popen(argv, stdin=theirs, stdout=theirs, env=_START_ENV)


def _fork(request, descriptors):
    """Returns the new process's ID. A subreaper adopts the orphan that the server creates."""
    reading, writing = os.pipe()
    with _lock, open(reading) as reply:  # noqa: PTH123
        server, _ = _server(Path("/proc/thread-self/ns/mnt").readlink())
        _LIBC.prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        try:
            with open(writing, "w"):  # noqa: PTH123
                socket.send_fds(server, [json.dumps(request).encode()], [*descriptors, writing])
            pid = reply.read()
        finally:
            _LIBC.prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
    assert pid, f"the fork server failed; see standard error, or set {VARIABLE}=no"
    return int(pid)


class Popen(subprocess.Popen):
    """Forks `copygate`, also behind `nsenter --net=` or copygate_after().

    It executes other programs, and `copygate` with a variable that the loader or Python reads.
    """

    _SIGNATURE = inspect.signature(subprocess.Popen._execute_child)

    def _execute_child(self, *arguments):
        given = self._SIGNATURE.bind(self, *arguments).arguments
        argv = [os.fspath(word) for word in given["args"]]
        env = os.environ if given["env"] is None else given["env"]
        network, prelude = "/proc/thread-self/ns/net", ""
        if argv[0].endswith("nsenter") and argv[1].startswith("--net="):
            network, argv = argv[1].removeprefix("--net="), argv[2:]
        if argv[:3] == _PYTHON and argv[3].endswith(_THEN_COPYGATE):
            prelude, argv = argv[3].removesuffix(_THEN_COPYGATE), argv[4:]
        if (
            os.environ.get(VARIABLE) != "yes"
            or argv[0] != COPYGATE
            or _read_at_start(env) != _read_at_start(_START_ENV)
        ):
            super()._execute_child(*arguments)
            return
        assert not given["pass_fds"] and given["uid"] is None, "use subprocess.Popen"
        request = {
            "argv": argv,
            "prelude": deadlines.PRELUDE + prelude if deadlines.VARIABLE in env else prelude,
            "env": {name: os.fspath(value) for name, value in env.items()},
            "cwd": str(Path(given["cwd"] or ".").absolute()),
            "umask": int(re.search(r"Umask:\s*(\d+)", Path("/proc/self/status").read_text())[1], 8),
            "new_session": given["start_new_session"],
        }
        ends = [given[pipe + end] for pipe in ("p2c", "c2p", "err") for end in ("read", "write")]
        streams = [given[name] for name in ("p2cread", "c2pwrite", "errwrite")]
        streams = [number if end == -1 else end for number, end in enumerate(streams)]
        with Path(network).open() as namespace:
            self.pid = _fork(request, [*streams, namespace.fileno()])
        self._child_created = True
        self._close_pipe_fds(*ends)
