# SPDX-License-Identifier: BSD-3-Clause
"""The requests on volumes and directories that several features make."""

import contextlib
from collections.abc import Iterator
from functools import partial

from gateway.base.session import Session
from gateway.client._capabilities import Capability
from gateway.client._requests import complete_entry, delete_request, list_request, purge_request
from gateway.errors import InvalidArgumentError, NotFoundError
from gateway.records import Volume
from gateway.rpc.curvebs import RECYCLE_BIN
from gateway.volume_rules import Operation
from gateway.volumes import permission
from gateway.volumes.names import volume_path

# What lists a folder must not run for ever in one that contains itself by some defect.
DEPTH_MAX = 32


def entry(session: Session, name: str) -> Volume:
    """A volume, snapshot or directory. Raises NotFoundError."""
    return session.run(lambda mds: mds.info(name))


def get(session: Session, name: str) -> Volume:
    """A volume. Raises NotFoundError; InvalidArgumentError when it is a folder."""
    return as_volume(entry(session, name), name)


def as_volume(volume: Volume, name: str) -> Volume:
    """Returns the entry. Raises InvalidArgumentError if it is a directory."""
    if volume.is_folder:
        raise InvalidArgumentError(
            "the path is a directory, not a volume", context={"path": volume_path(name)}
        )
    return volume


def find(session: Session, name: str) -> Volume | None:
    """A volume, or None."""
    try:
        return get(session, name)
    except NotFoundError:
        return None


def check_id(found: Volume | None, path: str, if_id: int | None) -> None:
    """Raises NotFoundError if the caller has seen another volume at the path."""
    if if_id is not None and (found is None or found.id != if_id):
        raise NotFoundError(
            f"{path} is no longer the volume with ID {if_id}",
            hint="it was replaced, or moved to another pool; check it again",
        )


def walk(
    session: Session,
    folder: str,
    *,
    recursive: bool = False,
    all_owners: bool = False,
    after: str = "",
    depth: int = 0,
) -> Iterator[tuple[str, Volume]]:
    """What a folder has, behind the name ``after``, page by page; each folder before what is in
    it."""
    more = True
    while more:
        request = list_request(folder, after)
        if all_owners:
            request.allOwners = True
        page = session.call(request)
        more = bool(after := page.next)
        for info in page.fileInfo:
            path = f"{folder.rstrip('/')}/{info.fileName}"
            if Capability.SERVICES in session.capabilities:
                item = Volume.of(info)
            else:
                item = session.run(partial(complete_entry, path=path, info=info))
            yield path, item
            if recursive and item.is_folder and depth < DEPTH_MAX:
                with contextlib.suppress(NotFoundError):  # deleted since it was listed
                    yield from walk(
                        session, path, recursive=True, all_owners=all_owners, depth=depth + 1
                    )


def clients(session: Session, name: str, *, writers: bool = False) -> list[str]:
    """Who has a volume open. `writers` omits readers, except on CurveBS."""
    return list(session.run(lambda mds: mds.clients(name, writers=writers)))


def create(
    session: Session,
    name: str,
    size: int,
    *,
    stripe: tuple[int, int] = (0, 0),
    pool: str | None = None,
    unfinished: str = "",
) -> Volume:
    """Creates a volume. `stripe` is the unit and count; `unfinished` names an operation."""
    unit, count = stripe
    return session.run(
        lambda mds: mds.create_volume(
            name, size, stripe_unit=unit, stripe_count=count, pool=pool, unfinished=unfinished
        )
    )


def create_directory(session: Session, name: str) -> Volume:
    """Creates a directory in an existing one."""
    return session.run(lambda mds: mds.create_folder(name))


def clone(session: Session, snapshot: str, name: str, *, pool: str | None = None) -> Volume:
    """Creates a volume with the content of a snapshot, by default in the same pool."""
    return session.run(lambda mds: mds.clone(snapshot, name, pool=pool))


def rename(
    session: Session, old: str, new: str, *, own_id: int | None = None, force: bool = False
) -> None:
    """Gives a volume a free name. An unfinished volume requires its ID, and loses its mark."""
    session.run(lambda mds: mds.rename(old, new, own_id=own_id, force=force))


def destroy(
    session: Session,
    name: str,
    *,
    with_snapshots: bool = False,
    if_id: int | None = None,
    force: bool = False,
) -> None:
    """Deletes a volume permanently, or an empty directory."""
    found = entry(session, name)
    if not found.is_folder:
        hint = "omit --permanent, or use --owner root"
        session.capabilities.require(Capability.SYSTEM_DIRECTORIES, "delete permanently", hint)
        permission.check(session, name, Operation.PURGE)  # CurveBS would not refuse
    volume_id = if_id or found.id
    request = delete_request(name, if_id=volume_id, with_snapshots=with_snapshots, force=force)
    request.permanent = True
    if not session.call(request).permanent and not found.is_folder:  # CurveBS
        purge(session, volume_path(name), volume_id)


def purge(session: Session, path: str, volume_id: int) -> None:
    """Removes a volume that was deleted at `path` from the recycle bin."""
    name = _name_in_bin(session, path, volume_id)
    if name is None:
        # An outdated MDS lists its old recycle bin, but refuses to say that a path is missing.
        find(session, f"/{RECYCLE_BIN}/{volume_id}")
        name = _name_in_bin(session, path, volume_id)
    if name is None:
        raise NotFoundError(
            f"no volume with ID {volume_id} was deleted at {path}",
            hint="see: copygate volume list --deleted",
        )
    session.call(purge_request(name, if_id=volume_id))


def _name_in_bin(session: Session, path: str, volume_id: int) -> str | None:
    deleted = walk(session, f"/{RECYCLE_BIN}")
    return next((n for n, v in deleted if (v.original_path, v.id) == (path, volume_id)), None)
