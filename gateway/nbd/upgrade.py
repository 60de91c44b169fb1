# SPDX-License-Identifier: BSD-3-Clause
"""A gateway's upgrade while its clients work: the program as it is installed now takes over.

The running server starts its successor with the listening socket, and with one between them. When
the successor has loaded everything it says so, and gets the clients' connections and what is known
of them. Until its last word either may die without harm: without a successor the old server goes
on; without the old server its successor does, with the connections if it has got them, else with
clients that connect again.
"""

import asyncio
import contextlib
import errno
import logging
import os
import signal
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from gateway.daemon.lifecycle import Stopper, tell_systemd
from gateway.daemon.run_folder import user_socket
from gateway.errors import BusyError, CopygateError, InvalidArgumentError, UnavailableError
from gateway.nbd import listeners
from gateway.nbd.relay_process import Sockets
from gateway.nbd.server import FORMAT, Server
from gateway.rpc.endpoint import Endpoint

log = logging.getLogger("gateway.nbd")

UPGRADE = signal.SIGUSR2
"""Has a server start its successor. Not SIGHUP: a terminal that is closed sends that."""
PREDECESSOR = "COPYGATE_NBD_PREDECESSOR"
"""In a successor's environment: the descriptors of the socket to the running server, and of the one
that it listens on. Then the format of the running server's state."""
RELAY = "COPYGATE_NBD_RELAY"
"""Also there if the server has a TLS relay: the descriptors `public` and `private_path`. The
listener in PREDECESSOR is then the private one, so a version without TLS exposes nothing."""

FDS_AT_ONCE = 200  # the kernel takes 253
START_TIMEOUT_S = 60.0
TAKE_TIMEOUT_S = 5.0
UPGRADE_TIMEOUT_S = 70.0
_HEAD = struct.Struct(">QQ")  # bytes of the state, connections
_READY = b"ready %4d\n"  # with the format in which the successor expects the state
_TAKEN, _GO = b"taken\n", b"go\n"

Legacy = tuple[bytes, list[int]]
"""What `Server.pass_on` gives and a new Server takes: the state, and the connections."""


def hold_requests() -> None:
    """Before `take_requests` an UPGRADE waits, instead of ending the process."""
    signal.pthread_sigmask(signal.SIG_BLOCK, {UPGRADE})


def take_requests(asked: asyncio.Event) -> None:
    """Sets `asked` whenever an UPGRADE comes, or has come since `hold_requests`."""
    asyncio.get_running_loop().add_signal_handler(UPGRADE, asked.set)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {UPGRADE})


def reason_file(socket_path: str) -> Path:
    """Where the server at a unix socket says why its last upgrade came to nothing."""
    return Path(f"{socket_path}.not-upgraded")


def _tcp_reason_file(inode: int) -> Path:
    return reason_file(user_socket(f"nbd-{inode}").path)


def _cause(error: Exception) -> str:
    """The text of an error, without Python's "[Errno N]"."""
    if isinstance(error, OSError) and error.strerror:
        return f"{error.filename}: {error.strerror}" if error.filename else error.strerror
    return str(error)


def _receive(link: socket.socket, length: int) -> bytes:
    found = bytearray(length)
    at = 0
    while at < length:
        received = link.recv_into(memoryview(found)[at:])
        if received == 0:
            raise EOFError("the other process has exited")
        at += received
    return bytes(found)


# ---- The running server


def _start(
    listener: socket.socket, relay: Sockets | None, notify_socket: str
) -> tuple[subprocess.Popen[bytes], socket.socket]:
    ours, theirs = socket.socketpair()
    with theirs:
        descriptors = [theirs.fileno(), listener.fileno()]
        environment = {**os.environ, PREDECESSOR: ",".join(map(str, (*descriptors, FORMAT)))}
        if relay is not None:
            environment[RELAY] = f"{relay.public.fileno()},{relay.private_path}"
            descriptors += [relay.public.fileno(), relay.private_path]
        if notify_socket:
            environment["NOTIFY_SOCKET"] = notify_socket
        successor = subprocess.Popen(
            sys.argv, pass_fds=descriptors, env=environment, stdin=subprocess.DEVNULL
        )
    return successor, ours


