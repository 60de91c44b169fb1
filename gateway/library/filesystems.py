# SPDX-License-Identifier: BSD-3-Clause
"""The shared file systems of a cluster."""

import builtins
from collections.abc import Sequence
from threading import Event

from gateway import cancellation
from gateway.base.progress import Monitor, ProgressCallback
from gateway.base.session import Session
from gateway.errors import InvalidArgumentError
from gateway.fs import check, manage, move, services
from gateway.fs import stage as staging
from gateway.fs import trash as trashed
from gateway.fs.check import Checked
from gateway.fs.layout import BLOCK
from gateway.fs.report import FileSystemInfo, info_of
from gateway.proto import fs_pb2 as pb
from gateway.units import parse_period, parse_size
from gateway.volumes.names import listed
lazy from gateway.fs.relocation import set_endpoint, take_over


class FileSystems:
    """A `capacity` is in bytes or text such as "10G", and 0 means no limit. `trash` is how long
    deleted files are kept, in seconds or as text such as "7d", and 0 turns the trash off."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def create(
        self,
        name: str,
        *,
        capacity: int | str = 0,
        trash: int | str = "1d",
        pool: str | None = None,
        data: str | None = None,
        endpoint: str | None = None,
        region: str | None = None,
        stage: int | str | None = None,
        service: str | None = None,
    ) -> FileSystemInfo:
        """Creates a file system whose root belongs to the calling user. Raises ExistsError.

        Its data is in a volume of `pool`, or in `data`: a directory or s3://BUCKET/PREFIX. With
        `data`, up to `stage` bytes wait for their upload in a volume of `pool`. Its metadata is on
        `service`, or else on the running service that has the fewest file systems.
        """
        wanted = manage.Place(data, endpoint, region, pool, stage).record(name)
        wanted.capacity, wanted.trash_s = _bytes(capacity), _seconds(trash)
        with manage.creating(self._session, wanted, service) as (link, system):
            return manage.activate(link, system)

    def get(self, name: str) -> FileSystemInfo:
        """Returns a file system's settings, space and mounts. Raises NotFoundError."""
        with manage.open_link(self._session, name) as link:
            return info_of(link.describe())

    def list(self) -> builtins.list[FileSystemInfo]:
        """Lists the file systems that the caller may use. Those of a service that does not answer
        have the state "unavailable". Raises UnavailableError if no service answers."""
        return services.file_systems(self._session)

    @cancellation.operation
    def set(
        self,
        name: str,
        *,
        capacity: int | str | None = None,
        trash: int | str | None = None,
        stage: int | str | None = None,
        pool: str | None = None,
        endpoint: str | None = None,
        region: str | None = None,
        force: bool = False,
        progress: ProgressCallback | None = None,
        cancel: Event | None = None,
    ) -> FileSystemInfo:
        """Changes the given settings. The file system can stay mounted.

        A new `endpoint` or `region` must have the objects of all files, unless `force` is set.
        `pool` is that of a new `stage`. A `stage` of 0 turns it off, and uploads what it holds.
        """
        if not (bound := staging.bound(stage)) and pool is not None:
            raise InvalidArgumentError("--pool requires --stage SIZE")
        given = {"capacity": capacity, "trash_s": trash}
        change = pb.Configure(fields=[field for field in given if given[field] is not None])
        change.values.capacity, change.values.trash_s = _bytes(capacity), _seconds(trash)
        if (endpoint, region) != (None, None):
            monitor = Monitor(progress, cancel)
            set_endpoint(self._session, name, endpoint, region, force=force, monitor=monitor)
        with manage.open_link(self._session, name) as link:
            change.values.uuid = link.describe().file_system.uuid
            if bound:
                staging.turn_on(self._session, link, bound, pool)
            elif stage is not None:
                staging.turn_off(self._session, link, Monitor(progress, cancel))
            return info_of(link.call(configure=change).descriptions[0])

    @cancellation.operation
    def move(
        self,
        name: str,
        service: str,
        *,
        progress: ProgressCallback | None = None,
        cancel: Event | None = None,
    ) -> FileSystemInfo:
        """Moves a file system's metadata to another service. Raises BusyError if it is mounted.

        After an interruption, it is whole on one of the two services. The call can be repeated.
        """
        return move.move(self._session, name, service, Monitor(progress, cancel))

    def take_over(self, name: str, *, if_uuid: str | None = None) -> FileSystemInfo:
        """Lets this copy of a cluster change the objects, and fences their former owner. It also
        lets metadata from before a move use its volume again.

        `if_uuid` is as in `delete`.
        """
        take_over(self._session, name, if_uuid)
        return self.get(name)

    def delete(
        self, name: str, *, force: bool = False, keep_data: bool = False, if_uuid: str | None = None
    ) -> None:
        """Destroys a file system. Raises BusyError if it is mounted, unless `force` is set.

        With `if_uuid`, raises NotFoundError if the name has passed to another file system.
        """
        manage.delete(self._session, name, force=force, keep_data=keep_data, if_uuid=if_uuid)

    @cancellation.operation
    def check(
        self,
        name: str,
        *,
        deep: bool = False,
        dry_run: bool = False,
        progress: ProgressCallback | None = None,
        cancel: Event | None = None,
    ) -> Checked:
        """Compares the metadata with the data, and reclaims leaks. Test `ok` in the result."""
        monitor = Monitor(progress, cancel)
        return check.check(self._session, name, deep=deep, dry_run=dry_run, monitor=monitor)

    def list_trash(self, name: str) -> builtins.list[trashed.Trashed]:
        """Lists the deleted files, oldest first."""
        return trashed.list_files(self._session, name)

    def restore_files(
        self, name: str, paths: Sequence[str], *, earlier: bool = False
    ) -> trashed.Restored:
        """Restores files and directories from the trash, as they were before their latest deletion.
        With `earlier`, a directory also gets the files that were deleted or replaced before."""
        return trashed.restore(
            self._session, name, listed(paths), earlier=earlier, monitor=Monitor()
        )


def _bytes(size: int | str | None) -> int:
    capacity = 0 if size is None else parse_size(str(size))
    if capacity and not BLOCK <= capacity < 1 << 62:
        raise InvalidArgumentError(
            f"{capacity} bytes is not a possible capacity", hint="give a size such as 100G"
        )
    return capacity


def _seconds(time: int | str | None) -> int:
    return 0 if time in (None, 0) else parse_period(time if isinstance(time, str) else f"{time}s")
