# SPDX-License-Identifier: BSD-3-Clause
"""How clients find the metadata service: by an attribute of the cluster's directories.

The directory of each file system has the attribute too, so that a client needs no wider scope.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterable

from gateway.api.attributes import Attributes
from gateway.api.session import Session
from gateway.errors import (
    AccessError,
    ConfigError,
    ExistsError,
    InvalidArgumentError,
    NotFoundError,
)
from gateway.proto import fs_pb2 as pb
from gateway.rpc.endpoint import Endpoint, parse_endpoint
from gateway.security import identity as identities
from gateway.standalone.filesystems import WANTED

DIRECTORY = "/filesystems"
SERVICE = "fs-service"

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
        names = names or [entry.name for entry in session.cluster.list(DIRECTORY)[:1]]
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
    return endpoints if session.mds.startswith("unix:") else over_tcp or endpoints


def request_service(session: Session) -> None:
    """Asks `copygate up` to run a service. Other clusters ignore the request."""
    _create_directory(session, DIRECTORY)
    Attributes(session, DIRECTORY).change({WANTED: b""})


def register(
    session: Session, registration: pb.Registration, names: Iterable[str], *, replace: bool
) -> None:
    """Publishes a service that has begun to lead. Raises ConfigError if it has other or older
    metadata than its predecessor, unless `replace` is set: it would overwrite data in use."""
    _create_directory(session, DIRECTORY)
    attributes, value = Attributes(session, DIRECTORY), registration.SerializeToString()
    while True:
        stored = attributes.get(SERVICE)[SERVICE]
        if stored and not replace:
            _check_successor(session, pb.Registration.FromString(stored), registration)
        if attributes.change({SERVICE: value}, expect={SERVICE: stored}):
            break
    for name in names:
        publish(session, registration, name)


def _check_successor(session: Session, known: pb.Registration, ours: pb.Registration) -> None:
    """Raises ConfigError unless `ours` continues the metadata of `known`."""
    hint = "check --data and --etcd; see docs/filesystem.md if the metadata was lost"
    if known.service != ours.service and session.cluster.list(DIRECTORY):
        raise ConfigError(
            "the cluster's file systems belong to another metadata service",
            context={"address": ", ".join(known.addresses)},
            hint=hint,
        )
    if known.service == ours.service and known.term > ours.term:
        raise ConfigError("the metadata of the file systems is an outdated copy", hint=hint)


def publish(session: Session, registration: pb.Registration, name: str) -> None:
    """Creates a file system's directory if necessary, and names the service in it."""
    _create_directory(session, directory_of(name))
    Attributes(session, directory_of(name)).change({SERVICE: registration.SerializeToString()})


def _create_directory(session: Session, path: str) -> None:
    with contextlib.suppress(ExistsError):
        session.cluster.create_folder(path)