def _give(link: socket.socket, legacy: Legacy) -> None:
    state, connections = legacy
    link.sendall(_HEAD.pack(len(state), len(connections)))
    for at in range(0, len(connections), FDS_AT_ONCE):
        socket.send_fds(link, [b"f"], connections[at : at + FDS_AT_ONCE])
    link.sendall(state)


def _pass_on(server: Server, link: socket.socket) -> int:
    """Returns how many clients the successor has taken. Raises when it has not; then the server has
    not gone on yet."""
    try:
        legacy = server.pass_on()
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        raise CopygateError(
            "an open volume, such as a linked one, cannot be handed over: restart the server"
        ) from error
    link.settimeout(TAKE_TIMEOUT_S)
    _give(link, legacy)
    _receive(link, len(_TAKEN))
    return len(legacy[1])


def _hand_over(
    server: Server, listener: socket.socket, relay: Sockets | None, notify_socket: str
) -> int:
    """Returns the successor's pid. Raises when there is none; then the server goes on."""
    successor, link = _start(listener, relay, notify_socket)
    with link:
        try:
            link.settimeout(START_TIMEOUT_S)
            if _receive(link, len(_READY % FORMAT)) != _READY % FORMAT:
                raise CopygateError(
                    "the new version cannot take over the connections: restart the server"
                )
            began = time.monotonic()
            clients = _pass_on(server, link)
        except BaseException:
            # It must be gone before we touch the connections again, and before it sees the link's
            # end, which tells it to go on without us.
            successor.kill()
            successor.wait()
            server.resume()
            raise
        server.leave()
        with contextlib.suppress(OSError):  # it has died: as any server that serves
            link.sendall(_GO)
    pause_ms = (time.monotonic() - began) * 1000
    log.info("process %d has taken over %d clients; the handover took %.0f ms",
             successor.pid, clients, pause_ms)  # fmt: skip
    return successor.pid


async def upgrade(
    server: Server, listener: socket.socket, stopper: Stopper, relay: Sockets | None = None
) -> int | None:
    """Tries to pass everything on. Returns the pid of the successor, which serves: this process has
    to end; or None."""
    try:
        pid = await asyncio.to_thread(_hand_over, server, listener, relay, stopper.notify_socket)
    except (CopygateError, OSError, EOFError) as error:
        log.error("upgrade failed, the old version continues to serve: %s", _cause(error))
        public = listener if relay is None else relay.public
        with contextlib.suppress(OSError, CopygateError):  # the log has it
            if public.family == socket.AF_UNIX:
                file = reason_file(public.getsockname())
            else:
                file = _tcp_reason_file(os.fstat(public.fileno()).st_ino)
            file.write_text(f"{_cause(error)}\n")
        return None
    tell_systemd(stopper.notify_socket, f"MAINPID={pid}")
    return pid


# ---- The successor


def has_predecessor() -> bool:
    """Whether a running server has started this process to take over."""
    return PREDECESSOR in os.environ


def inherit_relay(*, wanted: bool) -> Sockets | None:
    """The sockets of the predecessor's TLS relay. Call it before `inherit`."""
    passed = os.environ.pop(RELAY, None)
    if wanted != (passed is not None):
        raise InvalidArgumentError(
            "an upgrade cannot turn TLS on or off", hint="restart the server instead"
        )
    if passed is None:
        return None
    public, private_path = map(int, passed.split(","))
    private = os.dup(int(os.environ[PREDECESSOR].split(",")[1]))
    return Sockets(socket.socket(fileno=public), socket.socket(fileno=private), private_path)


def _take(link: socket.socket) -> Legacy:
    length, count = _HEAD.unpack(_receive(link, _HEAD.size))
    connections: list[int] = []
    try:
        while len(connections) < count:
            word, descriptors, _flags, _address = socket.recv_fds(link, 1, FDS_AT_ONCE)
            connections += descriptors
            if not word:
                raise EOFError("the other process has exited")
        return _receive(link, length), connections
    except BaseException:
        for descriptor in connections:
            os.close(descriptor)
        raise


