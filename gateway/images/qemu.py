# SPDX-License-Identifier: BSD-3-Clause
"""Runs qemu-img, and reads and writes containers through qemu-nbd and libnbd."""

import contextlib
import errno
import fcntl
import functools
import json
import os
import re
import shutil
import socket
import struct
import subprocess
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import IO, Any

lazy import cffi

from gateway import cancellation
from gateway.errors import ConfigError
from gateway.images.disk import Range
from gateway.images.errors import ImageError, damaged
from gateway.images.formats import FIXED_VHD, SECTOR
from gateway.nbd.nbdkit import launch_command

LONG_GAP = 2 << 40
"""`qemu-img map` takes a step for each GiB. Starting it again is faster than such a gap."""
_DRIVERS = {"vhd": "vpc", FIXED_VHD: "vpc"}
# Without force_size, QEMU rounds the size of a VHD to a disk geometry.
_CREATE_OPTIONS = {"vhd": "force_size=on", FIXED_VHD: "force_size=on,subformat=fixed"}
_DMG_METHODS = {"80000004": "ADC", "80000008": "LZMA"}
_FLOCK, _WRITER_BYTE = "hhqqi4x", 101
"""`struct flock`, and the byte that QEMU locks while it may write."""
_CHECK_PASSED = (0, 3, 63)  # consistent; only leaked space; the format has no check
_FILE_ERRORS = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EACCES, errno.EROFS)
LIBNBD_FUNCTIONS = """
struct nbd_handle *nbd_create(void);
void nbd_close(struct nbd_handle *handle);
int nbd_connect_socket(struct nbd_handle *handle, int socket);
int64_t nbd_get_size(struct nbd_handle *handle);
int nbd_pread(struct nbd_handle *handle, void *data, size_t size, uint64_t offset, uint32_t flags);
int nbd_pwrite(struct nbd_handle *handle, const void *data, size_t size, uint64_t offset,
               uint32_t flags);
int nbd_flush(struct nbd_handle *handle, uint32_t flags);
int nbd_shutdown(struct nbd_handle *handle, uint32_t flags);
const char *nbd_get_error(void);
int nbd_get_errno(void);
"""
"""A test compares these declarations with libnbd's header."""


def tool(name: str, package: str) -> str:
    """The path of a program; says which package has it when it is missing."""
    found = shutil.which(name)
    if found is None:
        raise ConfigError(f"{name} is not installed", hint=f"run `apt-get install {package}`")
    return found


def run_json(command: Sequence[str], what: str) -> Any:
    """Runs a tool that answers in JSON; a failure carries its message."""
    result = _run(command)
    if lacking := re.search(r"dmg-(\w+) module is missing|of unknown type (\w+)", result.stderr):
        method = lacking[1] or _DMG_METHODS.get(lacking[2], f"method {lacking[2]}")
        raise ImageError(
            f"the DMG image is compressed with {method}, which this QEMU cannot read",
            hint="convert it with `hdiutil convert -format UDZO` first",
        )
    if result.returncode != 0:
        if missing := re.search(r".*Could not open '(.*)': No such file", result.stderr):
            raise ImageError(
                f"the backing or data file {missing[1]!r} is missing",
                hint="record the new path of a backing file with `qemu-img rebase -u`; the name "
                "of a data file is relative to the current directory",
            )
        if "log that needs to be replayed" in result.stderr:
            raise ImageError(
                "the VHDX image has a log that must be replayed: it was copied while it was in "
                "use, or after a crash",
                hint="copy it again after a clean shutdown, or replay the log in an unpacked copy "
                "with `qemu-img check -r all FILE` and import that copy",
            )
        raise ImageError(f"{what}: {_message(result.stderr)}")
    return json.loads(result.stdout)


def _run(command: Sequence[str]) -> subprocess.CompletedProcess[str]:
    pipe = subprocess.PIPE
    with subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe, errors="replace"
    ) as process:
        try:
            while True:
                with contextlib.suppress(subprocess.TimeoutExpired):
                    output, errors = process.communicate(timeout=cancellation.POLL_S)
                    return subprocess.CompletedProcess(command, process.returncode, output, errors)
                cancellation.check()
        finally:
            process.kill()


