# SPDX-License-Identifier: BSD-3-Clause
"""Imports Copygate once, and forks a `copygate` process for each request of support/forked.py.

Standard input is the socket for the requests. The server exits when that socket is closed.
"""

import atexit
import contextlib
import ctypes
import gc
import importlib
import json
import os
import pkgutil
import signal
import socket
import sys
import threading
import traceback
from pathlib import Path

import gateway
from gateway.cli import start

PR_SET_PDEATHSIG, PR_SET_NAME = 1, 15
LIBC = ctypes.PyDLL(None)
# C libraries, and packages that few commands need, whose dependencies would slow every fork.
NOT_PRELOADED = ("copygate", "plugin", "gateway.web", "gateway.csi")
LAZY_LIBRARIES = ("uvloop", "rich.console", "rich.table", "importlib.metadata")


def preload(package):
    for found in pkgutil.iter_modules(package.__path__, f"{package.__name__}."):
        if found.name.endswith(NOT_PRELOADED):
            continue
        with contextlib.suppress(ImportError):  # some modules load only in nbdkit
            module = importlib.import_module(found.name)
            if found.ispkg:
                preload(module)


def fork_orphan():
    """Returns True in a new process, which the client has adopted by then."""
    adopted, notify = os.pipe()
    if middle := os.fork():
        os.waitpid(middle, 0)
    elif os.fork():
        os._exit(0)
    os.close(notify)
    if not middle:
        os.read(adopted, 1)
    os.close(adopted)
    return not middle


def set_command_line(words):
    """For `ps`, and for the commands that identify a server by /proc/PID/cmdline."""
    begin, end = map(int, Path("/proc/self/stat").read_text().rpartition(")")[2].split()[45:47])
    text = b"\0".join(map(os.fsencode, words))[: end - begin - 1]
    ctypes.memmove(begin, text.ljust(end - begin, b"\0"), end - begin)
    LIBC.prctl(PR_SET_NAME, b"copygate", 0, 0, 0)


def become(request, descriptors):
    """Takes on the state that the command would have had after exec."""
    LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    *streams, network = descriptors
    for number, descriptor in enumerate(streams):
        os.dup2(descriptor, number)
    if not os.path.samestat(os.fstat(network), Path("/proc/self/ns/net").stat()):
        assert LIBC.setns(network, 0) == 0
    for descriptor in descriptors:
        os.close(descriptor)
    if request["new_session"]:
        os.setsid()
    os.chdir(request["cwd"])
    os.umask(request["umask"])
    os.environ.clear()
    os.environ.update(request["env"])
    importlib.reload(gateway)  # it sets variables
    signal.signal(signal.SIGINT, signal.default_int_handler)
    sys.argv = request["argv"]
    set_command_line([sys.executable, *sys.argv])


def run_command(prelude):
    """Exits as Python does, but leaves the modules alone: freeing them would copy every page."""
    status = 1
    try:
        exec(prelude, {"__name__": "__main__"})  # noqa: S102 - the test's own code
        start.main()
    except SystemExit as ended:
        status = ended.code or 0
    except Exception:  # noqa: BLE001
        traceback.print_exc()
    threading._shutdown()
    atexit._run_exitfuncs()
    sys.stdout.flush()
    sys.stderr.flush()
    LIBC.exit(status)


def main():
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # after Ctrl-C, fixtures still run commands
    gc.disable()
    preload(gateway)
    for name in LAZY_LIBRARIES:
        importlib.import_module(name)
    gc.freeze()
    gc.enable()
    assert len(list(Path("/proc/self/task").iterdir())) == 1, "an import has started a thread"
    client = socket.socket(fileno=os.dup(0))
    while True:
        message, descriptors, _, _ = socket.recv_fds(client, 1 << 18, 5)
        if not message:
            os._exit(0)
        if fork_orphan():
            client.close()
            request = json.loads(message)
            with open(descriptors.pop(), "w") as reply:  # noqa: PTH123
                become(request, descriptors)
                reply.write(str(os.getpid()))
            run_command(request["prelude"])
        for descriptor in descriptors:
            os.close(descriptor)


if __name__ == "__main__":
    main()
