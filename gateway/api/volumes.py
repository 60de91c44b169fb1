# SPDX-License-Identifier: BSD-3-Clause
"""Volumes and directories: the namespace of the MDS."""

import builtins
import contextlib
import uuid
from dataclasses import dataclass, field, replace
from datetime import datetime
from itertools import count, islice
from threading import Event
from typing import Literal, TypeGuard

from gateway import cancellation
from gateway.api import copysets, jobs
from gateway.api.limits import Limit, limits_of
from gateway.api.volume_file import VolumeFile
from gateway.base.progress import Monitor, NoticeCallback, ProgressCallback
from gateway.base.results import OMIT_IF_NONE, json_key
from gateway.base.session import Session
from gateway.base.timeouts import STORE_TIMEOUT
from gateway.client._capabilities import Capability
from gateway.client._requests import delete_request, purge_request
from gateway.errors import BusyError, InvalidArgumentError, NotFoundError, UnsupportedError
from gateway.health.condition import Condition, with_link_error
from gateway.health.volumes import conditions
from gateway.proto import nameserver2_pb2 as ns
from gateway.records import PAGE, Volume
from gateway.rpc.curvebs import RECYCLE_BIN
from gateway.transfer.move_result import MoveResult
from gateway.units import format_size, parse_size
from gateway.volume_rules import Operation
from gateway.volumes import links, namespace, permission, rewriting, searching, space
from gateway.volumes.names import MARK, volume_path
from gateway.volumes.namespace import walk
from gateway.volumes.usage import used_bytes
from gateway.volumes.writing import open_for_writing
lazy from gateway.transfer.move import Move, cancel

OVERCOMMIT_MAX = 20
_SEE_DELETED = "see: copygate volume list --deleted"


@dataclass(frozen=True)
class DirectoryInfo:
    """A directory of volumes."""

    path: str
    id: int
    owner: str
    type: Literal["folder"]
    created: datetime


class _Default(str):
    """Tells an omitted argument from one that has the default value."""

    __slots__ = ()


_DEFAULT_CEPH_USER = _Default("admin")


@dataclass(frozen=True)
class LinkInfo:
    """The Ceph RBD image of a linked volume. The link follows the IDs if the image is renamed."""

    image: str
    """rbd:POOL[/NAMESPACE]/IMAGE[@SNAPSHOT], as it was named when the volume was last open."""
    ceph_user: str
    fsid: str
    pool_id: int
    image_id: str
    snapshot_id: int | None
    """Set if the volume is a read-only link to a snapshot."""
    writer: str | None
    """The Ceph address of the gateway that may write to the image."""


@dataclass(frozen=True)
class VolumeInfo:
    """A volume, or a snapshot seen as a read-only volume. Sizes are in bytes."""

    path: str
    id: int
    owner: str
    type: Literal["volume", "snapshot"]
    size: int
    allocated: int
    """Space is allocated in segments of 1 GiB, but only written data uses disk space."""
    created: datetime
    epoch: int
    stripe_unit: int
    stripe_count: int
    pool: str | None
    uuid: str | None
    parent: str | None = field(metadata=OMIT_IF_NONE)
    """For a clone: the snapshot that it depends on."""
    original_path: str | None = field(metadata=OMIT_IF_NONE)
    """For a deleted volume: its path before the deletion."""
    purging: bool | None = field(metadata=OMIT_IF_NONE)
    """For a deleted volume: whether it is being deleted permanently."""
    moving_to: str | None = field(default=None, kw_only=True, metadata=OMIT_IF_NONE)
    """The pool of a move that is in progress or was interrupted."""
    unfinished: str | None = field(default=None, kw_only=True, metadata=OMIT_IF_NONE)
    """The running or interrupted operation that has yet to complete the volume: "import",
    "restore", "lazy restore", "move", "replication" or "clone"."""
    link: LinkInfo | None = field(default=None, kw_only=True, metadata=OMIT_IF_NONE)
    """For a linked volume, which has no pool and allocates nothing: its Ceph image."""
    partial_rollback: bool | None = field(default=None, kw_only=True, metadata=OMIT_IF_NONE)
    """True from the start of a rollback until one completes: the data is a mix of two states."""
    rewrite: str | None = field(default=None, kw_only=True, metadata=OMIT_IF_NONE)
    """The running or interrupted "rollback", "restore", "import" or "replication" of the content.
    The volume cannot be used until it completes, or `Volumes.accept` is called. It is "recovery"
    for a held volume."""
    held: tuple[str, ...] | None = field(default=None, kw_only=True, metadata=OMIT_IF_NONE)
    """What a metadata recovery could not determine, as in `UnknownVolume.unknown`. Neither the
    volume nor its snapshots can be used until `Volumes.accept` is called."""
    condition: Condition | None = field(
        default=None, kw_only=True, compare=False, metadata=OMIT_IF_NONE
    )
    """Set by `list`, `search` and `details`, except with CurveBS."""
    deleted: datetime | None = field(
        default=None, kw_only=True, compare=False, metadata=OMIT_IF_NONE
    )
    """When the volume was deleted. Only `search` sets this and `expires`."""
    expires: datetime | None = field(
        default=None, kw_only=True, compare=False, metadata=OMIT_IF_NONE
    )
    """The earliest time at which the recycle bin destroys it. None: its state prevents that."""


