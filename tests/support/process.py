# SPDX-License-Identifier: BSD-3-Clause
"""Processes that a test starts: logged to a file, ended by pid, never outliving the test."""

import contextlib
import ctypes
import itertools
import os
import random
import signal
import socket
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

from support import forked
from support.waiting import LIMIT_S, wait_until

_PR_SET_PDEATHSIG = 1
_LIBC = ctypes.CDLL(None, use_errno=True)


def _die_with_parent() -> None:
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # a shell ignores it in its background jobs
    _LIBC.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)


class ProcessError(AssertionError):
    """A process did not start or did not end; the message carries its log's tail."""


def tail(path: Path, lines: int = 40) -> str:
    """The last lines of a log, for messages."""
    if not path.exists():
        return "(no log)"
    return "\n".join(path.read_text(errors="replace").splitlines()[-lines:])


def _own_ports() -> Iterator[int]:
    """Those below the ones that the kernel gives to connections, a share for each worker of pytest;
    from somewhere on, as another run may be under way."""
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    own = range(10000, 32000, 2)[worker % 10 :: 10]
    first = random.randrange(len(own))
    return itertools.cycle([*own[first:], *own[:first]])


_ports = _own_ports()


def free_port() -> int:
    """An unused TCP port of 127.0.0.1 that no recent call has returned.

    The next port also belongs to the caller, because clients look for the MDS's gRPC there.
    """
    for port in _ports:
        with contextlib.suppress(OSError):
            for one in (port, port + 1):
                with socket.socket() as probe:
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    probe.bind(("127.0.0.1", one))
            return port
    raise AssertionError("unreachable: the ports repeat for ever")


def free_address() -> str:
    """For a server that is restarted on its address. A port that the kernel has chosen would not
    do: any connection can take it while the server is down."""
    return f"127.0.0.1:{free_port()}"


def tcp_accepts(port: int, host: str = "127.0.0.1") -> bool:
    """Whether somebody accepts connections on host:port."""
    with socket.socket() as probe:
        probe.settimeout(1)
        return probe.connect_ex((host, port)) == 0


def unix_accepts(path: Path) -> bool:
    """Whether somebody accepts connections on the unix socket."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(1)
        return probe.connect_ex(str(path)) == 0


def runs(pid: int) -> bool:
    """Whether a process is there. One that has ended may wait to be reaped, where the first process
    is no init. Its main thread can be a zombie while other threads still hold its files."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        return fields[0] != "Z" or int(fields[17]) > 1  # num_threads
    except FileNotFoundError, ProcessLookupError:
        return False


def says(log: Path, text: str) -> bool:
    """Whether a daemon has logged `text` since it was started last."""
    return log.exists() and text in log.read_text(errors="replace").rpartition("\n--- ")[2]


class Daemon:
    """One long-running process, restartable with the same arguments.

    Its output is appended to `log`. It gets SIGKILL when the test's process dies.
    """

    def __init__(
        self,
        name: str,
        argv: Sequence[str],
        log: Path,
        ready: Callable[[], bool],
        env: Mapping[str, str] | None = None,
    ) -> None:
        self.name = name
        self.argv = list(argv)
        self.log = log
        self._ready = ready
        self.environment = dict(os.environ if env is None else env)
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        """The process id; the daemon must run."""
        assert self._process is not None, f"{self.name} is not running"
        return self._process.pid

    @property
    def running(self) -> bool:
        """Whether it was started and has not ended."""
        return self._process is not None and self._process.poll() is None

    def launch(self) -> None:
        """Starts it without waiting."""
        assert not self.running, f"{self.name} runs already"
        with self.log.open("ab") as log:
            log.write(f"\n--- {' '.join(self.argv)}\n".encode())
            log.flush()
            self._process = forked.Popen(
                self.argv,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                env=self.environment,
                start_new_session=True,
                preexec_fn=_die_with_parent,
            )

    def start(self) -> Daemon:
        """Starts it and waits until it is ready to serve."""
        self.launch()
        self.wait_ready()
        return self

    def wait_ready(self) -> None:
        """Waits until it serves; raises ProcessError with the log's tail if it does not."""

        def ready() -> bool:
            if self._ready():
                return True
            process = self._process
            if process is None or process.poll() is not None:
                code = None if process is None else process.returncode
                raise ProcessError(f"{self.name} ended with {code}:\n{tail(self.log)}")
            return False

        try:
            wait_until(ready, f"{self.name} to be ready", interval=0.005)
        except TimeoutError as error:
            self.kill()
            raise ProcessError(f"{error}:\n{tail(self.log)}") from None

    def send_signal(self, number: signal.Signals) -> None:
        """Sends a signal to the process itself."""
        os.kill(self.pid, number)

    def kill(self) -> None:
        """kill -9, and waits for the end. The whole session goes, as a service manager would do."""
        self._end(signal.SIGKILL, LIMIT_S)

    def stop(self, timeout: float = LIMIT_S) -> int:
        """Asks it to end (SIGTERM); returns its exit status. Kills it after `timeout`, raises."""
        if self._process is None:
            return 0
        try:
            return self._end(signal.SIGTERM, timeout)
        except subprocess.TimeoutExpired:
            self._end(signal.SIGKILL, LIMIT_S)
            raise ProcessError(
                f"{self.name} did not end within {timeout:g} s of SIGTERM:\n{tail(self.log)}"
            ) from None

    def wait(self, timeout: float = LIMIT_S) -> int:
        """Waits for it to end by itself; returns the exit status."""
        assert self._process is not None
        return self._process.wait(timeout)

    def _end(self, number: signal.Signals, timeout: float) -> int:
        process = self._process
        if process is None:
            return 0
        if process.poll() is None:
            # A stopped process must be continued, or it never sees SIGTERM.
            with contextlib.suppress(ProcessLookupError):
                os.kill(process.pid, signal.SIGCONT)
                if number == signal.SIGKILL:
                    os.killpg(process.pid, number)
                else:
                    os.kill(process.pid, number)
        code = process.wait(timeout)
        if number == signal.SIGKILL:
            # Children of the session that are left (they are ours: the session is its own).
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)
        self._process = None
        return code