def inherit() -> tuple[socket.socket, Legacy | None]:
    """What the running server passes on: the socket to listen on, and the `legacy` for Server; None
    if it was killed before."""
    link_fd, listener_fd, *_format = map(int, os.environ.pop(PREDECESSOR).split(","))
    listener = socket.socket(fileno=listener_fd)
    with socket.socket(fileno=link_fd) as link:
        try:
            link.sendall(_READY % FORMAT)
            legacy = _take(link)
        except (OSError, EOFError) as error:
            log.warning(
                "the old server was killed, so its clients must reconnect: %s", _cause(error)
            )
            return listener, None
        with contextlib.suppress(OSError, EOFError):  # we have everything
            link.sendall(_TAKEN)
            _receive(link, len(_GO))
    return listener, legacy


# ---- The command


def _listener_of(endpoint: Endpoint) -> int:
    """The process that listens on a unix socket."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(5)
        try:
            probe.connect(endpoint.path)
        except OSError as error:
            raise UnavailableError(
                f"cannot connect to the NBD server: {error.strerror}",
                context={"socket": endpoint.path},
                hint="specify its socket with --listen unix:PATH",
            ) from error
        peer = probe.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))
        return int(struct.unpack("3i", peer)[0])


def _is_server(pid: int) -> bool:
    try:
        words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
    except OSError:
        return False
    return b"nbd" in words and b"serve" in words and b"--plugin" not in words


def _check(pid: int) -> None:
    """A signal would end another program."""
    if not _is_server(pid):
        raise InvalidArgumentError(
            f"process {pid} listens on the socket, but is not `copygate nbd serve`",
            hint="to upgrade `copygate up` or nbdkit, restart it",
        )


def _replace(old: int, serving: Callable[[], int], failed: Path) -> tuple[int, int]:
    """Requests the upgrade, and waits until another process is `serving` or `failed` says why."""
    _check(old)
    failed.unlink(missing_ok=True)
    os.kill(old, UPGRADE)
    reason = ""
    deadline = time.monotonic() + UPGRADE_TIMEOUT_S
    while time.monotonic() < deadline and not reason:
        time.sleep(0.05)
        if (new := serving()) != old:
            return old, new
        with contextlib.suppress(OSError):
            reason = failed.read_text()
    failed.unlink(missing_ok=True)
    raise BusyError(
        f"the server was not upgraded: {reason.strip() or 'it did not respond'}",
        context={"pid": old},
        hint="check the server's log",
    )


def _tcp_listener_of(inode: int | None, endpoint: Endpoint) -> int:
    """The process that serves at a TCP socket. Its relay also has the socket open."""
    holders = [] if inode is None else listeners.holders(inode)
    servers = [pid for pid in holders if _is_server(pid)]
    if not holders:
        raise UnavailableError(
            "no process that this user can inspect listens at the address",
            context={"address": endpoint},
            hint="run the command on the server's machine, as the server's user or root, with the "
            "server's --listen",
        )
    if len(servers) > 1:
        raise BusyError("the server is already being upgraded", context={"address": endpoint})
    return (servers or holders)[0]


def request_upgrade(endpoint: Endpoint) -> tuple[int, int]:
    """Has the server at an address of this machine replaced by the program that is installed now;
    returns the old and the new process."""
    if endpoint.is_unix:
        old = _listener_of(endpoint)
        return _replace(old, lambda: _listener_of(endpoint), reason_file(endpoint.path))
    inode = listeners.listening_inode(endpoint)
    old = _tcp_listener_of(inode, endpoint)
    assert inode is not None  # noqa: S101 - it has a holder

    def serving() -> int:
        if listeners.holds(old, inode):
            return old
        # A child of the successor looks like a server between its fork and its exec.
        with contextlib.suppress(BusyError):
            if _is_server(new := _tcp_listener_of(inode, endpoint)):
                return new
        return old

    return _replace(old, serving, _tcp_reason_file(inode))
