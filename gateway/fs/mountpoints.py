# SPDX-License-Identifier: BSD-3-Clause
"""The mounts of this machine: finding them, starting their processes, and unmounting."""

import contextlib
import errno
import fcntl
import hashlib
import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from gateway import filestat
from gateway.base.session import Session
from gateway.daemon.folder import make_folder
from gateway.daemon.run_folder import SYSTEM, user_folder, user_socket
from gateway.errors import (
    BusyError,
    CopygateError,
    InvalidArgumentError,
    StorageError,
    UnavailableError,
)
from gateway.rpc.endpoint import Endpoint

SUBTYPE = "copygate"
EXIT_TIMEOUT_S = 40.0
_STORING = "storing-"
ROOT_RUN_DIRECTORY = Path("/run/copygate-mount")
"""The daemons' user owns the system's run directory, and must not choose what root writes to."""


@dataclass(frozen=True)
class Options:
    """The options of `copygate fs mount`."""

    name: str
    path: Path
    read_only: bool
    allow_other: bool
    flags: tuple[str, ...]
    cache_s: float
    cache_dir: Path
    cache_bytes: int
    metrics: Endpoint | None


@dataclass(frozen=True)
class Mounted:
    """The topmost mount at a path."""

    source: str
    is_ours: bool
    read_only: bool
    device: str
    is_automount: bool = False
    is_part: bool = False
    """It is a bind mount of a file or a subdirectory."""


@dataclass(frozen=True)
class Unmounted:
    changed: bool
    still_mounted: tuple[str, ...] = ()
    """The bind mounts that its process continues to serve."""


def default_cache_dir() -> Path:
    if os.geteuid() == 0:
        return Path("/var/cache/copygate-fs")
    return Path(os.environ.get("XDG_CACHE_HOME") or "~/.cache").expanduser() / "copygate-fs"


def resolve(given: str) -> Path:
    """The path as the kernel lists it. It does not enter a mount, which may not respond."""
    if not given:
        raise InvalidArgumentError("the directory is empty", hint="give a mount point")
    path = Path(os.path.abspath(given))  # noqa: PTH100 - it must not be accessed
    path = path.parent.resolve() / path.name
    return path if find(path) is not None else path.resolve()


def find(path: Path) -> Mounted | None:
    return table().get(path)


def table() -> dict[Path, Mounted]:
    return dict(_mounts(Path("/proc/self")))


def _mounts(process: Path) -> Iterator[tuple[Path, Mounted]]:
    for line in (process / "mountinfo").read_bytes().split(b"\n")[:-1]:
        words = line.split(b" ")
        kind, source = map(os.fsdecode, words[words.index(b"-", 6) + 1 :][:2])
        where = re.sub(rb"\\([0-7]{3})", lambda match: bytes([int(match[1], 8)]), words[4])
        read_only, device = b"ro" in words[5].split(b","), words[2].decode()
        is_ours, is_part = kind == f"fuse.{SUBTYPE}", words[3] != b"/"
        mounted = Mounted(source, is_ours, read_only, device, kind == "autofs", is_part)
        yield Path(os.fsdecode(where)), mounted


def _other_places(gone: Mounted) -> tuple[str, ...]:
    """Where bind mounts keep a mount alive, in any mount namespace that this process can see."""
    places: list[str] = []
    seen: set[Path] = set()
    for process in (Path("/proc/self"), *Path("/proc").glob("[0-9]*")):
        with contextlib.suppress(OSError):
            if (namespace := (process / "ns/mnt").readlink()) not in seen:
                whose = f" (in the mount namespace of process {process.name})" if seen else ""
                seen.add(namespace)
                places += [
                    f"{where}{whose}"
                    for where, mounted in _mounts(process)
                    if (mounted.device, mounted.source) == (gone.device, gone.source)
                ]
    return tuple(places)


def prepare(options: Options) -> bool:
    """Returns whether the file system is mounted already. Removes a mount that only fails."""
    path, found = options.path, find(options.path)
    if found is not None and found.is_ours:
        if not _has_failed(path):
            if (found.source, found.read_only) == (options.name, options.read_only):
                return True
            raise BusyError(
                f"the file system {found.source} is mounted at {path}"
                + (" read-only" if found.read_only else ""),
                hint=f"unmount it first: copygate fs unmount {path}",
            )
        _unmount(path, force=True)
    elif found is not None and not found.is_automount:
        raise BusyError(f"{found.source} is mounted at {path}", hint="choose another directory")
    if not filestat.is_dir(path):
        raise InvalidArgumentError(f"{path} is not a directory", hint="create it with mkdir")
    return False


