# SPDX-License-Identifier: BSD-3-Clause
"""The process of a mount, from its session to its unmounting."""

import asyncio
import contextlib
import copy
import ctypes
import logging
import math
import os
import socket
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, cast

from gateway.base import loop
from gateway.base.session import Session
from gateway.daemon import background
from gateway.daemon.lifecycle import Stopper
from gateway.errors import CopygateError, InvalidArgumentError
from gateway.fs import mountpoints
from gateway.fs.client.disk import Disk
from gateway.fs.client.dispatch import Dispatcher
from gateway.fs.client.fuse import Operations
from gateway.fs.client.lowlevel import IO_SIZE, Connection
from gateway.fs.client.mount import Mount
from gateway.fs.client.mover import Mover
from gateway.fs.client.remote import Remote
from gateway.fs.client.session import MountSession
from gateway.fs.client.staging import Staging
from gateway.fs.client.storage import Storage
from gateway.fs.data.slices import Slices
from gateway.fs.data.threads import call_briefly
from gateway.fs.link import Link
from gateway.fs.mountpoints import Mounted, Options
from gateway.proto import fs_pb2 as pb
from gateway.security import identity as identities
lazy from gateway.base.renewal import keep_renewed
lazy from gateway.daemon.metrics import Page, serving
lazy from gateway.fs.client.metrics import describe
lazy from gateway.fs.data.objects import ObjectBackend

log = logging.getLogger("gateway.fs")

REMIND_S = 30.0
CLOSE_S = 10.0
MAPPED_PAGES_S = 5.0
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8


async def run(
    cluster: Session, options: Options, stopper: Stopper, on_ready: Callable[[], None]
) -> None:
    """Returns when the file system is unmounted, or unmounts it when a signal arrives."""
    _reuse_memory()
    async with contextlib.AsyncExitStack() as stack:
        session = MountSession(Link(cluster, options.name), read_only=options.read_only)
        client = f"{socket.gethostname()}:{os.fsencode(options.path).decode(errors='replace')}"
        staging = Staging(cluster, session)
        system = (await session.open(client)).file_system
        stack.push_async_callback(session.close)
        _refuse_to_hide(cluster, options, system.data)
        mount: Mount | None = None
        renewing = session.keep(
            lambda: mount.report() if mount else pb.Renew(health=pb.MountHealth())
        )
        _start(stack, renewing, "the renewal of the lease")
        lazy = bool(system.stage_id) and system.data.startswith("s3://")  # it works in an outage
        open_data = partial(
            Slices.open, cluster, system, timeout_s=math.inf, read_only=options.read_only, lazy=lazy
        )
        slices = await asyncio.to_thread(open_data)
        storage = Storage(Remote(slices.backend, lambda: open_data().backend), session)
        storage.staging = staging if system.data else None
        stack.push_async_callback(_close, storage)
        if system.data and options.cache_bytes:
            storage.disk = Disk(options.cache_dir / system.uuid, options.cache_bytes)
            await storage.disk.open()
        if system.data:
            await _tend_objects(stack, session, system, slices)
        mount = Mount(session, storage, options.cache_s)
        _start(stack, mount.maintain(), "the maintenance of the file system")
        if system.data:
            mover = Mover(session, storage, staging)
            _start(stack, mover.run(), "the upload of staged data")
            stack.push_async_callback(mover.finish)
        _renew_certificate(stack, cluster)
        stack.push_async_callback(_report_losses, session)
        stack.push_async_callback(_finish, mount, options.path)
        operations = Operations(mount)
        await _serve_metrics(stack, options, mount, operations)
        connection, kernel = _mount(operations, options), mount.pages.kernel
        dispatcher = Dispatcher(connection, operations, operations.counters, operations.if_stale)
        serving = asyncio.ensure_future(dispatcher.serve())
        stack.push_async_callback(_unmount, serving, options.path, mountpoints.find(options.path))
        kernel.attach(connection, options.path)
        await dispatcher.initialised.wait()
        _widen_read_ahead(kernel.mounted)
        _start(stack, operations.write_mapped_pages(), "the writing of mapped pages")
        on_ready()
        stopping = asyncio.ensure_future(stopper.wait())
        await asyncio.wait([serving, stopping], return_when=asyncio.FIRST_COMPLETED)
        stopping.cancel()
        if not serving.done():
            await _write_mapped_pages(mount, operations)


async def _write_mapped_pages(mount: Mount, operations: Operations) -> None:
    """The kernel drops them when the mount ends. They may have to wait for memory."""
    writing = asyncio.ensure_future(operations.write_mapped_pages_now())
    while not (await asyncio.wait([writing], timeout=MAPPED_PAGES_S))[0]:
        if not mount.files.shared.held:
            writing.cancel()
            return
        log.warning("the unmount waits for room for the pages of mapped files")


