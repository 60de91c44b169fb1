# SPDX-License-Identifier: BSD-3-Clause
"""Joins a file system's metadata and objects again, after one of them has moved."""

import asyncio
import contextlib
import secrets
from functools import partial

from gateway.api.volumes import Volumes
from gateway.backup import location, s3_settings
from gateway.base import loop
from gateway.base.progress import Monitor
from gateway.base.session import Session
from gateway.errors import (
    BusyError,
    CopygateError,
    FencedError,
    InvalidArgumentError,
    OperationCancelledError,
    StorageError,
)
from gateway.fs import check, layout
from gateway.fs.data.objects import ObjectBackend
from gateway.fs.data.retries import Kind
from gateway.fs.data.store import MARKER
from gateway.fs.manage import check_uuid, claim_volume, open_link
from gateway.fs.report import volume_of
from gateway.proto import fs_pb2 as pb

FORMER_S = 3.0
"""An endpoint that does not answer within this time is taken to be gone."""
FOLLOW_S = 2.0
"""Mounts learn of a new endpoint with the renewal of their lease."""


def set_endpoint(
    cluster: Session,
    name: str,
    endpoint: str | None,
    region: str | None,
    *,
    force: bool,
    monitor: Monitor,
) -> None:
    """Changes nothing unless the new address has the data. `force` accepts missing objects."""
    with open_link(cluster, name) as link:
        described = link.describe()
        old, new = described.file_system, pb.FileSystem()
        if not old.data.startswith(location.S3):
            raise InvalidArgumentError(f"the data of the file system {name} is not in S3")
        if "" in (endpoint, region):
            raise InvalidArgumentError("the endpoint and the region must not be empty")
        new.CopyFrom(old)
        settings = s3_settings.load(endpoint or old.endpoint, region or old.region)
        new.endpoint, new.region = (endpoint and settings.endpoint) or old.endpoint, settings.region
        with contextlib.closing(ObjectBackend(new)) as backend:
            is_written = not all(session.read_only for session in described.sessions)
            if is_written and new.endpoint != old.endpoint and _is_other_store(backend, old):
                raise BusyError(
                    f"{new.endpoint} is another store than the one that the mounts write to",
                    hint="unmount the file system, copy the objects once more, and try again",
                )
        is_checked = old.state == pb.FileSystem.READY and not force
        if is_checked:
            _require_data(cluster, new, monitor, "copy the missing objects, or give --force")
        change = pb.Configure(values=new, fields=["endpoint", "region"])
        link.call(configure=change)
        if is_checked and is_written and new.endpoint != old.endpoint:
            monitor.sleep(FOLLOW_S)  # the mounts may reach an old store that this command does not
            hint = f"the endpoint is changed; copy the latest objects from {old.endpoint or 'S3'}"
            _require_data(cluster, new, monitor, hint)


def _require_data(cluster: Session, system: pb.FileSystem, monitor: Monitor, hint: str) -> None:
    checked = check.check(cluster, system.name, dry_run=True, monitor=monitor, record=system)
    if missing := checked.damaged_files:
        raise StorageError(
            f"the new address lacks data of {len(missing)} files, such as {missing[0]!r}", hint=hint
        )


def _is_other_store(backend: ObjectBackend, old: pb.FileSystem) -> bool:
    """Whether the old endpoint answers, and does not show what is written at the new one."""
    store, name = backend.objects.store, f"probe-{secrets.token_hex(8)}"
    backend.run(Kind.WRITE, partial(store.create, name, b""))
    try:
        with contextlib.closing(ObjectBackend(old, lazy=True)) as former:

            async def look() -> bool:
                get = former.objects.store.get
                return await get(MARKER) is not None and await get(name) is None

            return loop.wait(asyncio.wait_for(look(), FORMER_S))
    except OperationCancelledError:
        raise
    except CopygateError, TimeoutError:
        return False
    finally:
        backend.run(Kind.DELETE, partial(store.delete, [name]))


def take_over(cluster: Session, name: str, if_uuid: str | None = None) -> None:
    """Makes this cluster the owner of the objects and the volume, unless it is that already."""
    with open_link(cluster, name) as link:
        system = link.describe().file_system
        check_uuid(system, if_uuid)
        has_moved = claim_volume(link, system, take_over=True).volume_claim.ByteSize() > 0
    if not system.data:
        Volumes(cluster).get(volume_of(system))
        if has_moved:
            return
        raise InvalidArgumentError(
            f"the data of the file system {name} is in a volume, which only this cluster can use"
        )
    with contextlib.closing(ObjectBackend(system, cluster)) as backend:
        ownership = backend.objects.ownership
        assert ownership is not None  # noqa: S101 - it has a cluster
        try:
            backend.run(Kind.WRITE, ownership.renew)
        except FencedError:
            later = backend.stored((system.next_address, layout.ADDRESS_MAX))
            end = max((end for _, end in later), default=0)
            backend.run(Kind.WRITE, partial(ownership.take_over, end))
            backend.run(Kind.WRITE, ownership.renew)
