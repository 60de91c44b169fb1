# SPDX-License-Identifier: BSD-3-Clause
"""A volume is used while it is being restored: this process answers reads of what is not there yet,
and writes it where the volume still has nothing."""

import asyncio
import contextlib
import itertools
import threading
from collections.abc import Callable, Iterator, Sequence

from gateway.backup import assemble, layout
from gateway.backup.guard import ALL_VOLUMES, Guard
from gateway.backup.serve import Content, Server
from gateway.base.loop import wait
from gateway.base.streams import parallel
from gateway.base.timeouts import STORE_TIMEOUT
from gateway.client._requests import get_parent_id
from gateway.client.security import SecurityClient
from gateway.daemon.run_folder import user_socket
from gateway.errors import (
    AccessError,
    InvalidArgumentError,
    NotFoundError,
    StorageError,
)
from gateway.proto.security_pb2 import GetSecurityRequest, SecurityState, UserRecord
from gateway.records import Volume as VolumeRecord
from gateway.rpc.endpoint import UNIX_PORT, Endpoint, parse_endpoint
from gateway.rpc.resolve import published
from gateway.security.identity import ANY, Identity, find
from gateway.unfinished import BACKUP_SOURCE, RESTORE
from gateway.volumes import namespace, scanning
from gateway.volumes.names import volume_path
lazy from gateway.backup.layout import Piece, Range, Source
lazy from gateway.backup.records import Backup
lazy from gateway.backup.salvage import DAMAGE_HINT, Salvage
lazy from gateway.base.progress import Monitor
lazy from gateway.base.session import Session
lazy from gateway.core import Volume

POLL_S = 0.2
LOOKUP_TIMEOUT_S = 2.0
_REGION = 64 << 20
"""The ranges that begin between two multiples of this share a query for their status."""


def restore_lazily(
    session: Session,
    repository: Source,
    backup: Backup,
    new: str,
    *,
    listen: str | None,
    streams: int,
    monitor: Monitor,
    on_ready: Callable[[], None] | None = None,
    salvage: Salvage | None = None,
    pool: str | None = None,
    block_size: int = 0,
    endpoint: Endpoint | None = None,
) -> int:
    """Returns how many bytes were written. `endpoint` overrides `listen`."""
    path = volume_path(new)

    def ready() -> None:
        monitor.notify(f"{path} can be used now; its data is being restored in the background")
        if on_ready is not None:
            on_ready()

    return copy_missing(
        session, repository, backup, path, final=path,
        endpoint=endpoint or lazy_endpoint(session, listen),
        streams=streams, monitor=monitor, salvage=salvage, on_open=ready,
        pool=pool, block_size=block_size,
    )  # fmt: skip


def copy_missing(
    session: Session,
    source: Source,
    backup: Backup,
    path: str,
    *,
    final: str,
    endpoint: Endpoint,
    streams: int,
    monitor: Monitor,
    salvage: Salvage | None,
    on_open: Callable[[], None] | None = None,
    pool: str | None = None,
    block_size: int = 0,
) -> int:
    """Creates or continues `path` as a clone of the backup, fills it and names it `final`."""
    pieces = source.pieces(backup.id)
    content = Content(source, pieces)

    with (
        _guarding(session, path, endpoint) as guard,
        (server := Server(content, path, lambda: _SharedMds(session), guard)).serving(
            endpoint
        ) as bound,
    ):
        port = UNIX_PORT if bound.is_unix else bound.port
        parent, operation = BACKUP_SOURCE + backup.id, "" if final == path else RESTORE
        volume = session.run(
            lambda mds: mds.restore_volume(
                path, backup.size, parent, bound.ip, port,
                pool=pool, unfinished=operation, block_size=block_size,
            )
        )  # fmt: skip
        server.source_id = session.run(lambda mds: get_parent_id(mds, path))
        with (
            session.core() as core,
            core.open_volume(
                path, read_only=True, io_timeout=float(STORE_TIMEOUT), allow_mixed=True
            ) as opened,
        ):
            if on_open is not None:
                on_open()
            written = _fill(content, pieces, opened, streams, monitor, salvage)
        # Renamed first, because a detached volume no longer records its backup.
        if final != path:
            namespace.rename(session, path, final, own_id=volume.id)
        session.run(lambda mds: mds.detach_clone(final, volume.id))
        # Clients that have it open may still read from here.
        while namespace.get(session, final).is_clone:
            monitor.sleep(POLL_S)
    return written


