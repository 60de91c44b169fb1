# SPDX-License-Identifier: BSD-3-Clause
"""`copygate csi mounts`: runs the FUSE processes of a node, so that they outlive its driver.

The driver calls it with two RPCs of the Node service. The two can be of different releases.
"""

import asyncio
import collections
import logging
import os
import subprocess
import sys
import threading
from pathlib import Path

from gateway import filestat
from gateway.base.session import Session
from gateway.csi import mounts, readiness, server, shared
from gateway.csi.programs import run
from gateway.daemon.folder import make_folder
from gateway.daemon.lifecycle import Stopper
from gateway.errors import InvalidArgumentError, UnavailableError
from gateway.fs import mountpoints
from gateway.fs.client import binding
from gateway.library.filesystems import FileSystems
from gateway.proto import csi_pb2 as csi
from gateway.rpc.endpoint import Endpoint, parse_endpoint

log = logging.getLogger("gateway.csi")

EXIT_TIMEOUT_S = 60.0


def endpoint_in(state: Path) -> Endpoint:
    return parse_endpoint(f"unix:{state}/mounts.sock", "--state-dir")


async def serve(
    session: Session, state_dir: Path, ready_file: Path | None, log_level: str, stopper: Stopper
) -> None:
    """Serves until a signal arrives, and then ends the mounts."""
    if os.geteuid() != 0:
        raise InvalidArgumentError("only root can mount claims", hint="run the command with sudo")
    if ready_file is not None:
        readiness.withdraw(ready_file)
    binding.load()
    endpoint = endpoint_in(make_folder(state_dir, "the state directory", "--state-dir"))
    service = Mounts(session, log_level)
    running = server.start(endpoint, {"Node": service})
    log.info("serving the mounts of shared claims at %s", endpoint)
    if ready_file is not None:
        readiness.announce(ready_file, session, session.status)
    await stopper.wait()
    running.stop(0)
    await asyncio.to_thread(service.stop)


class _Process:
    """The process of a mount. Its log goes to ours, with the name of the file system."""

    def __init__(self, session: Session, options: mountpoints.Options, log_level: str) -> None:
        self.child = mountpoints.spawn(session, options, log_level, subprocess.PIPE)
        self._last: collections.deque[str] = collections.deque(maxlen=20)
        self._relay = threading.Thread(target=self._copy_log, args=(options.name,), daemon=True)
        self._relay.start()

    def await_mount(self) -> None:
        if not next(iter(self.child.stdout or ()), b""):
            self._relay.join(EXIT_TIMEOUT_S)
            raise mountpoints.failure("".join(self._last), self.child.wait())

    def stop(self) -> None:
        """The process commits what was written, even if a mount namespace still has the mount."""
        self.child.terminate()
        try:
            self.child.wait(EXIT_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.child.kill()

    def _copy_log(self, name: str) -> None:
        for line in self.child.stderr or ():
            self._last.append(line.decode(errors="replace"))
            sys.stderr.write(f"{name}: {self._last[-1]}")
        log.info("the mount of %s has exited with status %d", name, self.child.wait())


class Mounts:
    """Each public method but `stop` is the RPC of the same name. The driver checks requests."""

    def __init__(self, session: Session, log_level: str) -> None:
        self._session = session
        self._log_level = log_level
        self._processes: dict[Path, _Process] = {}
        self._lock = threading.Lock()
        self._is_stopping = False

    def node_stage_volume(self, request: csi.NodeStageVolumeRequest) -> csi.NodeStageVolumeResponse:
        """Also replaces a mount that has failed."""
        options = mountpoints.Options(
            name=FileSystems(self._session).get(shared.name_of(request.volume_id)).name,
            path=mounts.resolve(request.staging_target_path),
            read_only=shared.is_read_only(request.volume_capability),
            allow_other=True,
            flags=(),
            cache_s=shared.cache_s(request.volume_capability),
            cache_dir=mountpoints.default_cache_dir(),
            cache_bytes=0,
            metrics=None,
        )
        if not filestat.exists(Path("/dev/fuse")):
            run("modprobe", "fuse")
        if not mountpoints.prepare(options):
            self._end(options.path)
            with self._lock:
                if self._is_stopping:
                    raise UnavailableError("`copygate csi mounts` is stopping")
                process = _Process(self._session, options, self._log_level)
                self._processes[options.path] = process
            process.await_mount()
        return csi.NodeStageVolumeResponse()

    def node_unstage_volume(
        self, request: csi.NodeUnstageVolumeRequest
    ) -> csi.NodeUnstageVolumeResponse:
        """Fails while written data waits for the store. The kubelet repeats the call."""
        path = mounts.resolve(request.staging_target_path)
        if (process := self._processes.get(path)) is not None:
            process.child.terminate()
            try:
                process.child.wait(EXIT_TIMEOUT_S)
            except subprocess.TimeoutExpired as error:
                if process.child.pid in mountpoints.storing_processes(path):
                    raise UnavailableError("the mount waits to store written data") from error
                process.child.kill()
            self._processes.pop(path, None)
        return csi.NodeUnstageVolumeResponse()

    def stop(self) -> None:
        with self._lock:
            self._is_stopping = True
            processes = list(self._processes.values())
        for process in processes:
            process.child.terminate()
        for process in processes:
            process.stop()

    def _end(self, path: Path) -> None:
        if (process := self._processes.pop(path, None)) is not None:
            process.stop()
