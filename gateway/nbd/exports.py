# SPDX-License-Identifier: BSD-3-Clause
"""The volumes that an nbdkit process has open.

Connections to the same volume share one opening of it: the core takes IO from any thread, and a
second opening for writing would fence the first.

Behind a filter, a closed handle stays with its connection's thread until that thread exits, so that
a filter's reopen does not count as a new client. csrc/frontends/nbdkit_handles.h has the reasons.
"""

from __future__ import annotations

import errno
import os
import threading
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from gateway import core
from gateway.base.core_client import RenewingClient
from gateway.base.renewing import Target, needs_repair, repair
from gateway.errors import AccessError, BusyError, FencedError, InvalidArgumentError, NotFoundError
from gateway.nbd import callbacks
from gateway.nbd.callbacks import Export
from gateway.nbd.options import Options

VOLUMES_MAX = 256
"""Volumes that one nbdkit process may have open."""


@dataclass
class _Opened:
    export: Export
    connections: int = 0


class _Closed:
    """A handle that nbdkit has closed. It is released with this object, or by `release`."""

    def __init__(self, export: Export, release: Callable[[Export], None]) -> None:
        self.export = export
        self.release = weakref.finalize(self, release, export)


def plain_name(name: str) -> str:
    """The volume's name without the leading slash that CurveBS paths have."""
    return name.lstrip("/")


class Exports:
    """Opens volumes for connections and closes them after the last one. Any thread."""

    def __init__(self, options: Options, *, is_probe: bool = False) -> None:
        """A probe runs before nbdkit forks."""
        self._options = options
        self._client = self._connect(is_probe=is_probe)
        self._lock = threading.Lock()
        self._opened: dict[tuple[str, bool], _Opened] = {}
        self._behind_filter = callbacks.behind_filter()
        self._thread = threading.local()

    def _connect(self, *, is_probe: bool) -> core.Client:
        options = self._options
        target = Target(options.identity, options.mds, options.mds_grpc)
        login: dict[str, Any] = {"owner": options.owner, "root_password": options.password}
        if not is_probe:
            return RenewingClient(target, **login)
        _repair_in_child(target)
        return core.Client(options.mds, identity=options.identity, **login)

    def _open(self, name: str, *, read_only: bool) -> core.Volume:
        timeout = self._options.timeout_s
        return self._client.open_volume(
            name,
            read_only=read_only,
            shared=self._options.shared and not read_only,
            on_write=not self._options.shared and not read_only,
            io_timeout=timeout,
            # A deadline shorter than the core's default for opening holds for opening too.
            open_timeout=timeout if timeout < 10 else None,
        )

    def check(self) -> None:
        """Opens the volume that is named, to read, and closes it: an error at the start beats one
        at first use. Without a named volume, queries the cluster if nbdkit's parent is waiting."""
        named = self._options.volume or self._options.default
        if named is not None:
            self._open(named, read_only=True).close()
        elif callbacks.startup_is_awaited():
            self.names()

    def names(self) -> list[str]:
        """What there is to choose from."""
        if self._options.volume is not None:
            return [plain_name(self._options.volume)]
        try:
            return [plain_name(name) for name in self._client.volume_names()]
        except AccessError as error:
            error.hint = error.hint or "on CurveBS, only owner=root may list; or set volume=NAME"
            raise

    def choose(self, export_name: str) -> str:
        """The volume that a client means. Raises NotFoundError, InvalidArgumentError."""
        volume = self._options.volume
        name = plain_name(export_name)
        if volume is None:
            name = name or plain_name(self._options.default or "")
            if not name:
                raise InvalidArgumentError(
                    "the client sent no export name: connect to nbd://HOST/VOLUME, or start nbdkit "
                    "with volume=NAME or default=NAME"
                )
            return name
        if name not in ("", plain_name(volume)):
            raise NotFoundError(
                f"export {name} does not exist: this server exports only volume={volume}"
            )
        return plain_name(volume)

    def acquire(self, name: str, *, read_only: bool) -> Export:
        """Returns the handle that this thread has closed, or else a new one."""
        closed: _Closed | None = vars(self._thread).pop("closed", None)
        if closed is not None:
            # retry-readonly reopens a writable handle read-only. nbdkit then rejects the writes.
            if closed.export.name == name and (read_only or not closed.export.read_only):
                closed.release.detach()
                return closed.export
            closed.release()
        return self._join(name, read_only=read_only)

    def release(self, export: Export) -> None:
        """Closes a handle. Behind a filter, that takes effect when the calling thread exits."""
        if self._behind_filter:
            callbacks.keep_thread_state()
            self._thread.closed = _Closed(export, self._leave)
        else:
            self._leave(export)

    def _join(self, name: str, *, read_only: bool) -> Export:
        """Opens the volume or joins its connections."""
        key = (name, read_only)
        with self._lock:
            opened = self._opened.get(key)
            if opened is None:
                if len(self._opened) >= VOLUMES_MAX:
                    raise BusyError(
                        f"cannot open volume {name}: {VOLUMES_MAX} volumes are open, which is the "
                        "limit of one nbdkit process"
                    )
                volume = self._open(name, read_only=read_only)
                export = Export(volume, name, read_only)
                opened = self._opened[key] = _Opened(export)
            elif opened.export.fenced:
                # Joining would take the volume back under connections that were told it is lost.
                raise FencedError(
                    f"volume {name} was taken over by another client: close the connections to it, "
                    "then reconnect to take it back"
                )
            else:
                export = opened.export.join()
            opened.connections += 1
            return export

    def _leave(self, export: Export) -> None:
        """The last connection that leaves closes the volume, which waits for the IO in flight."""
        key = (export.name, export.read_only)
        with self._lock:
            opened = self._opened[key]
            opened.connections -= 1
            if opened.connections == 0:
                del self._opened[key]
                # Under the lock: a new opening for writing must not start before this one's end.
                opened.export.volume.close()

    def close(self) -> None:
        """Closes everything; no connection is left."""
        callbacks.await_thread_states()
        self._client.close()


def _repair_in_child(target: Target) -> None:
    """If this process used gRPC, the one that nbdkit forks from it could not renew."""
    if not needs_repair(target):
        return
    if (pid := os.fork()) == 0:
        try:
            repair(target)
        finally:
            os._exit(0)
    os.waitpid(pid, 0)


def nbd_errno(error: BaseException) -> int:
    """The errno for nbdkit.set_error when an exception ends opening a volume."""
    if isinstance(error, NotFoundError | InvalidArgumentError):
        return errno.ENOENT
    if isinstance(error, FencedError):
        return errno.ESHUTDOWN
    return errno.EIO
