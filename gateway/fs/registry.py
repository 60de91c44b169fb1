# SPDX-License-Identifier: BSD-3-Clause
"""How clients find the metadata service: by an attribute of the cluster's directories.

The directory of each file system has the attribute too, so that a client needs no wider scope.
"""

from __future__ import annotations

import contextlib
import re
from typing import NamedTuple

from gateway.api.volumes import Volumes
from gateway.base.session import Session
from gateway.daemon.run_folder import belongs_to_other
from gateway.errors import AccessError, ExistsError, InvalidArgumentError, NotFoundError
from gateway.proto import fs_pb2 as pb
from gateway.rpc.endpoint import Endpoint, parse_endpoint
from gateway.security import identity as identities
from gateway.volumes.attributes import FS_WANTED, Attributes

DIRECTORY = "/filesystems"
SERVICE, CEILINGS = "fs-service", "fs-ceilings"

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")


def directory_of(name: str) -> str:
    """A file system's directory in the cluster. Raises InvalidArgumentError for a bad name."""
    if not _NAME.fullmatch(name):
        raise InvalidArgumentError(
            f"{name[:80]!r} is not a valid name for a file system",
            hint="use up to 63 letters, digits and . _ -, beginning with a letter or digit",
        )
    return f"{DIRECTORY}/{name}"


def find(session: Session, name: str = "") -> pb.Registration | None:
    """The cluster's service, if one has ever run. `name` is the file system of interest."""
    identity = None if session.mds.startswith("unix:") else identities.find(session.identity)
    if identity is None or "client" not in identity.roles:
        return _read(session, DIRECTORY)
    names = [name] if name else []
    with contextlib.suppress(NotFoundError):
        names = names or [
            e.path.rpartition("/")[2] for e in Volumes(session).list(DIRECTORY, limit=1)
        ]
    if names and (found := _read(session, directory_of(names[0]))):
        return found
    with contextlib.suppress(AccessError):
        return _read(session, DIRECTORY)
    return None


def _read(session: Session, directory: str) -> pb.Registration | None:
    with contextlib.suppress(NotFoundError):
        if stored := Attributes(session, directory).get(SERVICE)[SERVICE]:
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


def load(session: Session) -> Stored:
    """Creates the directory if necessary."""
    try:
        return Stored(*Attributes(session, DIRECTORY).get(SERVICE, CEILINGS).values())
    except NotFoundError:
        _create_directory(session, DIRECTORY)
        return Stored()


def swap(session: Session, old: Stored, new: Stored) -> bool:
    """Returns False, and changes nothing, unless the registration is that of `old`."""
    with contextlib.suppress(NotFoundError):
        changes = {SERVICE: new.registration, CEILINGS: new.ceilings}
        return Attributes(session, DIRECTORY).change(changes, expect={SERVICE: old.registration})
    return False


def publish(session: Session, registration: bytes, name: str) -> None:
    """Creates a file system's directory if necessary, and names the service in it."""
    _create_directory(session, directory_of(name))
    Attributes(session, directory_of(name)).change({SERVICE: registration})


def _create_directory(session: Session, path: str) -> None:
    with contextlib.suppress(ExistsError):
        Volumes(session).create_directory(path)
