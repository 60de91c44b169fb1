# SPDX-License-Identifier: BSD-3-Clause
"""System calls that `os` and `signal` lack if Python was built for an old glibc, as conda's is."""

import ctypes
import os

_MFD_CLOEXEC = 1
# glibc has functions for these only from 2.36 on. The numbers are the same on x86-64 and arm64.
_PIDFD_SEND_SIGNAL = 424
_PIDFD_OPEN = 434


def call(function: str, *arguments: bytes | int, path: str | None = None) -> int:
    """Calls a function of the C library. Raises OSError, which names `path`."""
    words = (ctypes.c_long(one) if isinstance(one, int) else one for one in arguments)
    result: int = ctypes.CDLL(None, use_errno=True)[function](*words)
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), path)
    return result


def memfd_create(name: str) -> int:
    return call("memfd_create", name.encode(), _MFD_CLOEXEC)


def pidfd_open(pid: int) -> int:
    return call("syscall", _PIDFD_OPEN, pid, 0)


def pidfd_send_signal(descriptor: int, signal: int) -> None:
    call("syscall", _PIDFD_SEND_SIGNAL, descriptor, signal, 0, 0)
