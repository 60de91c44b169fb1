# SPDX-License-Identifier: BSD-3-Clause
"""A program that describes an RBD image as JSON. Arguments: USER POOL NAMESPACE IMAGE SNAPSHOT.

librados cannot be interrupted and prints to standard error, so it gets a process of its own.
"""

import errno
import json
import os
import signal
import sys
from typing import Any, NoReturn

lazy import cffi

CONNECT_TIMEOUT_S = 15
TIMEOUT_S = 60
"""Longer than Ceph takes to replace a silent OSD. SIGALRM then ends the process."""
MARK = b"found: "
"""Begins each line of the result. Earlier lines remain useful if librbd fails or aborts."""
_BUFFER_BYTES = 1 << 16
_WATCHERS_MAX = 4096
TYPES = """
typedef long time_t;
typedef void *rados_t;
typedef void *rados_ioctx_t;
typedef void *rbd_image_t;
typedef struct { char *addr; int64_t id; uint64_t cookie; } rbd_image_watcher_t;
"""
FUNCTIONS = """
int rados_create(rados_t *cluster, const char *id);
int rados_conf_read_file(rados_t cluster, const char *path);
int rados_conf_parse_env(rados_t cluster, const char *variable);
int rados_conf_set(rados_t cluster, const char *option, const char *value);
int rados_connect(rados_t cluster);
int rados_cluster_fsid(rados_t cluster, char *buffer, size_t size);
int rados_ioctx_create(rados_t cluster, const char *pool, rados_ioctx_t *context);
void rados_ioctx_set_namespace(rados_ioctx_t context, const char *name);
int64_t rados_ioctx_get_id(rados_ioctx_t context);
int rados_exec(rados_ioctx_t context, const char *object, const char *class_name,
               const char *method, const char *in, size_t in_size, char *out, size_t out_size);
int rados_stat(rados_ioctx_t context, const char *object, uint64_t *size, time_t *modified);
int rbd_open_by_id_read_only(rados_ioctx_t context, const char *id, rbd_image_t *image,
                             const char *snapshot);
int rbd_snap_get_id(rbd_image_t image, const char *snapshot, uint64_t *id);
int rbd_snap_set_by_id(rbd_image_t image, uint64_t id);
int rbd_get_size(rbd_image_t image, uint64_t *size);
int rbd_watchers_list(rbd_image_t image, rbd_image_watcher_t *watchers, size_t *count);
ssize_t rbd_list_lockers(rbd_image_t image, int *exclusive, char *tag, size_t *tag_size,
                         char *clients, size_t *clients_size, char *cookies, size_t *cookies_size,
                         char *addresses, size_t *addresses_size);
"""
"""A test compares these declarations with Ceph's headers."""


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


def _load() -> tuple[Any, Any]:
    """Returns cffi's interface and the library."""
    ffi = cffi.FFI()
    ffi.cdef(TYPES + FUNCTIONS)
    try:
        return ffi, ffi.dlopen("librbd.so.1")  # also resolves the functions of librados
    except OSError:
        _finish(failed="library", errno=errno.ELIBACC)


def _connect(ffi: Any, lib: Any, user: bytes) -> Any:
    created = ffi.new("rados_t *")
    _check("configuration", lib.rados_create(created, user))
    cluster = created[0]
    result = lib.rados_conf_read_file(cluster, ffi.NULL)
    if result != -errno.ENOENT or not os.environ.get("CEPH_ARGS"):
        _check("configuration", result)
    _check("configuration", lib.rados_conf_parse_env(cluster, ffi.NULL))
    lib.rados_conf_set(cluster, b"client_mount_timeout", b"%d" % CONNECT_TIMEOUT_S)
    lib.rados_conf_set(cluster, b"admin_socket", b"")
    _check("cluster", lib.rados_connect(cluster))
    return cluster


def _fsid(ffi: Any, lib: Any, cluster: Any) -> str:
    buffer = ffi.new("char[]", _BUFFER_BYTES)
    _check("image", lib.rados_cluster_fsid(cluster, buffer, len(buffer)))
    return bytes(ffi.string(buffer)).decode()


def _clients(ffi: Any, lib: Any, image: Any) -> list[str]:
    """The addresses that watch the image or hold a lock on it."""
    watchers = ffi.new("rbd_image_watcher_t[]", _WATCHERS_MAX)
    count = ffi.new("size_t *", _WATCHERS_MAX)
    _check("image", lib.rbd_watchers_list(image, watchers, count))
    found = {ffi.string(watcher.addr) for watcher in watchers[0 : count[0]]}
    # The tag, and the clients, cookies and addresses of the owners.
    buffers = [ffi.new("char[]", _BUFFER_BYTES) for _ in range(4)]
    arguments = [item for buffer in buffers for item in (buffer, ffi.new("size_t *", len(buffer)))]
    owners = _check("image", lib.rbd_list_lockers(image, ffi.new("int *"), *arguments))
    found.update(ffi.buffer(buffers[-1])[:].split(b"\0")[:owners])
    return sorted(address.decode() for address in found)


def _image_id(ffi: Any, lib: Any, context: Any, name: bytes) -> str:
    """Unlike opening the image, this needs no access to its parents."""
    buffer, null = ffi.new("char[]", _BUFFER_BYTES), ffi.NULL
    header = b"rbd_id." + name
    result = lib.rados_exec(context, header, b"rbd", b"get_id", null, 0, buffer, len(buffer))
    if result == -errno.ENOENT and lib.rados_stat(context, name + b".rbd", null, null) == 0:
        _finish(failed="format", errno=errno.ENOTSUP)
    return bytes(ffi.buffer(buffer)[4 : _check("image", result)]).decode()


def _describe(user: bytes, pool: bytes, namespace: bytes, name: bytes, snapshot: bytes) -> None:
    ffi, lib = _load()
    cluster = _connect(ffi, lib, user)
    created, opened = ffi.new("rados_ioctx_t *"), ffi.new("rbd_image_t *")
    _check("pool", lib.rados_ioctx_create(cluster, pool, created))
    context = created[0]
    lib.rados_ioctx_set_namespace(context, namespace)
    ids = {
        "fsid": _fsid(ffi, lib, cluster),
        "poolId": lib.rados_ioctx_get_id(context),
        "imageId": _image_id(ffi, lib, context, name),
    }
    _report(ids=ids)
    _check("open", lib.rbd_open_by_id_read_only(context, ids["imageId"].encode(), opened, ffi.NULL))
    image = opened[0]
    size, snapshot_id = ffi.new("uint64_t *"), ffi.new("uint64_t *")
    if snapshot:
        _check("snapshot", lib.rbd_snap_get_id(image, snapshot, snapshot_id))
        _check("snapshot", lib.rbd_snap_set_by_id(image, snapshot_id[0]))
        ids["snapshotId"] = snapshot_id[0]
    _check("image", lib.rbd_get_size(image, size))
    _finish(ids=ids, size=size[0], clients=[] if snapshot else _clients(ffi, lib, image))


if __name__ == "__main__":
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGALRM])
    signal.alarm(TIMEOUT_S)
    _describe(*map(os.fsencode, sys.argv[1:]))