async def _tend_objects(
    stack: contextlib.AsyncExitStack, session: MountSession, system: pb.FileSystem, slices: Slices
) -> None:
    """Follows their endpoint, and keeps the claim on them. Raises FencedError in a copy."""
    objects = cast(ObjectBackend, slices.backend).objects

    def follow(endpoint: str, region: str) -> None:
        moved = copy.copy(system)
        moved.endpoint, moved.region = endpoint, region
        objects.follow(moved)

    session.on_address = follow
    if objects.ownership is not None and not session.read_only:
        await objects.ownership.begin()
        stack.push_async_callback(objects.ownership.finish)
        _start(stack, objects.ownership.keep(), "the renewal of the claim on the data")


def _refuse_to_hide(cluster: Session, options: Options, data: str) -> None:
    """The process would wait for itself when it accesses such a path."""
    identity = None if cluster.mds.startswith("unix:") else identities.find(cluster.identity)
    needed = {
        "the installation": sys.prefix,
        "the identity": identity.directory if identity else "",
        "the socket of the MDS": cluster.mds[5:] if cluster.mds.startswith("unix:") else "",
        "the data directory": data if data.startswith("/") else "",
        "the cache directory": options.cache_dir if data and options.cache_bytes else "",
    }
    for what, path in needed.items():
        resolved = Path(path)
        with contextlib.suppress(TimeoutError):  # its disk hangs
            resolved = call_briefly(resolved.resolve)
        if path and resolved.is_relative_to(options.path):
            raise InvalidArgumentError(
                f"the mount would hide {what}, {path}", hint="move it, or mount elsewhere"
            )


def _start(stack: contextlib.AsyncExitStack, work: Any, name: str) -> None:
    stack.push_async_callback(background.stop, background.start(work, name))


def _mount(operations: Operations, options: Options) -> Connection:
    words = {"default_permissions", f"fsname={options.name}", f"subtype={mountpoints.SUBTYPE}"}
    words |= {*options.flags, *(["ro"] if options.read_only else [])}
    words |= {"allow_other"} if options.allow_other else set()
    try:
        return Connection(bytes(options.path), ",".join(words).encode(), operations.nodes.forget)
    except OSError as error:
        raise CopygateError(
            f"cannot mount at {options.path}",
            hint="check that /dev/fuse and fusermount3 exist; see the message above",
        ) from error


async def _unmount(serving: asyncio.Future[None], path: Path, mounted: Mounted | None) -> None:
    """Programs that still use the mount get errors. What they have written is committed."""
    if serving.done():
        serving.result()
        return
    if mountpoints.find(path) == mounted:
        with contextlib.suppress(CopygateError):
            await asyncio.to_thread(mountpoints.detach, path, lazy=True)
    serving.cancel()
    await asyncio.wait([serving])


async def _finish(mount: Mount, path: Path) -> None:
    """Waits for the store without a limit, as programs do. Raises an error if data is lost."""
    shared = mount.files.shared
    if not shared.held:
        return
    dropped = shared.dropped
    with mountpoints.storing(path):
        flushing, wait_s = asyncio.ensure_future(mount.files.flush_all()), 1.0
        while not (await asyncio.wait([flushing], timeout=wait_s))[0]:
            for file in mount.files.open.values():
                file.writer.abandon()
            log.warning("waiting to store %d bytes; killing this process loses them", shared.held)
            wait_s = REMIND_S
        if lost := shared.dropped - dropped:
            raise CopygateError(
                f"{lost} bytes that were written to {path} could not be stored",
                hint="the log above has the cause; files that were closed or synced are complete",
            )


async def _report_losses(session: MountSession) -> None:
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(session.report_losses(), CLOSE_S)


async def _close(storage: Storage) -> None:
    if storage.disk is not None:
        await storage.disk.settle()
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(storage.remote.close(), CLOSE_S)
    if storage.staging is not None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(storage.staging.close(), CLOSE_S)


def _renew_certificate(stack: contextlib.AsyncExitStack, cluster: Session) -> None:
    identity = None if cluster.mds.startswith("unix:") else identities.find(cluster.identity)
    if identity is not None:
        _start(stack, loop.shared(keep_renewed(identity, cluster.grpc_address)), "the renewal")


async def _serve_metrics(
    stack: contextlib.AsyncExitStack, options: Options, mount: Mount, operations: Operations
) -> None:
    if options.metrics is not None:
        page = Page()
        page.add("mount", partial(describe, mount, operations.counters), filesystem=options.name)
        await stack.enter_async_context(serving(options.metrics, page))


def _widen_read_ahead(mounted: Mounted | None) -> None:
    """The kernel reads 128 KiB at a time by default. Only root can change that."""
    if mounted is not None:
        with contextlib.suppress(OSError):
            Path(f"/sys/class/bdi/{mounted.device}/read_ahead_kb").write_text(str(IO_SIZE >> 10))


def _reuse_memory() -> None:
    """Keeps glibc from returning each slice's buffer to the kernel, which has to clear it again."""
    with contextlib.suppress(AttributeError):
        tune = ctypes.CDLL(None).mallopt
        tune(_M_MMAP_THRESHOLD, 16 << 20)
        tune(_M_TRIM_THRESHOLD, 128 << 20)
        tune(_M_ARENA_MAX, 1)