@contextlib.contextmanager
def _guarding(session: Session, path: str, endpoint: Endpoint) -> Iterator[Guard | None]:
    identity = None if endpoint.is_unix else find(session.identity)
    if identity is None:
        yield None
        return
    client = wait(_connect(session, identity))

    async def lookup(credential_id: int) -> UserRecord | None:
        # gRPC must stay on the session's event loop.
        users = await asyncio.to_thread(lambda: wait(client.get_access([credential_id])))
        return next((user for user in users if user.credential_id == credential_id), None)

    try:
        yield Guard(identity, path, lookup)
    finally:
        wait(client.close())


async def _connect(session: Session, identity: Identity | None) -> SecurityClient:
    return SecurityClient(session.grpc_address, identity, LOOKUP_TIMEOUT_S)


async def _requires_tls(session: Session) -> bool:
    async with SecurityClient(session.grpc_address, None) as client:
        state = await client.call("GetSecurity", GetSecurityRequest(), SecurityState)
    return state.HasField("authority") and ANY not in state.allow_plain


def _check_server_identity(session: Session) -> None:
    """A caller on the MDS's Unix socket needs no identity, but the TCP server does."""
    identity = find(session.identity)
    if identity is None and not wait(_requires_tls(session)):
        return
    if identity is None or ALL_VOLUMES.isdisjoint(identity.roles):
        raise AccessError(
            "a lazy restore on a TCP address needs an identity with the role admin or gateway",
            hint="specify the identity with --identity DIR",
        )


class _SharedMds:
    """The session's connection, for the server's event loop. gRPC must stay on one loop."""

    def __init__(self, session: Session) -> None:
        self._session = session

    async def info(self, path: str) -> VolumeRecord:
        return await asyncio.to_thread(namespace.get, self._session, path)

    async def close(self) -> None:
        """The session closes the connection."""


def lazy_endpoint(session: Session, listen: str | None) -> Endpoint:
    """An address at which all clients of the cluster can read the missing data."""
    if listen is not None:
        endpoint = published(parse_endpoint(listen, "--listen", any_port=True), "--listen")
        if not endpoint.is_unix:
            _check_server_identity(session)
        return endpoint
    if not all(parse_endpoint(text.strip(), "--mds").is_local for text in session.mds.split(",")):
        raise InvalidArgumentError(
            "remote clients must be able to read from this machine during a lazy restore",
            hint="specify a local address with --lazy --listen HOST:PORT (port 0: any free port)",
        )
    return local_endpoint()


def local_endpoint() -> Endpoint:
    """An address that only this machine reaches."""
    # Unique on the machine like a process ID, but several threads can each run a restore.
    return user_socket(f"restore-{threading.get_native_id()}")


def _fill(  # noqa: PLR0917
    content: Content,
    pieces: Sequence[Piece],
    volume: Volume,
    streams: int,
    monitor: Monitor,
    salvage: Salvage | None,
) -> int:
    def fetch(piece: Piece) -> bytes | None:
        try:
            return content.piece(piece)
        except (NotFoundError, StorageError) as error:
            # A client may have overwritten the damaged ranges meanwhile.
            lost = _missing(volume, [piece], 1, scanning.QUIET)
            if lost and salvage is None:
                error.hint = DAMAGE_HINT
                raise
            if lost and salvage is not None:
                # The ranges stay missing, so a resumed restore reports them too.
                salvage.skip(layout.covered(lost))
            return None

    def write(data: bytes | memoryview, offset: int) -> int:
        volume.write_missing(data, offset)
        return len(data)

    missing = _missing(volume, pieces, streams, monitor)
    done = assemble.size(pieces) - assemble.size(missing)
    return assemble.restore(missing, fetch, write, streams=streams, monitor=monitor, done=done)


def _missing(
    volume: Volume, pieces: Sequence[Piece], streams: int, monitor: Monitor
) -> list[Piece]:
    """The pieces without what a client or an interrupted restore has written or trimmed."""

    def present_in(span: Range) -> list[Range]:
        extents = volume.block_status(span[1], span[0])
        return [(extent.offset, extent.length) for extent in extents if not extent.inherited]

    parts = sorted(part for piece in pieces for part in piece.parts)
    regions = (list(g) for _, g in itertools.groupby(parts, lambda part: part.offset // _REGION))
    spans = [(r[0].offset, r[-1].offset + r[-1].length - r[0].offset) for r in regions]
    present: list[Range] = []
    # Closing stops the threads before the volume is closed.
    with contextlib.closing(parallel(present_in, spans, streams)) as found:
        for count, ranges in enumerate(found, 1):
            present += ranges
            scanning.report(monitor, count * _REGION, len(spans) * _REGION)
    return layout.remaining(pieces, present)