@dataclass(frozen=True)
class VolumeDetails(VolumeInfo):
    """A volume, its data and its clients."""

    used: int | None
    """Bytes written and not trimmed, on one replica. None: the chunkservers do not respond, or are
    CurveBS's."""
    clients: tuple[str, ...] = field(metadata=json_key("sessions"))
    """The clients that have the volume open."""
    limits: tuple[Limit, ...] = field(default=(), kw_only=True)
    """The IO limits that apply."""
    link_error: str | None = field(default=None, kw_only=True, metadata=OMIT_IF_NONE)
    """Why this machine cannot read the Ceph image of a linked volume."""


@dataclass(frozen=True, slots=True)
class Location:
    """Where a byte of a volume is stored."""

    path: str
    offset: int
    chunk: int | None
    """The chunk's ID. None: no chunk is allocated at this offset."""
    chunk_offset: int
    pool: str | None
    copyset: copysets.Copyset | None


class Volumes:
    """The volumes of a cluster. A name is a path, with or without the first slash.

    A size is a number of bytes, or text such as "10G".
    """

    def __init__(self, session: Session) -> None:
        self._session = session

    def create(
        self,
        name: str,
        size: int | str,
        *,
        stripe_unit: int | str = 0,
        stripe_count: int = 0,
        pool: str | None = None,
    ) -> VolumeInfo:
        """Creates a volume, which uses no space until it is written. Raises ExistsError.

        A striped volume needs both `stripe_unit` and `stripe_count`.
        """
        length, unit = parse_size(str(size)), parse_size(str(stripe_unit))
        created = namespace.create(
            self._session, name, length, stripe=(unit, stripe_count), pool=pool
        )
        return volume_info(created, volume_path(name))

    def create_directory(self, name: str) -> DirectoryInfo:
        """Creates a directory in an existing directory. Raises ExistsError."""
        return _directory_info(namespace.create_directory(self._session, name), volume_path(name))

    @cancellation.operation
    def link(
        self, name: str, image: str, *, ceph_user: str = _DEFAULT_CEPH_USER, replace: bool = False
    ) -> VolumeInfo:
        """Creates a volume that serves the Ceph image "rbd:POOL[/NAMESPACE]/IMAGE[@SNAPSHOT]".

        Repeating the call is harmless. Raises ExistsError if the name is taken or the image has
        another link, and BusyError if another Ceph client uses the image.

        With `replace`, a linked volume that is not open gets this image and keeps everything else,
        also its Ceph user unless `ceph_user` is given. `replace` is not needed if the volume's
        image was removed or has migrated, and the new one has the same name.
        """
        path, user = volume_path(name), None if ceph_user is _DEFAULT_CEPH_USER else ceph_user
        return volume_info(links.link(self._session, path, image, user, replace=replace), path)

    @cancellation.operation
    def unlink(
        self, name: str, *, force: bool = False, notice: NoticeCallback | None = None
    ) -> None:
        """Removes a linked volume and keeps its image. Raises BusyError if it is open or exported.

        A gateway that has not closed the volume is fenced first. If that fails, `force` continues,
        and `notice` gets a warning.
        """
        path, found = volume_path(name), namespace.get(self._session, name)
        if found.link is None:
            raise InvalidArgumentError(
                f"{path} is not a linked volume", hint="`copygate volume delete` deletes its data"
            )
        if not links.delete(self._session, path, found, permanent=True, force=force) and notice:
            notice(f"warning: the gateway {found.link.writer} was not fenced; ensure it has ended")

    def get(self, name: str) -> VolumeInfo:
        """Returns a volume or a snapshot. Raises NotFoundError."""
        return volume_info(namespace.get(self._session, name), volume_path(name))

    @cancellation.operation
    def details(
        self, name: str, *, progress: ProgressCallback | None = None, cancel: Event | None = None
    ) -> VolumeDetails:
        """Like `get`, but also returns the volume's clients and queries the chunkservers."""
        found = namespace.get(self._session, name)
        clients = tuple(namespace.clients(self._session, name))
        reasons: dict[str, str] = {}
        path = volume_path(name)
        used = used_bytes(self._session, [path], reasons, Monitor(progress, cancel))[path]
        if found.link is not None:  # opening it has reported the image's present name and size
            found = namespace.get(self._session, name)
        (info,) = self._with_conditions([volume_info(found, volume_path(name))])
        link_error = reasons.get(info.path) if info.link else None
        if link_error and info.condition is not None:
            info = replace(info, condition=with_link_error(info.condition))
        return VolumeDetails(
            **vars(info), used=used, clients=clients, limits=limits_of(found), link_error=link_error
        )

    def list(
        self,
        directory: str = "/",
        *,
        recursive: bool = False,
        after: str | None = None,
        limit: int | None = None,
    ) -> builtins.list[VolumeInfo | DirectoryInfo]:
        """Lists a directory by name. With `recursive`, its contents follow each subdirectory.

        To list in pages, pass a `limit`, and as `after` the last name of the previous page, without
        its directory. `after` cannot be combined with `recursive`.
        """
        if after and recursive:
            raise InvalidArgumentError("after cannot be combined with recursive")
        session = self._session
        entries = walk(session, volume_path(directory), recursive=recursive, after=after or "")
        return self._with_conditions([entry_info(v, path) for path, v in islice(entries, limit)])

    def search(
        self,
        text: str = "",
        *,
        sort: str = "path",
        offset: int = 0,
        limit: int = 50,
        deleted: bool = False,
        moving: bool = False,
        level: str | None = None,
        directory: str = "",
    ) -> tuple[builtins.list[VolumeInfo], int]:
        """Returns a page of the volumes whose paths contain `text`, and the number of matches.

        `sort` is path, size, created or pool, with "-" in front for descending order. `deleted`
        searches the recycle bin, and `moving` only the volumes with an unfinished move. `level`
        selects the volumes whose condition is "ok", "warning" or "fault", and `directory` those at
        any depth below it.
        """
        below = volume_path(directory).rstrip("/") + "/" if directory else ""
        found, total = searching.find(
            self._session, text, sort, offset, limit,
            deleted=deleted, moving=moving, level=level, below=below,
        )  # fmt: skip
        return self._with_conditions([volume_info(one, one.name) for one in found]), total

    def search_directories(
        self, text: str = "", *, sort: str = "path", offset: int = 0, limit: int = 50
    ) -> tuple[builtins.list[DirectoryInfo], int]:
        """Like `search`, for the directories at all depths."""
        found, total = searching.find(self._session, text, sort, offset, limit, directories=True)
        return [_directory_info(one, one.name) for one in found], total

    def _with_conditions[Entry: (VolumeInfo, VolumeInfo | DirectoryInfo)](
        self, entries: builtins.list[Entry]
    ) -> builtins.list[Entry]:
        live = [e.path for e in entries if _is_live(e)]
        found = conditions(self._session, live)
        return [replace(e, condition=found.get(e.path)) if _is_live(e) else e for e in entries]

    def conditions(self, *names: str) -> dict[str, Condition]:
        """Returns whether each volume is served, consistent, redundant and backed up.

        The keys are full paths. A name that is not a volume is omitted, and so are all names with
        CurveBS.
        """
        return conditions(self._session, [volume_path(name) for name in names])

    def forget_jobs(self, *names: str, target: str | None = None) -> tuple[jobs.ForgottenJob, ...]:
        """Stops expecting the scheduled backups and replications of volumes, until they run again.

        `target` selects the jobs with that backup target or destination. Without `names`, it
        applies to all volumes. Backups and replicas are not deleted.
        """
        return jobs.forget(self._session, names, target)

    def list_deleted(self) -> builtins.list[VolumeInfo]:
        """Lists the volumes in the recycle bin, under their original paths."""
        deleted = walk(self._session, f"/{RECYCLE_BIN}")
        return [volume_info(item, item.original_path or item.name) for _, item in deleted]

    @cancellation.operation
    def used(
        self, *names: str, progress: ProgressCallback | None = None, cancel: Event | None = None
    ) -> dict[str, int | None]:
        """Queries the chunkservers for the bytes written to each volume, on one replica.

        The keys are full paths. A value is None if the volume cannot be read, and on CurveBS.
        """
        paths = [volume_path(name) for name in names]
        return used_bytes(self._session, paths, monitor=Monitor(progress, cancel))

    def resize(self, name: str, size: int | str, *, force: bool = False) -> VolumeInfo:
        """Extends a volume to `size`, or by it if the text begins with "+". It can stay in use.

        A volume cannot shrink, so a size of many times its pool's capacity requires `force`.
        """
        record = namespace.get(self._session, name)
        permission.check(self._session, name, Operation.RESIZE)
        found, text = volume_info(record, volume_path(name)), str(size)
        current = found.size
        wanted = parse_size(text.removeprefix("+")) + (current if text.startswith("+") else 0)
        if wanted < current:
            raise InvalidArgumentError(
                f"cannot shrink the volume below its current size of {format_size(current)}",
                context={"volume": volume_path(name), "size": size},
                hint="create a smaller volume and copy the data to it",
            )
        if wanted == current:
            return found
        capacity = None if force else space.capacity_bytes(self._session, found.pool)
        if capacity and wanted > OVERCOMMIT_MAX * capacity:
            raise InvalidArgumentError(
                f"{format_size(wanted)} is {wanted // capacity} times the capacity of its pool, "
                "and a volume cannot shrink",
                context={"volume": volume_path(name)},
                hint=f"to resize it anyway, run: copygate volume resize {name} {wanted} --force",
            )
        self._session.run(lambda mds: mds.resize(name, wanted))
        return self.get(name)

    def rename(self, old: str, new: str, *, force: bool = False) -> None:
        """Renames a volume. Raises BusyError if a client has it open.

        An unfinished volume requires `force`, and becomes an ordinary one with its present data.
        So does a file system's data volume, whose files are then inaccessible.
        """
        session, own_id = self._session, None
        if force and (found := namespace.get(session, old)).unfinished:
            if clients := namespace.clients(session, old):
                context = {"volume": volume_path(old), "by": ", ".join(clients)}
                raise BusyError("the volume is in use", context=context)
            own_id = found.id
        namespace.rename(session, old, new, own_id=own_id, force=force)

    @cancellation.operation
    def move(
        self,
        name: str,
        pool: str,
        *,
        wait: bool = False,
        rate: int | str | None = None,
        progress: ProgressCallback | None = None,
        cancel: Event | None = None,
        notice: NoticeCallback | None = None,
    ) -> MoveResult:
        """Moves a volume with its snapshots to another pool.

        The volume can stay in use while its data is copied, but must be closed for the final
        switch. If it stays open, this raises BusyError, or with `wait` keeps copying its changes
        until it is closed. `rate` limits the bytes copied per second before the switch.

        After a failure or cancellation the volume is unchanged, and the same call resumes. Raises
        BusyError if clones depend on the volume, and NoSpaceError if it does not fit the pool.
        """
        if not pool:
            raise InvalidArgumentError("the name of the pool is empty")
        monitor, limit = Monitor(progress, cancel, notice), parse_size(str(rate or 0))
        monitor.check()
        return Move(self._session, volume_path(name), monitor, rate=limit, wait=wait).run(pool)

    def cancel_move(self, name: str) -> VolumeInfo:
        """Gives up a move and frees the space that it uses. Does nothing if there is no move."""
        cancel(self._session, volume_path(name))
        return self.get(name)

    def delete(
        self,
        name: str,
        *,
        permanent: bool = False,
        with_snapshots: bool = False,
        volume_id: int | None = None,
        if_id: int | None = None,
        force: bool = False,
    ) -> None:
        """Moves a volume to the recycle bin, or removes an empty directory.

        `permanent` bypasses the recycle bin; with `volume_id`, it deletes a volume that is already
        there. Raises BusyError if the volume is in use, or has snapshots and `with_snapshots` is
        not set. A protected snapshot prevents permanent deletion. The Ceph image of a linked volume
        is never deleted. A file system's data volume requires `force`.

        With `if_id`, raises NotFoundError if the name has passed to a volume with another ID.
        """
        if if_id is not None:
            namespace.check_id(namespace.entry(self._session, name), volume_path(name), if_id)
        if volume_id is not None and not (permanent and volume_id > 0):
            # Otherwise the live volume of that name would be deleted.
            raise InvalidArgumentError(
                "volume_id must be the ID of a deleted volume, and requires permanent=True"
            )
        path = volume_path(name)
        if not volume_id and (found := self._find_link(path)):
            namespace.check_id(found, path, if_id)
            links.delete(self._session, path, found, permanent=permanent)
        elif not permanent:
            self._session.call(
                delete_request(path, if_id=if_id, with_snapshots=with_snapshots, force=force)
            )
        elif path.startswith(f"/{RECYCLE_BIN}/"):
            self._session.call(purge_request(path, if_id=volume_id or if_id))
        elif volume_id:
            namespace.purge(self._session, path, volume_id)
        else:
            try:
                namespace.destroy(
                    self._session, path, with_snapshots=with_snapshots, if_id=if_id, force=force
                )
            except NotFoundError as error:
                # Without the ID, a repeated command would destroy an older volume of this name.
                raise self._ask_for_id(path) or error from None

    def _find_link(self, path: str) -> Volume | None:
        """The linked volume at a path outside the recycle bin."""
        with contextlib.suppress(NotFoundError):
            found = namespace.entry(self._session, path)
            if found.link is not None and not found.original_path:
                return found
        return None

    def _ask_for_id(self, path: str) -> BusyError | None:
        """Refuses to guess what was meant, of those that were deleted at a path. None: none was."""
        if Capability.SYSTEM_DIRECTORIES not in self._session.capabilities:
            return None
        found = [item for item in self.list_deleted() if item.original_path == path]
        if not found:
            return None
        which = "a volume was" if len(found) == 1 else f"{len(found)} volumes were"
        commands = (f"copygate volume delete {path} --permanent --id {item.id}" for item in found)
        return BusyError(
            f"volume {path} does not exist, but {which} deleted at that path",
            hint=f"to delete it permanently, run: {', or '.join(commands)}",
            details={"code": "kFileNotExists"},
        )

    def recover(
        self, name: str, *, volume_id: int | None = None, new_name: str | None = None
    ) -> VolumeInfo:
        """Recovers a deleted volume under its original name or `new_name`, which must be free.

        If several deleted volumes have that name, `volume_id` selects one. The default is the most
        recently deleted volume, or on CurveBS the most recently created one.
        """
        session, path = self._session, volume_path(name)
        target = path if new_name is None else volume_path(new_name)
        if namespace.find(session, target) is not None:
            raise BusyError(
                "the name is already in use",
                context={"volume": target},
                hint="give the deleted volume another name, or rename the existing one first",
            )
        new_path = target if target != path else ""
        chosen = self._deleted_id(path, volume_id) if new_path else volume_id or 0
        try:
            session.run(lambda mds: mds.recover(path, volume_id=chosen, new_path=new_path))
        except NotFoundError as error:
            if error.message.startswith("the directory "):
                error.hint = "create the directory, or give the volume another name"
            error.hint = error.hint or _SEE_DELETED
            raise
        return self.get(target)

    def _deleted_id(self, path: str, volume_id: int | None) -> int:
        """The ID of the volume to recover under another name."""
        found: builtins.list[Volume] = []
        for offset in count(0, PAGE):
            page, total = searching.find(self._session, path, "path", offset, PAGE, deleted=True)
            found += (one for one in page if one.name == path and volume_id in (None, one.id))
            if offset + PAGE >= total:
                break
        if not found:
            wanted = f" with ID {volume_id}" if volume_id else ""
            raise NotFoundError(f"no volume{wanted} was deleted at {path}", hint=_SEE_DELETED)
        times = {one.deleted: one.id for one in found if one.deleted}
        if not times:
            raise UnsupportedError(
                "recovering a volume under another name needs a metadata server of Copygate 0.8.0",
                hint="finish the upgrade first",
            )
        return times[max(times)]

    @cancellation.operation
    def accept(self, name: str, *, take_over: bool = False) -> bool:
        """Makes a held or partially rewritten volume usable with its present content.

        Returns False if the volume is in neither state. One that is in both needs two calls. Raises
        BusyError while a rewrite is running or its lease lasts, unless `take_over` allows fencing
        it.
        """
        return rewriting.accept(self._session, volume_path(name), take_over=take_over)

    def locate(self, name: str, offset: int | str) -> Location:
        """Returns the chunk that contains the byte at `offset`, and the chunk's replicas."""
        session, at = self._session, parse_size(str(offset))
        found = namespace.get(session, name)
        permission.check(session, name, Operation.LOCATE)
        if at >= found.size:
            raise InvalidArgumentError(
                "the offset is beyond the end of the volume",
                context={"offset": at, "size": found.size},
            )
        number, inside = chunk_of(at, found.chunk_size, found.stripe_unit, found.stripe_count)
        chunk = session.run(lambda mds: mds.chunk(name, number, found))
        return Location(
            path=volume_path(name),
            offset=at,
            chunk=chunk[2] if chunk else None,
            chunk_offset=inside,
            pool=found.pool or None,
            copyset=copysets.Copysets(self._session).get(chunk[:2]) if chunk else None,
        )

    def open(
        self, name: str, mode: Literal["rb", "r+b"] = "rb", *, take_over: bool = False
    ) -> VolumeFile:
        """Opens a volume or a snapshot as a binary file, which the caller closes.

        Mode "rb" reads and does not affect other clients. Mode "r+b" also writes. It raises
        BusyError if another client has the volume open for writing, unless `take_over` allows
        fencing that client. Of simultaneous callers, one gets the volume.
        """
        if mode not in ("rb", "r+b"):
            raise InvalidArgumentError(f'the mode must be "rb" or "r+b", not {mode!r}')
        path = volume_path(name)
        if mode == "r+b" and self.get(path).type == "snapshot":
            raise InvalidArgumentError(
                "a snapshot is read-only",
                context={"snapshot": path},
                hint=f"write to a clone of it, or to the volume {path.rpartition(MARK)[0]}",
            )
        client = self._session.core()
        try:
            if mode == "rb":
                opened = client.open_volume(path, read_only=True, io_timeout=float(STORE_TIMEOUT))
            else:
                opened = open_for_writing(self._session, client, path, take_over=take_over)
            return VolumeFile(opened)
        except BaseException as error:
            client.close()
            if isinstance(error, BusyError) and mode == "rb":  # the core shortens the reason
                permission.check(self._session, path, Operation.OPEN)
            raise


