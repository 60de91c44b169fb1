# SPDX-License-Identifier: BSD-3-Clause
"""The steps of creating and deleting file systems. Each can be repeated."""

import contextlib
import copy
import os
from collections.abc import Iterator
from dataclasses import dataclass

from gateway.api.volumes import Volumes
from gateway.base.progress import Monitor
from gateway.base.session import Session
from gateway.errors import (
    BusyError,
    CopygateError,
    ExistsError,
    FencedError,
    InvalidArgumentError,
    NotFoundError,
    UnavailableError,
)
from gateway.fs import registry, services, stage
from gateway.fs.data import volume
from gateway.fs.link import BlockingLink
from gateway.fs.report import FileSystemInfo, info_of, volume_of
from gateway.fs.service import ownership
from gateway.proto import fs_pb2 as pb
from gateway.volume_rules import Operation
from gateway.volumes import permission
lazy from gateway.backup import s3_settings
lazy from gateway.fs.data import objects


@dataclass(frozen=True)
class Place:
    """Where a new file system stores its data: a volume in `pool`, unless `data` is given.
    Then `pool` is that of the `stage`."""

    data: str | None = None
    endpoint: str | None = None
    region: str | None = None
    pool: str | None = None
    stage: int | str | None = None

    def record(self, name: str) -> pb.FileSystem:
        """Raises InvalidArgumentError or ConfigError."""
        registry.directory_of(name)
        system = pb.FileSystem(name=name, pool=self.pool or "", stage_bytes=stage.bound(self.stage))
        if system.stage_bytes and self.data is None:
            raise InvalidArgumentError("--stage requires --data")
        if self.data is not None:
            if self.pool is not None and not system.stage_bytes:
                raise InvalidArgumentError("--pool and --data exclude each other without --stage")
            system.data = objects.normal_form(self.data)
            if system.data.startswith("s3://"):
                settings = s3_settings.load(self.endpoint, self.region)
                system.endpoint, system.region = settings.endpoint or "", settings.region
        if (self.endpoint or self.region) and not system.region:
            raise InvalidArgumentError("an endpoint or a region requires data in s3://BUCKET")
        return system


@contextlib.contextmanager
def creating(
    cluster: Session, wanted: pb.FileSystem, service: str | None = None
) -> Iterator[tuple[BlockingLink, pb.FileSystem]]:
    """Yields a file system that has its place for data, but cannot be mounted yet."""
    with BlockingLink(cluster, wanted.name, services.choose(cluster, wanted.name, service)) as link:
        request = copy.copy(wanted)
        request.stage_bytes = 0  # until the stage has a volume
        system = link.call(create_file_system=request).descriptions[0].file_system
        if service not in (None, found := registry.name_of(link.registration)):
            raise ExistsError(
                f"an unfinished file system {system.name} exists on the service {found}",
                hint="remove it with `copygate fs delete`",
            )
        try:
            if system.data:
                if wanted.stage_bytes:
                    stage.turn_on(cluster, link, wanted.stage_bytes, wanted.pool)
                elif system.stage_id:  # of an interrupted attempt
                    stage.turn_off(cluster, link, Monitor())
                objects.create(system)
            else:
                volume.create(cluster, system)
        except CopygateError as error:
            # An earlier attempt of a restore may have stored data, which needs the record.
            if not isinstance(error, UnavailableError) and not link.describe().totals.ByteSize():
                with contextlib.suppress(CopygateError):
                    _mark_deleted(link, system, force=False)
                    stage.destroy(cluster, system)
                    _forget(cluster, link, system)
            raise
        yield link, system


def activate(
    link: BlockingLink, system: pb.FileSystem, owner: tuple[int, int] | None = None
) -> FileSystemInfo:
    """Makes a new file system mountable. `owner` has the user and the group of its root."""
    uid, gid = owner or (os.getuid(), os.getgid())
    values = pb.FileSystem(uuid=system.uuid, state=pb.FileSystem.READY)
    request = pb.Configure(values=values, fields=["state"], uid=uid, gid=gid)
    return info_of(link.call(configure=request).descriptions[0])


def delete(
    cluster: Session,
    name: str,
    *,
    force: bool = False,
    keep_data: bool = False,
    if_uuid: str | None = None,
) -> None:
    """Destroys a file system. Raises BusyError if it is mounted, unless `force` is set."""
    with open_link(cluster, name) as link:
        system = link.describe().file_system
        check_uuid(system, if_uuid)
        # Such as a protected snapshot of its volume.
        if system.stage_id or not (system.data or keep_data):
            permission.check_if_exists(cluster, volume_of(system), Operation.PURGE)
        if system.data or not keep_data:
            system = claim_volume(link, system)
        if not keep_data and (system.ownership.is_copy or system.volume_claim.is_foreign):
            raise FencedError(ownership.refusal_of(system), hint=ownership.hint_for(system))
        if system.data and not keep_data and system.state == pb.FileSystem.READY:
            objects.claim(system, cluster)  # before anything is changed
        _mark_deleted(link, system, force=force)
        if system.data and not system.volume_claim.is_foreign:
            stage.destroy(cluster, system)
        if not keep_data:
            _destroy_data(cluster, system)
        _forget(cluster, link, system)


def claim_volume(
    link: BlockingLink, system: pb.FileSystem, *, take_over: bool = False
) -> pb.FileSystem:
    """Precedes changes to the volume or the stage. Returns the record with its present claim."""
    if volume.is_used(system):
        reply = link.call(claim_volume=pb.Claim(uuid=system.uuid, take_over=take_over))
        check_uuid(found := reply.descriptions[0].file_system, system.uuid)
        system.volume_claim.CopyFrom(found.volume_claim)
    return system


def check_uuid(system: pb.FileSystem, if_uuid: str | None) -> None:
    """Raises NotFoundError if the name has passed to another file system than the caller saw."""
    if if_uuid not in (None, system.uuid):
        raise NotFoundError(
            f"{system.name} is no longer the file system with UUID {if_uuid}",
            hint="it was replaced; check it again",
        )


def open_link(cluster: Session, name: str) -> BlockingLink:
    """A link for a named file system. Raises InvalidArgumentError for a bad or empty name."""
    registry.directory_of(name)
    return BlockingLink(cluster, name)


def _mark_deleted(link: BlockingLink, system: pb.FileSystem, *, force: bool) -> None:
    values = pb.FileSystem(uuid=system.uuid, state=pb.FileSystem.DELETING)
    try:
        link.call(configure=pb.Configure(values=values, fields=["state"], end_sessions=force))
    except BusyError as error:
        error.hint = "unmount it, or give --force; a killed mount counts until its lease expires"
        raise


def _destroy_data(cluster: Session, system: pb.FileSystem) -> None:
    if system.data:
        objects.destroy(system, cluster)
    else:
        volume.destroy(cluster, system)


def _forget(cluster: Session, link: BlockingLink, system: pb.FileSystem) -> None:
    with contextlib.suppress(NotFoundError):
        while link.call(destroy=pb.Empty()).next:
            pass
    with contextlib.suppress(NotFoundError, BusyError):  # other volumes may be in it
        Volumes(cluster).delete(registry.directory_of(system.name))