def _message(text: str) -> str:
    """The last error of a QEMU tool, with the lines of advice that follow it."""
    last = re.split(r"(?m)^qemu-(?:img|nbd): ", text)[-1]
    return " ".join(last.split("': ", 1)[-1].split())[:400] or "no error message"


def _image(path: Path, disk_format: str) -> list[str]:
    """The arguments that name an image. QEMU never guesses its format."""
    driver = _DRIVERS.get(disk_format, disk_format)
    exact_size = ",force_size_calc=current_size" if driver == "vpc" else ""
    name = str(path.absolute()).replace(",", ",,")
    return ["--image-opts", f"driver={driver}{exact_size},file.filename={name}"]


def _qemu_img(*arguments: str) -> list[str]:
    return [tool("qemu-img", "qemu-utils"), *arguments]


def chain(path: Path, disk_format: str) -> list[dict[str, Any]]:
    """`qemu-img info` of an image and its backing files. It opens every file that they name."""
    command = _qemu_img("info", "--output=json", "--backing-chain", *_image(path, disk_format))
    return list(run_json(command, f"cannot read the {disk_format} image"))


def refuse_written(descriptor: int) -> None:
    """Raises ImageError if QEMU has the file open for writing. Its own tools allow that for raw."""
    query = struct.pack(_FLOCK, fcntl.F_WRLCK, os.SEEK_SET, _WRITER_BYTE, 1, 0)
    with contextlib.suppress(OSError):  # the file system has no locks
        answer = fcntl.fcntl(descriptor, fcntl.F_OFD_GETLK, query)
        if struct.unpack(_FLOCK, answer)[0] != fcntl.F_UNLCK:
            raise ImageError(
                "the image is locked: a running virtual machine is writing it",
                hint="shut the virtual machine down",
            )


def extents(
    path: Path, disk_format: str, used: Iterable[Range] | None = None
) -> list[dict[str, Any]]:
    """`qemu-img map` of an image. With `used`, the ordered ranges outside of which the image is
    known to be unallocated, it omits the long gaps between them."""
    command = _qemu_img("map", "--output=json", *_image(path, disk_format))
    what = f"cannot read the {disk_format} image"
    if used is None:
        return list(run_json(command, what))
    windows = [[0, SECTOR]]
    for offset, length in used:
        if offset - windows[-1][1] > LONG_GAP:
            windows.append([offset, 0])
        windows[-1][1] = offset + length
    options = ((f"--start-offset={start}", f"--max-length={end - start}") for start, end in windows)
    return [extent for window in options for extent in run_json([*command, *window], what)]


def check(path: Path, disk_format: str) -> None:
    """Raises ImageError if `qemu-img check` finds an error."""
    result = _run(_qemu_img("check", *_image(path, disk_format)))
    if result.returncode not in _CHECK_PASSED:
        first = (result.stderr or result.stdout).strip().partition("\n")[0]
        raise damaged(
            f"qemu-img check reports: {first}",
            hint="copy the image again, or repair a copy with `qemu-img check -r all`",
        )


def create(path: Path, disk_format: str, size: int) -> None:
    """Creates an image that reads as zeros."""
    options = ["-o", _CREATE_OPTIONS[disk_format]] if disk_format in _CREATE_OPTIONS else []
    driver = _DRIVERS.get(disk_format, disk_format)
    result = _run(_qemu_img("create", "-q", "-f", driver, *options, str(path), str(size)))
    if result.returncode != 0:
        for number in _FILE_ERRORS:
            if os.strerror(number) in result.stderr:
                raise OSError(number, os.strerror(number))
        reason = _message(result.stderr).removeprefix(f"{path}: ")
        raise ImageError(f"cannot create the {disk_format} image: {reason}")


