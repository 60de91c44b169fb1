# SPDX-License-Identifier: BSD-3-Clause
"""Creates an identity directory and stores a certificate in it."""

import contextlib
import fcntl
import os
import pwd
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from gateway import filestat
from gateway.errors import BusyError, ConfigError, ExistsError, reason_of
from gateway.security import identity

LINKS = ("client-cert.pem", "client-key.pem", "server-cert.pem", "server-key.pem")
SERVICE_USER = "copygate"
"""The user of the systemd units."""
LOCK_WAIT_S = 300.0
"""How long a command waits for another writer."""
LOCK_POLL_S = 0.02


def prepare(directory: Path) -> None:
    """Creates the directory and checks that it is writable. Raises ConfigError, ExistsError."""
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        _refuse_other_files(directory)
        if directory == identity.SYSTEM_DIRECTORY and os.geteuid() == directory.stat().st_uid == 0:
            with contextlib.suppress(KeyError):  # the units are not installed
                user = pwd.getpwnam(SERVICE_USER)
                os.chown(directory, user.pw_uid, user.pw_gid)
        with tempfile.TemporaryFile(dir=directory, buffering=0) as probe:
            probe.write(bytes(4096))
    except OSError as error:
        raise ConfigError(
            "cannot write the identity directory",
            context={"folder": directory, "reason": error.strerror or reason_of(error)},
            hint="run the command as root, or name a directory that this user can write to",
        ) from error


def _refuse_other_files(directory: Path) -> None:
    """The names are also those of a directory that was set up for qemu or libnbd by hand."""
    for link in (directory / name for name in LINKS):
        if filestat.exists(link) and not filestat.exists(directory / identity.PEM_FILE):
            raise ExistsError(
                "the directory contains other certificates",
                context={"file": link},
                hint="choose an empty directory",
            )


def is_read_only(directory: Path) -> bool:
    """Whether the directory is on a read-only mount, as a Kubernetes Secret is. Raises OSError."""
    return bool(os.statvfs(directory).f_flag & os.ST_RDONLY)


@contextlib.contextmanager
def locked(
    directory: Path, wait_s: float = 0, on_wait: Callable[[], None] | None = None
) -> Iterator[None]:
    """Excludes other writers of the directory. Raises BusyError after `wait_s`, or OSError.

    It calls `on_wait` once if it has to wait for more than a second.
    """
    began_s = time.monotonic()
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        while not _try_lock(descriptor):
            waited_s = time.monotonic() - began_s
            if waited_s >= wait_s:
                raise BusyError(
                    "another process is updating the identity",
                    context={"folder": directory},
                    hint="find it with `lslocks`, or run the command again",
                )
            if on_wait is not None and waited_s > 1:
                on_wait()
                on_wait = None
            time.sleep(LOCK_POLL_S)
        try:
            yield
        finally:
            fcntl.flock(descriptor, fcntl.LOCK_UN)  # a forked child may share the descriptor
    finally:
        os.close(descriptor)


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def install(
    directory: Path, certificate: bytes, key: bytes, authority: bytes, allow_plain: Iterable[str]
) -> None:
    """Writes all files of an identity, the one that makes it visible last. Raises OSError."""
    identity.replace_file(directory / identity.AUTHORITY_FILE, authority, 0o644)
    identity.write_allow_plain(directory, allow_plain)
    store_certificate(directory, certificate, key)


def set_aside(former: identity.Identity) -> Path:
    """Copies an identity into a subdirectory of its own, which it returns. Raises OSError."""
    material = former.read()
    target = former.directory / f"replaced-{material.principal.credential_id:016x}"
    target.mkdir(mode=0o700, exist_ok=True)
    install(target, material.certificate, material.key, material.authority, former.allow_plain())
    return target


def store_certificate(directory: Path, certificate: bytes, key: bytes) -> None:
    """Replaces the certificate and its key in one step. Raises OSError."""
    for link in (directory / name for name in LINKS):
        if not filestat.is_symlink(link):  # scp turns the links into copies, which would expire
            temporary = link.with_name(f".{link.name}")
            temporary.unlink(missing_ok=True)
            temporary.symlink_to(identity.PEM_FILE)
            temporary.replace(link)
    identity.replace_file(directory / identity.PEM_FILE, certificate + key, 0o600)
