# SPDX-License-Identifier: BSD-3-Clause
"""A program that describes an RBD image as JSON. Arguments: USER POOL NAMESPACE IMAGE SNAPSHOT.

librados cannot be interrupted and prints to standard error, so it gets a process of its own.
"""

from __future__ import annotations

import ctypes
import errno
import json
import os
import signal
import sys
from ctypes import byref, c_char_p, c_int, c_int64, c_size_t, c_uint64, c_void_p
from typing import Any, NoReturn

CONNECT_TIMEOUT_S = 15
TIMEOUT_S = 60
"""Longer than Ceph takes to replace a silent OSD. SIGALRM then ends the process."""
MARK = b"found: "
"""Begins each line of the result. Earlier lines remain useful if librbd fails or aborts."""
_BUFFER_BYTES = 1 << 16


class _Watcher(ctypes.Structure):
    _fields_ = (("address", c_char_p), ("id", c_int64), ("cookie", c_uint64))


def _report(**result: object) -> None:
    os.write(1, b"\n" + MARK + json.dumps(result).encode() + b"\n")


def _finish(**result: object) -> NoReturn:
    """A read-only opening leaves nothing in the cluster, so nothing has to be closed."""
    _report(**result)
    os._exit(0)


def _check(step: str, result: int) -> int:
    if result < 0:
        _finish(failed=step, errno=-result)
    return result


def _text(function: Any, handle: c_void_p) -> str:
    buffer = ctypes.create_string_buffer(_BUFFER_BYTES)
    _check("image", function(handle, buffer, c_size_t(len(buffer))))
    return buffer.value.decode()


def _connect(lib: ctypes.CDLL, user: bytes) -> c_void_p:
    cluster = c_void_p()
    _check("configuration", lib.rados_create(byref(cluster), user))
    result = lib.rados_conf_read_file(cluster, None)
    if result != -errno.ENOENT or not os.environ.get("CEPH_ARGS"):
        _check("configuration", result)
    _check("configuration", lib.rados_conf_parse_env(cluster, None))
    lib.rados_conf_set(cluster, b"client_mount_timeout", b"%d" % CONNECT_TIMEOUT_S)
    lib.rados_conf_set(cluster, b"admin_socket", b"")
    _check("cluster", lib.rados_connect(cluster))
    return cluster


def _clients(lib: ctypes.CDLL, image: c_void_p) -> list[str]:
    """The addresses that watch the image or hold a lock on it."""
    watchers = (_Watcher * 4096)()
    count = c_size_t(len(watchers))
    _check("image", lib.rbd_watchers_list(image, watchers, byref(count)))
    found = {watcher.address for watcher in watchers[: count.value]}
    # The tag, and the clients, cookies and addresses of the owners.
    buffers = [ctypes.create_string_buffer(_BUFFER_BYTES) for _ in range(4)]
    arguments = [item for buffer in buffers for item in (buffer, byref(c_size_t(len(buffer))))]
    owners = _check("image", lib.rbd_list_lockers(image, byref(c_int()), *arguments))
    found.update(buffers[-1].raw.split(b"\0")[:owners])
    return sorted(address.decode() for address in found)


def _image_id(lib: ctypes.CDLL, context: c_void_p, name: bytes) -> str:
    """Unlike opening the image, this needs no access to its parents."""
    buffer = ctypes.create_string_buffer(_BUFFER_BYTES)
    call = (b"rbd_id." + name, b"rbd", b"get_id", None, c_size_t(0), buffer, c_size_t(len(buffer)))
    result = lib.rados_exec(context, *call)
    if result == -errno.ENOENT and lib.rados_stat(context, name + b".rbd", None, None) == 0:
        _finish(failed="format", errno=errno.ENOTSUP)
    return buffer.raw[4 : _check("image", result)].decode()


def _describe(user: bytes, pool: bytes, namespace: bytes, name: bytes, snapshot: bytes) -> None:
    try:
        lib = ctypes.CDLL("librbd.so.1")  # also resolves the functions of librados
    except OSError:
        _finish(failed="library", errno=errno.ELIBACC)
    cluster, context, image = _connect(lib, user), c_void_p(), c_void_p()
    _check("pool", lib.rados_ioctx_create(cluster, pool, byref(context)))
    lib.rados_ioctx_set_namespace(context, namespace)
    lib.rados_ioctx_get_id.restype = c_int64
    ids = {
        "fsid": _text(lib.rados_cluster_fsid, cluster),
        "poolId": lib.rados_ioctx_get_id(context),
        "imageId": _image_id(lib, context, name),
    }
    _report(ids=ids)
    _check(
        "open", lib.rbd_open_by_id_read_only(context, ids["imageId"].encode(), byref(image), None)
    )
    size, snapshot_id = c_uint64(), c_uint64()
    if snapshot:
        _check("snapshot", lib.rbd_snap_get_id(image, snapshot, byref(snapshot_id)))
        _check("snapshot", lib.rbd_snap_set_by_id(image, snapshot_id))
        ids["snapshotId"] = snapshot_id.value
    _check("image", lib.rbd_get_size(image, byref(size)))
    _finish(ids=ids, size=size.value, clients=[] if snapshot else _clients(lib, image))


if __name__ == "__main__":
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGALRM])
    signal.alarm(TIMEOUT_S)
    _describe(*map(os.fsencode, sys.argv[1:]))