def _has_failed(path: Path) -> bool:
    """Whether the mount's process has died or has lost its lease."""
    try:
        os.statvfs(path)
    except OSError as error:
        return error.errno in (errno.ENOTCONN, errno.ECONNABORTED, errno.EIO)
    return False


def run_directory(path: Path) -> Path:
    """Has the locks and the log of the processes that serve a mount point."""
    return make_folder(_run_path(path), "the mount's run directory", None)


def _run_path(path: Path) -> Path:
    name = f"fs-mount-{hashlib.sha256(bytes(path)).hexdigest()[:16]}"
    return ROOT_RUN_DIRECTORY / name if user_folder() == SYSTEM else Path(user_socket(name).path)


def _lock(path: Path, name: str, operation: int) -> int:
    """Returns the descriptor that holds a lock in the run directory of a mount point."""
    descriptor = os.open(run_directory(path) / name, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        fcntl.flock(descriptor, operation)
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


def claim(path: Path) -> int:
    """Waits until no other process is mounting there. Close the result when the mount exists."""
    return _lock(path, "mounting", fcntl.LOCK_EX)


def mark_as_served(path: Path) -> None:
    """Lets `unmount` wait for this process. After an unmount, a bind mount can keep the process
    while another one serves the same path."""
    if (found := find(path)) is not None:
        _lock(path, f"device-{found.device}", fcntl.LOCK_SH)
    _take_loss(path)  # only that of this mount concerns its unmount


@contextlib.contextmanager
def storing(path: Path) -> Iterator[None]:
    """Tells `unmount` that this process still has data of a mount that is gone. The note stays if
    that fails, or if the process is killed."""
    name, descriptor = f"{_STORING}{os.getpid()}-{time.time_ns()}", None
    with contextlib.suppress(OSError, CopygateError):
        descriptor = _lock(path, name, fcntl.LOCK_EX)
    yield
    if descriptor is not None:
        (_run_path(path) / name).unlink(missing_ok=True)


def _notes(path: Path) -> Iterator[tuple[Path, bool]]:
    """Those of `storing`, each with whether its process still runs."""
    for note in _run_path(path).glob(f"{_STORING}*"):
        with contextlib.suppress(FileNotFoundError), note.open("rb") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                yield note, True
            else:
                if filestat.exists(note):  # the process may just have succeeded
                    yield note, False


def storing_processes(path: Path) -> list[int]:
    """Those that still have data of a former mount at this path."""
    return [int(note.name.split("-")[1]) for note, is_running in _notes(path) if is_running]


def _take_loss(path: Path) -> bool:
    """Whether a process has ended without storing its data. That is told once."""
    failed = [note for note, is_running in _notes(path) if not is_running]
    for note in failed:
        note.unlink(missing_ok=True)
    return bool(failed)


def _has_exited(path: Path, gone: Mounted) -> bool:
    try:
        os.close(_lock(path, f"device-{gone.device}", fcntl.LOCK_EX | fcntl.LOCK_NB))
    except BlockingIOError:
        return False
    return True


def spawn(
    cluster: Session, options: Options, log_level: str, stderr: int
) -> subprocess.Popen[bytes]:
    """Starts the mount's process, which prints a line when the mount is usable.

    It stays in this process group until it has mounted: an automount point blocks all others.
    """
    words = [sys.executable, "-P", "-m", "gateway.cli.main", "--config", os.devnull]
    words += ["--log-level", log_level, "--mds", cluster.mds, "--owner", cluster.owner]
    words += ["--mds-grpc", cluster.mds_grpc] if cluster.mds_grpc else []
    words += ["--identity", cluster.identity] if cluster.identity else []
    words += ["fs", "mount", "--foreground", "--child", f"--cache-seconds={options.cache_s}"]
    words += [f"--cache-dir={options.cache_dir}", f"--cache-size={options.cache_bytes}"]
    words += ["--allow-other" if options.allow_other else "--no-allow-other"]
    words += [f"--option={flag}" for flag in options.flags] + ["--read-only"] * options.read_only
    words += [f"--metrics={options.metrics}"] if options.metrics is not None else []
    environment = {
        k: v for k, v in os.environ.items() if k not in ("NOTIFY_SOCKET", "COPYGATE_JSON")
    }
    if (password := cluster.root_password()) is not None:
        environment["COPYGATE_ROOT_PASSWORD"] = password
    return subprocess.Popen(
        [*words, "--", options.name, options.path],
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=stderr,
    )


def start(cluster: Session, options: Options, log_level: str) -> None:
    """Starts the mount's process in the background, and returns when the mount is usable."""
    log = run_directory(options.path) / "log"
    with log.open("ab") as log_file:
        known = log_file.tell()
        process = spawn(cluster, options, log_level, log_file.fileno())
    assert process.stdout is not None  # noqa: S101 - a pipe
    try:
        is_mounted = bool(process.stdout.readline())
    except BaseException:
        process.terminate()
        raise
    if not is_mounted:
        status = process.wait()
        raise failure(log.read_bytes()[known:].decode(errors="replace"), status)


def failure(output: str, status: int) -> CopygateError:
    """The error that a mount's process has printed, with its exit status."""
    before, _, text = output.rpartition("copygate: ")
    message, _, hint = text.strip().partition("\n")
    causes = [line for line in before.splitlines() if line.startswith("fuse")]
    error = CopygateError(
        message or "the mount's process failed", hint="; ".join(causes) or hint.strip()
    )
    error.exit_code = max(1, status)
    return error


def unmount(path: Path, *, force: bool = False) -> Unmounted:
    """Returns once the mount's process has exited, unless a bind mount keeps it.

    With `force`, the requests of programs that still use it fail, also through bind mounts.
    Raises an error if the process has lost written data, or still waits to store it.
    """
    deadline = time.monotonic() + EXIT_TIMEOUT_S
    done = _unmount(path, force=force)
    log = _run_path(path) / "log"
    see = f"see {log}" if filestat.exists(log) else "see its log"
    while running := storing_processes(path):
        if time.monotonic() > deadline:
            raise UnavailableError(
                f"{path} is unmounted, but its process still waits to store written data",
                context={"pid": running[0]},
                hint=f"{see}, and repeat this command; killing the process loses that data",
            )
        time.sleep(0.1)
    if _take_loss(path):
        raise StorageError(
            f"{path} is unmounted, but its process could not store all written data",
            hint=f"{see}; files that were closed or synced are complete",
        )
    return done


def _unmount(path: Path, *, force: bool) -> Unmounted:
    if (found := find(path)) is None or found.is_automount:
        return Unmounted(changed=False)
    if not found.is_ours:
        raise InvalidArgumentError(f"the mount at {path} is not a Copygate file system")
    if force:
        with contextlib.suppress(OSError, ValueError):
            number = os.makedev(*map(int, found.device.split(":")))
            Path(f"/sys/fs/fuse/connections/{os.minor(number)}/abort").write_text("1")
    detach(path, lazy=force, force=force)
    if not force and not _has_exited(path, found) and (places := _other_places(found)):
        return Unmounted(changed=True, still_mounted=places)
    deadline = time.monotonic() + EXIT_TIMEOUT_S
    while not _has_exited(path, found) and time.monotonic() < deadline:
        time.sleep(0.02)
    return Unmounted(changed=True)


def detach(path: Path, *, lazy: bool, force: bool = False) -> None:
    """Removes a mount. Raises BusyError if it is in use, unless `lazy` is set."""
    if os.geteuid() == 0:
        words = ["umount", "--no-canonicalize", *["--lazy"] * lazy, *["--force"] * force]
    else:
        words = ["fusermount3", "-u", *["-z"] * lazy]
    environment = {**os.environ, "LC_ALL": "C"}
    done = subprocess.run([*words, path], capture_output=True, env=environment, check=False)
    if done.returncode and (left := find(path)) is not None and left.is_ours:
        said = " ".join(done.stderr.decode(errors="replace").split())
        if "busy" in said:
            raise BusyError(
                f"the file system at {path} is in use",
                hint=f"stop its users (see: fuser -vm {path}), or give --force",
            )
        raise CopygateError(f"cannot unmount {path}: {said}")
