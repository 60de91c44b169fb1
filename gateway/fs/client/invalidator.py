# SPDX-License-Identifier: BSD-3-Clause
"""The process that has the kernel drop cached pages and correct sizes for a mount.

The kernel waits uninterruptibly for the requests that have locked those pages. If a thread of the
mount's own process waited there, killing the process would neither end it nor abort the connection.

It runs without site packages. Its arguments are its socket, a clone of the FUSE descriptor, the
mount point and its device number.
"""

import contextlib
import ctypes
import errno
import mmap
import os
import select
import signal
import socket
import struct
import sys
import threading
import time

MESSAGE = struct.Struct("=QQqd")  # a running mount can start this file after an upgrade
"""A serial number, the node, a size to raise it to or one of the next two values, and the monotonic
time after which that size must not be set. The message is then sent back."""
DROP_PAGES, RELOAD_SIZE = 0, -1
FAILED = b"!"
"""Follows a RELOAD_SIZE message that is sent back without effect."""
RELOAD_NS = 8_765_432_109_876_543_210
"""Setting both of a file's times to this value changes nothing."""
_REPLY = struct.Struct("=IiQ")
_NOTIFY_INVAL_INODE, _NOTIFY_STORE = 2, 4
_UNREADABLE_BYTE = mmap.mmap(-1, 1, prot=0)
_FILEID_INO64_GEN = 0x81
_REQUEST_MAX = 2 << 20


def _notify(device: int, kind: int, *parts: bytes | mmap.mmap) -> None:
    with contextlib.suppress(OSError):  # also if the kernel does not have the node
        os.writev(device, [_REPLY.pack(_REPLY.size + sum(map(len, parts)), kind, 0), *parts])


def reload_name(serial: int) -> bytes:
    """The name in the root directory that leads once to the node of a RELOAD_SIZE message."""
    return b".copygate-reload-%x" % serial


def _open_node(root: int, serial: int, node: int) -> int:
    """Opening by handle requires root, but does not wait for the root directory's lock."""
    handle = struct.pack("=IiIII", 12, _FILEID_INO64_GEN, *divmod(node, 1 << 32), 0)
    if (file := int(ctypes.CDLL(None).open_by_handle_at(root, handle, os.O_PATH))) >= 0:
        return file
    return os.open(reload_name(serial), os.O_PATH | os.O_NOFOLLOW, dir_fd=root)


def _change_nothing(path: str) -> None:
    """Anyone may call chown without an owner and a group, but that removes capabilities. A file
    that has those or a set-ID bit is not being written, because a write removes them too."""
    try:
        os.utime(path, ns=(RELOAD_NS, RELOAD_NS))
    except PermissionError:
        if "security.capability" not in os.listxattr(path):
            os.chown(path, -1, -1)


def _reload_size(serial: int, node: int) -> bool:
    """The kernel takes the size from the reply to a change of attributes, even a smaller one, and
    orders that with the file's writes. Returns whether it has."""
    with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
        stack.callback(os.close, root := os.open(sys.argv[3], os.O_RDONLY | os.O_DIRECTORY))
        device = os.fstat(root).st_dev
        if f"{os.major(device)}:{os.minor(device)}" == sys.argv[4]:  # not detached or hidden
            stack.callback(os.close, file := _open_node(root, serial, node))
            _change_nothing(f"/proc/self/fd/{file}")
            return True
    return False


def _invalidate(mount: socket.socket, device: int, message: bytes) -> None:
    serial, node, size, deadline_s = MESSAGE.unpack(message)
    if size == RELOAD_SIZE:
        message += b"" if _reload_size(serial, node) else FAILED
    elif size == DROP_PAGES:
        _notify(device, _NOTIFY_INVAL_INODE, struct.pack("=Qqq", node, 0, 0))
    elif time.monotonic() < deadline_s:
        # The kernel ignores an empty store. It raises the size before it copies the last byte. That
        # copy has to fail, because it could undo a concurrent write to the page.
        _notify(device, _NOTIFY_STORE, struct.pack("=QQI4x", node, size - 1, 1), _UNREADABLE_BYTE)
    with contextlib.suppress(OSError):
        mount.send(message)


def _refuse_requests(device: int) -> None:
    """The mount is gone, but the connection lasts while a thread waits in the kernel."""
    while threading.active_count() > 1:
        if select.select([device], [], [], 0.05)[0]:
            with contextlib.suppress(OSError):
                (unique,) = struct.unpack_from("=Q", os.read(device, _REQUEST_MAX), 8)
                os.write(device, _REPLY.pack(_REPLY.size, -errno.ENOTCONN, unique))


def main() -> None:
    mount, device = socket.socket(fileno=int(sys.argv[1])), int(sys.argv[2])
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # the mount needs it until it has stopped
    mount.setblocking(True)
    with contextlib.suppress(OSError):
        while message := mount.recv(MESSAGE.size):
            threading.Thread(target=_invalidate, args=(mount, device, message)).start()
    _refuse_requests(device)


if __name__ == "__main__":
    main()
