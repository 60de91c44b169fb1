# SPDX-License-Identifier: BSD-3-Clause
"""How clients find the metadata services: by attributes of the cluster's directories.

DIRECTORY has the registration of each service, and the placement of each file system. The directory
of a file system has its service's registration too, so that a client needs no wider scope.
"""

import contextlib
import re
from collections.abc import Iterator
from typing import NamedTuple

from gateway.api.volumes import Volumes
from gateway.base.session import Session
from gateway.daemon.run_folder import belongs_to_other
from gateway.errors import AccessError, ExistsError, InvalidArgumentError, NotFoundError
from gateway.proto import fs_pb2 as pb
from gateway.rpc.endpoint import Endpoint, parse_endpoint
from gateway.security import identity as identities
from gateway.volumes.attributes import (
    FS_CEILINGS,
    FS_DEFAULT,
    FS_PLACEMENT,
    FS_SERVICE,
    FS_WANTED,
    Attributes,
    fs_key,
)

DIRECTORY = "/filesystems"

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")


def is_name(name: str) -> bool:
    return bool(_NAME.fullmatch(name))


def checked_name(name: str, kind: str) -> str:
    """Raises InvalidArgumentError."""
    if not is_name(name):
        raise InvalidArgumentError(
            f"{name[:80]!r} is not a valid name for a {kind}",
            hint="use up to 63 letters, digits and . _ -, beginning with a letter or digit",
        )
    return name


def directory_of(name: str) -> str:
    """A file system's directory in the cluster. Raises InvalidArgumentError for a bad name."""
    return f"{DIRECTORY}/{checked_name(name, 'file system')}"


def name_of(registration: pb.Registration) -> str:
    return registration.name or FS_DEFAULT


def find(session: Session, name: str, service: str = "") -> pb.Registration | None:
    """The named `service`, or else the one to ask about the file system `name`. None if there is
    none."""
    own = _read(session, directory_of(name)) if name and is_scoped(session) else None
    if own is not None and service in ("", name_of(own)):
        return own
    with _within_scope(session):
        if service := service or placement(session, name).service:
            return _read(session, DIRECTORY, service)
        known = services(session, name)
        default = known.get(FS_DEFAULT)
        # Beside other services, it may be down or retired. It has placed all that it has.
        return None if len(known) > 1 and default and default.name else default
    return None


def services(session: Session, name: str) -> dict[str, pb.Registration]:
    """All that have ever run. A narrow scope shows only that of the file system `name`."""
    found = None
    with _within_scope(session):
        stored = (value for _, value in _scan(session, FS_SERVICE) if value)
        found = [*map(pb.Registration.FromString, stored)]
    if found is None:
        found = [*filter(None, [_read(session, directory_of(name))])]
    return {name_of(one): one for one in found}


def placement(session: Session, name: str) -> pb.Placement:
    """It has no service if the file system does not exist, or is on an earlier version."""
    with contextlib.suppress(NotFoundError), _within_scope(session):
        key = FS_PLACEMENT + name
        return pb.Placement.FromString(Attributes(session, DIRECTORY).get(key)[key] or b"")
    return pb.Placement()


def placements(session: Session) -> dict[str, pb.Placement]:
    """By the name of the file system."""
    found = ((key, pb.Placement.FromString(value)) for key, value in _scan(session, FS_PLACEMENT))
    return {key.removeprefix(FS_PLACEMENT): one for key, one in found if one.service}


def place(session: Session, name: str, old: pb.Placement, new: pb.Placement) -> bool:
    """Returns False, and changes nothing, unless the placement is `old`. An empty one is absent."""
    key = FS_PLACEMENT + name
    return Attributes(session, DIRECTORY).change(
        {key: new.SerializeToString() or None}, expect={key: old.SerializeToString() or None}
    )


class Share(NamedTuple):
    """A service, and its file systems."""

    registration: pb.Registration
    placements: dict[str, pb.Placement]