def _is_live(entry: VolumeInfo | DirectoryInfo) -> TypeGuard[VolumeInfo]:
    return isinstance(entry, VolumeInfo) and not entry.original_path


def volume_info(volume: Volume, path: str) -> VolumeInfo:
    """Converts the MDS client's record of a volume."""
    return VolumeInfo(
        path=path,
        id=volume.id,
        owner=volume.owner,
        type="snapshot" if volume.is_snapshot else "volume",
        size=volume.size,
        allocated=volume.allocated,
        created=volume.created,
        epoch=volume.epoch,
        stripe_unit=volume.stripe_unit,
        stripe_count=volume.stripe_count,
        pool=volume.pool or None,
        uuid=str(uuid.UUID(bytes=volume.uuid)) if len(volume.uuid) == 16 else None,
        parent=volume.parent if volume.is_clone else None,
        original_path=volume.original_path or None,
        purging=volume.is_being_purged if volume.original_path else None,
        moving_to=None if volume.is_snapshot else volume.moving_to or None,
        unfinished=volume.unfinished or None,
        link=None if volume.link is None else _link_info(volume.link),
        partial_rollback=volume.partial_rollback or None,
        rewrite=volume.rewrite or None,
        held=volume.held or None,
        deleted=volume.deleted,
        expires=volume.expires,
    )


def _link_info(link: ns.RbdLink) -> LinkInfo:
    return LinkInfo(
        image=f"rbd:{link.name}",
        ceph_user=link.user,
        fsid=link.fsid,
        pool_id=link.poolId,
        image_id=link.imageId,
        snapshot_id=link.snapshotId if link.HasField("snapshotId") else None,
        writer=link.writer or None,
    )


def entry_info(item: Volume, path: str) -> VolumeInfo | DirectoryInfo:
    """Converts the MDS client's record of a volume or directory."""
    return _directory_info(item, path) if item.is_folder else volume_info(item, path)


def _directory_info(item: Volume, path: str) -> DirectoryInfo:
    return DirectoryInfo(path, item.id, item.owner, "folder", item.created)


def chunk_of(offset: int, chunk_size: int, stripe_unit: int, stripe_count: int) -> tuple[int, int]:
    """The number of the chunk in its volume that has the byte at ``offset``, and where in it."""
    if not stripe_unit or stripe_count <= 1:
        return divmod(offset, chunk_size)
    block, inside = divmod(offset, stripe_unit)
    stripe, column = divmod(block, stripe_count)
    row, place = divmod(stripe, chunk_size // stripe_unit)
    return row * stripe_count + column, place * stripe_unit + inside
