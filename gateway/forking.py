# SPDX-License-Identifier: BSD-3-Clause
"""What a forked child may do with the objects and libraries of its parent.

The child has the parent's sockets, but none of its threads. Using them would hang, and closing them
properly would end the parent's sessions.
"""

import ctypes
import os
import weakref

from gateway.errors import CopygateError

_grpc_process: int | None = None
_grpc_users: weakref.WeakSet[object] = weakref.WeakSet()


def fork_error(what: str) -> CopygateError:
    """`what` is the subject of the message."""
    return CopygateError(
        f"{what} cannot be used after fork()",
        hint='with multiprocessing, use the start method "spawn" and connect in the new process',
    )


def is_grpc_inherited() -> bool:
    """Whether this process was forked from one that had used gRPC."""
    return _grpc_process not in (None, os.getpid())


def check_grpc() -> None:
    """Call this before each use of gRPC. Raises CopygateError in a forked child."""
    global _grpc_process  # noqa: PLW0603 - gRPC's own state is global
    if is_grpc_inherited():
        raise fork_error("the parent process has contacted a cluster, and its gRPC library")
    _grpc_process = os.getpid()


def keep_in_children(user: object) -> None:
    """No forked child frees this object, not even at its exit. Freeing a gRPC channel shuts down
    sockets that the parent shares, and waits for threads that the child lacks."""
    _grpc_users.add(user)


def _pin_grpc_users() -> None:
    for user in _grpc_users:
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(user))


os.register_at_fork(after_in_child=_pin_grpc_users)