@functools.cache
def _libnbd() -> tuple[Any, Any]:
    """cffi's interface and the library. libnbd's own binding is not in a virtual environment."""
    ffi = cffi.FFI()
    ffi.cdef(LIBNBD_FUNCTIONS)
    try:
        return ffi, ffi.dlopen("libnbd.so.0")
    except OSError as error:
        raise ConfigError(
            "libnbd is not installed", hint="run `apt-get install libnbd0`"
        ) from error


class OpenImage:
    """The virtual disk of a container. libnbd serialises the calls of several threads."""

    def __init__(self, handle: Any, log: IO[bytes]) -> None:
        self._ffi, self._library = _libnbd()
        self._handle = handle
        self._log = log

    def connect(self, connection: socket.socket) -> None:
        """Negotiates with the server. libnbd takes over the socket."""
        if self._library.nbd_connect_socket(self._handle, connection.detach()) < 0:
            raise ImageError(f"qemu-nbd cannot open the image: {self._reason()}")

    @property
    def size(self) -> int:
        """In bytes."""
        return int(self._library.nbd_get_size(self._handle))

    def read(self, length: int, offset: int) -> bytes:
        """Raises ImageError if QEMU cannot decode the range."""
        buffer = self._ffi.new("char[]", length)
        if self._library.nbd_pread(self._handle, buffer, length, offset, 0) < 0:
            raise damaged(f"cannot read the disk at byte {offset} ({self._reason()})")
        return bytes(self._ffi.buffer(buffer))

    def write(self, data: memoryview, offset: int) -> None:
        """Raises OSError."""
        with self._ffi.from_buffer(data) as buffer:
            self._check(self._library.nbd_pwrite(self._handle, buffer, len(buffer), offset, 0))

    def flush(self) -> None:
        """Makes QEMU write its cached metadata. Raises OSError."""
        self._check(self._library.nbd_flush(self._handle, 0))

    def _check(self, result: int) -> None:
        if result < 0:
            number = self._library.nbd_get_errno()
            # A closed socket must not pass for a closed standard output.
            number = errno.EIO if number == errno.EPIPE else number
            raise OSError(number, f"cannot write the image: {self._reason()}")

    def _reason(self) -> str:
        said = os.pread(self._log.fileno(), 1 << 16, 0)
        if not said and (error := self._library.nbd_get_error()):
            said = self._ffi.string(error)
        return _message(said.decode(errors="replace"))


@contextlib.contextmanager
def open_image(path: Path, disk_format: str, *, writable: bool = False) -> Iterator[OpenImage]:
    """Starts a qemu-nbd for this process alone. It exits when the connection closes."""
    _, library = _libnbd()
    mode = "--cache=writeback" if writable else "--read-only"
    command = launch_command([tool("qemu-nbd", "qemu-utils"), mode, *_image(path, disk_format)])
    with contextlib.ExitStack() as stack:
        log = stack.enter_context(tempfile.TemporaryFile())
        connection = stack.enter_context(socket.socket(socket.AF_UNIX))
        with _listener(connection) as listener:
            server = subprocess.Popen(command, stdin=listener.fileno(), stdout=log, stderr=log)
        stack.callback(server.wait)
        stack.callback(server.kill)
        handle = library.nbd_create()
        if not handle:
            raise MemoryError
        stack.callback(library.nbd_close, handle)
        image = OpenImage(handle, log)
        image.connect(connection)
        yield image
        if writable:
            image.flush()
            # QEMU marks some formats as cleanly closed only when it exits.
            library.nbd_shutdown(handle, 0)
            if server.wait() != 0:
                raise OSError(errno.EIO, f"qemu-nbd exited with status {server.returncode}")


@contextlib.contextmanager
def _listener(client: socket.socket) -> Iterator[socket.socket]:
    """A listening socket that `client` is connected to, and that has no name for others."""
    with socket.socket(socket.AF_UNIX) as listener:
        with tempfile.TemporaryDirectory() as folder:
            descriptor = os.open(folder, os.O_PATH)
            try:
                address = f"/proc/self/fd/{descriptor}/nbd"  # TMPDIR can be too long for a socket
                listener.bind(address)
                listener.listen(1)
                client.connect(address)
            finally:
                os.close(descriptor)
        yield listener
