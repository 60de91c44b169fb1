# SPDX-License-Identifier: BSD-3-Clause
"""The facts and actions that undo a setup or a refused join."""

import contextlib
import shutil
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from urllib.parse import quote

from gateway import filestat
from gateway.api import join
from gateway.api.volumes import Volumes
from gateway.base.session import Session
from gateway.client import listed
from gateway.daemon import data_disk
from gateway.errors import AccessError, CopygateError, NotFoundError, UnavailableError
from gateway.fs import registry
from gateway.health import health
from gateway.health.status import Status
from gateway.proto import security_pb2 as sec
from gateway.security import identity
from gateway.setup import layout, state, systemd
from gateway.setup.actions import Actions, patiently, session
from gateway.setup.etcd import members as etcd_members
from gateway.setup.model import DATA, Machine, Server
from gateway.setup.settings import with_settings
from gateway.units import format_size

_VARIABLES = (
    identity.VARIABLE,
    "DATA",
    "COPYGATE_CHUNKSERVER_LISTEN",
    "COPYGATE_CHUNKSERVER_SERVER",
)


@dataclass(frozen=True, slots=True)
class Contents:
    filled: tuple[str, ...] = ()
    """This machine's data directories that are not empty."""
    status: Status | None = None
    held: tuple[str, ...] = ()
    """What the cluster holds, in words."""


def observe_contents(machine: Machine) -> Contents:
    places = (Path(disk.data) for disk in machine.disks)
    filled = tuple(str(path) for path in places if filestat.is_dir(path) and any(path.iterdir()))
    if filestat.exists(state.IDENTITIES["admin"] / identity.PEM_FILE) and state.load().servers:
        with contextlib.suppress(UnavailableError, AccessError), session("admin") as admin:
            status = health.status(admin)
            return Contents(filled, status, _held(admin, status))
    return Contents(filled)


def _held(admin: Session, status: Status) -> tuple[str, ...]:
    """The counts of the status include the volumes of other owners."""
    counts = {
        "volumes": status.volumes,
        "volumes in the recycle bin": len(Volumes(admin).list_deleted()),
        "file systems": len(registry.placements(admin)),
    }
    found = tuple(f"{kind} ({count})" for kind, count in counts.items() if count)
    if not found and status.allocated:
        return (f"{format_size(status.allocated)} of deleted volumes",)
    return found


def stop(_actions: Actions, units: Sequence[str]) -> None:
    for unit in units:
        systemd.systemctl("disable", "--now", unit)
        with contextlib.suppress(CopygateError):  # it is not loaded
            systemd.systemctl("reset-failed", unit)


def resume(_actions: Actions, unit: str) -> None:
    systemd.systemctl("enable", "--now", unit)


def leave_etcd(_actions: Actions, own: Server, others: Sequence[Server]) -> None:
    patiently(lambda: etcd_members.leave(own, others))


def abandon_join(actions: Actions) -> None:
    """An identity that the machine had before the join stays."""
    discard(actions, "token")
    if filestat.exists(state.DIRECTORY / state.ENROLLED):
        discard(actions, "machine")
    _remove_state()


def discard(actions: Actions, kind: str) -> None:
    """Deletes one of state.IDENTITIES, with its user."""
    _delete_user(actions, kind, waits=False)
    empty(state.IDENTITIES[kind])


def resign(actions: Actions, *, waits: bool) -> None:
    for kind in state.IDENTITIES:
        _delete_user(actions, kind, waits=waits)


def _delete_user(actions: Actions, kind: str, *, waits: bool) -> None:
    """Each identity deletes its own user, so none that only has a similar name."""
    if (own := join.present_identity(state.IDENTITIES[kind], replace=True)) is None:
        return
    request = sec.DeleteUserRequest(name=own.name, own_credential_id=own.credential_id)
    try:
        with session(kind) as mds, contextlib.suppress(NotFoundError):
            delete = partial(join.call, mds, "DeleteUser", request, sec.UserResponse)
            patiently(delete) if waits else delete()
    except CopygateError as error:
        actions.notice(
            f"cannot delete the user {own.name}: {error.message}; "
            f"if it still exists, run on a server: copygate user delete {own.name}"
        )


def empty(directory: Path) -> None:
    """The directory itself can be a mount point, and keeps its owner."""
    for path in directory.iterdir() if filestat.is_dir(directory) else ():
        if filestat.is_dir(path) and not filestat.is_symlink(path):
            shutil.rmtree(path)
        else:
            path.unlink()


def erase(_actions: Actions, machine: Machine) -> None:
    """The metadata backups stay."""
    stores = (*(Path(disk.data) for disk in machine.disks), DATA / "mds", DATA / "fs")
    keys = (Path(layout.ETC, "etcd"), Path(layout.ETC, "shared"), *state.IDENTITIES.values())
    for path in (*stores, state.STORES["etcd"].parent, *keys):
        if (
            filestat.is_symlink(path) and path.parent == DATA
        ):  # the units' user could have planted it
            path.unlink()
        empty(path)
        with contextlib.suppress(OSError):
            path.rmdir()
        (data_disk.RECORDS / quote(str(path), safe="")).unlink(missing_ok=True)


def unconfigure(actions: Actions, machine: Machine) -> None:
    """The user's own settings stay."""
    if filestat.exists(config := Path(layout.CONFIG)):
        unset = {
            table: dict.fromkeys(keys) for table, keys in state.load().applied.settings.items()
        }
        actions.write(layout.CONFIG, with_settings(config.read_text(), unset))
    disks = (Path(layout.ETC, f"chunkserver-disk{disk.number}.env") for disk in machine.disks)
    for path in filter(Path.exists, (Path(layout.ENVIRONMENT), *disks)):
        lines = path.read_text().splitlines(keepends=True)
        if rest := "".join(line for line in lines if line.partition("=")[0] not in _VARIABLES):
            actions.write(str(path), rest)
        else:
            path.unlink()
    Path(listed.FILE).unlink(missing_ok=True)
    for path in Path(layout.UNITS).glob(f"copygate*.d/{layout.DROP_IN}"):
        path.unlink()
        with contextlib.suppress(OSError):  # it has other drop-ins
            path.parent.rmdir()
    systemd.systemctl("daemon-reload")
    _remove_state()


def _remove_state() -> None:
    """In one step, because a part of the files would describe another machine."""
    aside = state.DIRECTORY.with_suffix(".reset")
    shutil.rmtree(aside, ignore_errors=True)
    state.DIRECTORY.rename(aside)
    shutil.rmtree(aside)