def survey(session: Session) -> list[Share]:
    """The services that may have file systems that the caller can see."""
    known: dict[str, pb.Registration] = {}
    if is_scoped(session):
        placed = {}
        for name in _directories(session):
            own = None
            with _within_scope(session):
                own = _read(session, f"{DIRECTORY}/{name}")
            if own is not None:
                placed[name] = pb.Placement(service=(service := name_of(own)))
                known[service] = max(own, known.get(service, own), key=lambda one: one.term)
    else:
        known, placed = services(session, ""), placements(session)
    shares = (
        Share(one, {name: at for name, at in placed.items() if at.service == service})
        for service, one in known.items()
    )
    return [one for one in shares if one.placements or len(known) == 1 or not one.registration.name]


def _directories(session: Session) -> list[str]:
    with contextlib.suppress(NotFoundError):
        return [entry.path.rpartition("/")[2] for entry in Volumes(session).list(DIRECTORY)]
    return []


def is_scoped(session: Session) -> bool:
    identity = None if session.mds.startswith("unix:") else identities.find(session.identity)
    return identity is not None and "client" in identity.roles


@contextlib.contextmanager
def _within_scope(session: Session) -> Iterator[None]:
    """Ends quietly if the caller's scope does not cover a directory."""
    try:
        yield
    except AccessError:
        if not is_scoped(session):
            raise


def _scan(session: Session, prefix: str) -> list[tuple[str, bytes]]:
    with contextlib.suppress(NotFoundError):
        return list(Attributes(session, DIRECTORY).scan(prefix))
    return []


def _read(session: Session, directory: str, service: str = FS_DEFAULT) -> pb.Registration | None:
    key = fs_key(FS_SERVICE, service)
    with contextlib.suppress(NotFoundError):
        if stored := Attributes(session, directory).get(key)[key]:
            return pb.Registration.FromString(stored)
    return None


def reachable(session: Session, registration: pb.Registration) -> list[Endpoint]:
    """The addresses to try. A client that calls the MDS over TCP does the same here, if it can."""
    endpoints = [parse_endpoint(address) for address in registration.addresses]
    over_tcp = [endpoint for endpoint in endpoints if not endpoint.is_unix]
    if session.mds.startswith("unix:"):
        return endpoints
    # A socket of another machine may have the same path as one of a cluster on this machine.
    return over_tcp or [one for one in endpoints if not belongs_to_other(one.path, session.mds)]


def request_service(session: Session) -> None:
    """Asks `copygate up` to run a service. Other clusters ignore the request."""
    _create_directory(session, DIRECTORY)
    Attributes(session, DIRECTORY).change({FS_WANTED: b""})


class Stored(NamedTuple):
    """What the leading service keeps in the attributes of DIRECTORY."""

    registration: bytes | None = None
    ceilings: bytes | None = None

    @property
    def known(self) -> pb.Registration:
        return pb.Registration.FromString(self.registration or b"")


def load(session: Session, service: str = FS_DEFAULT) -> Stored:
    """Creates the directory if necessary."""
    keys = fs_key(FS_SERVICE, service), fs_key(FS_CEILINGS, service)
    try:
        return Stored(*Attributes(session, DIRECTORY).get(*keys).values())
    except NotFoundError:
        _create_directory(session, DIRECTORY)
        return Stored()


def swap(session: Session, old: Stored, new: Stored, service: str = FS_DEFAULT) -> bool:
    """Returns False, and changes nothing, unless the registration is that of `old`."""
    key = fs_key(FS_SERVICE, service)
    with contextlib.suppress(NotFoundError):
        changes = {key: new.registration, fs_key(FS_CEILINGS, service): new.ceilings}
        return Attributes(session, DIRECTORY).change(changes, expect={key: old.registration})
    return False


def has_file_systems(session: Session, service: str, stored: Stored) -> bool:
    """Whether the registered store of a service has any, also those that are moving."""
    if stored.known.name or service != FS_DEFAULT:
        return bool(stored.ceilings)
    return bool(_directories(session))


def publish(session: Session, registration: bytes, name: str) -> None:
    """Creates a file system's directory if necessary, and names the service in it."""
    _create_directory(session, directory_of(name))
    Attributes(session, directory_of(name)).change({FS_SERVICE: registration})


def _create_directory(session: Session, path: str) -> None:
    with contextlib.suppress(ExistsError):
        Volumes(session).create_directory(path)
