# SPDX-License-Identifier: BSD-3-Clause
"""Finds out, also from a privileged container, whether systemd is shutting the machine down."""

import io
import logging
import os
import socket
import struct
from pathlib import Path

log = logging.getLogger("gateway.attach")

TIMEOUT_S = 20.0

_BUS = "org.freedesktop.DBus"
_HEADER = struct.Struct("<cBBBIII")
_CALL, _RETURN, _ERROR = 1, 2, 3
_NO_AUTO_START = 2


def is_in_progress(init: Path) -> bool:
    """`init` is the machine's /proc/1. Without a clear answer, the result is False.

    Each phase has its own witness. First logind waits for programs such as the kubelet. Then
    systemd stops the units, among them logind. At last, process 1 becomes systemd-shutdown.
    """
    run = init / "root/run"
    return (
        _name(init) == b"systemd-shutdow\n"  # the kernel keeps 15 characters
        or _property(run / "systemd/private", "systemd1", "SystemState", is_bus=False)
        == b"\1s\0\0" + _string("stopping")
        or _property(run / "dbus/system_bus_socket", "login1", "PreparingForShutdown", is_bus=True)
        == b"\1b\0\0" + struct.pack("<I", True)
    )


def _name(init: Path) -> bytes | None:
    try:
        return (init / "comm").read_bytes()
    except OSError as error:
        log.warning("cannot read the name of process 1: %s", error)
        return None


def _property(path: Path, service: str, name: str, *, is_bus: bool) -> bytes | None:
    """A property of a service's Manager, as an encoded D-Bus variant."""
    service, user = f"org.freedesktop.{service}", str(os.geteuid()).encode().hex()
    try:
        with socket.socket(socket.AF_UNIX) as link, link.makefile("rb") as replies:
            link.settimeout(TIMEOUT_S)
            link.connect(str(path))
            link.sendall(f"\0AUTH EXTERNAL {user}\r\nBEGIN\r\n".encode())
            replies.readline()
            if is_bus:
                link.sendall(_call(1, _BUS, _BUS, "Hello"))
                _reply(replies)
            link.sendall(_call(2, service, f"{_BUS}.Properties", "Get", f"{service}.Manager", name))
            return _reply(replies)
    except (OSError, struct.error) as error:
        log.info("cannot ask %s whether the machine shuts down: %s", service, error)
        return None


def _call(serial: int, service: str, interface: str, method: str, *arguments: str) -> bytes:
    path = "/" + service.replace(".", "/")
    fields = body = b""
    for field in (
        b"\1\1o\0" + _string(path),
        b"\2\1s\0" + _string(interface),
        b"\3\1s\0" + _string(method),
        b"\6\1s\0" + _string(service),
        b"\x08\1g\0" + bytes([len(arguments)]) + b"s" * len(arguments) + b"\0",
    ):
        fields = _padded(fields, 8) + field
    for argument in arguments:
        body = _padded(body, 4) + _string(argument)
    header = _HEADER.pack(b"l", _CALL, _NO_AUTO_START, 1, len(body), serial, len(fields))
    return _padded(header + fields, 8) + body


def _reply(replies: io.BufferedReader) -> bytes | None:
    """The body of the next reply, or None for an error. Skips signals."""
    while True:
        _, kind, _, _, body_size, _, fields_size = _HEADER.unpack(replies.read(_HEADER.size))
        replies.read(fields_size + -fields_size % 8)
        body = replies.read(body_size)
        if kind in (_RETURN, _ERROR):
            return body if kind == _RETURN else None


def _string(text: str) -> bytes:
    return struct.pack("<I", len(text)) + text.encode() + b"\0"


def _padded(data: bytes, alignment: int) -> bytes:
    return data + bytes(-len(data) % alignment)
