# SPDX-License-Identifier: BSD-3-Clause
"""What commands do with all metadata services: choose one, and list their file systems."""

import asyncio
import time
from collections import Counter
from collections.abc import Mapping, Sequence

from gateway import cancellation
from gateway.base import loop
from gateway.base.session import Session
from gateway.errors import (
    NoSpaceError,
    NotFoundError,
    UnavailableError,
)
from gateway.fs import link, registry
from gateway.fs.link import PATIENCE_S, START_HINT, BlockingLink
from gateway.fs.report import FileSystemInfo, info_of, unavailable
from gateway.proto import fs_pb2 as pb
from gateway.volumes.attributes import FS_DEFAULT

BRIEF_S, PROBE_S = 0.2, 3.0
"""A service that is unreachable, or silent, for so long is passed over for a new file system."""
STRAGGLER_S = 3.0
"""Once a service has answered, a listing waits so long for the others."""


def named(cluster: Session, name: str, service: str) -> pb.Registration:
    """Raises NotFoundError. `name` is the file system of interest."""
    registry.checked_name(service, "service")
    known = registry.services(cluster, registry.checked_name(name, "file system"))
    if service not in known:
        similar = (f"did you mean {one}?" for one in known if one.lower() == service.lower())
        hint = f"start it with `copygate fs serve --service {service}`"
        if registry.is_scoped(cluster):
            hint = f"only a scope that covers {registry.DIRECTORY} shows all services"
        raise NotFoundError(
            f"the file metadata service {service} does not exist",
            context={"services": ", ".join(sorted(known)) or "none"},
            hint=next(similar, hint),
        )
    return known[service]


def choose(cluster: Session, name: str, service: str | None) -> pb.Registration:
    """Where to create a file system. A service that has one with this name comes first."""
    if service is not None and service != FS_DEFAULT:
        named(cluster, name, service)
    deadline = time.monotonic() + PATIENCE_S
    while True:
        known = registry.services(cluster, name)
        wanted = registry.placement(cluster, name).service or service
        if not wanted and (len(known) == 1 or any(not one.name for one in known.values())):
            wanted = FS_DEFAULT if FS_DEFAULT in known else next(iter(known))
        if wanted in known:
            return known[wanted]
        if wanted or not known:
            registry.request_service(cluster)
        elif (found := _emptiest(cluster, name, known)) is not None:
            return found
        if time.monotonic() > deadline:
            which = f" {wanted}" if wanted else " that answers" * bool(known)
            raise UnavailableError(
                f"the cluster has no file metadata service{which}", hint=START_HINT
            )
        cancellation.sleep(0.1)


def _emptiest(
    cluster: Session, name: str, known: Mapping[str, pb.Registration]
) -> pb.Registration | None:
    """Among those that answer and have room. Raises NoSpaceError if all that answer are full."""
    counts = Counter(one.service for one in registry.placements(cluster).values())
    full = []
    for service in sorted(known, key=lambda one: (counts[one], one != FS_DEFAULT, one)):
        request = pb.Request(has_room=pb.Empty())
        try:
            return loop.wait(
                link.ask(cluster, name, known[service], request, BRIEF_S, try_s=PROBE_S)
            )[1]
        except NoSpaceError:
            full.append(service)
        except UnavailableError:
            continue
    if full:
        raise NoSpaceError(
            "every running file metadata service is full",
            context={"services": ", ".join(full)},
            hint="delete files, or add a service",
        )
    return None


def file_systems(cluster: Session) -> list[FileSystemInfo]:
    """By name. Raises UnavailableError if no service answers."""
    shares = registry.survey(cluster)
    answers = loop.wait(_list_all(cluster, shares)) if shares else []
    found = {one.file_system.uuid: info_of(one) for listed in answers for one in listed or ()}
    names = {one.name for one in found.values()}
    for share, listed in zip(shares, answers, strict=True):
        for name in share.placements.keys() - names:
            found[name] = unavailable(name, share.placements[name])
            if listed is not None:  # it has just been moved or deleted
                try:
                    with BlockingLink(cluster, name) as one:
                        found[name] = info_of(one.describe())
                except NotFoundError:
                    del found[name]
                except UnavailableError:
                    continue
    return sorted(found.values(), key=lambda one: (one.name, one.service))


async def _list_all(
    cluster: Session, shares: Sequence[registry.Share]
) -> list[Sequence[pb.Description] | None]:
    """None for a service that does not answer."""

    async def ask(share: registry.Share) -> Sequence[pb.Description]:
        request, name = pb.Request(list_file_systems=pb.Empty()), min(share.placements, default="")
        return (await link.ask(cluster, name, share.registration, request))[0].descriptions

    tasks = [asyncio.ensure_future(ask(share)) for share in shares]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        await asyncio.wait(tasks, timeout=STRAGGLER_S)
    finally:
        for task in tasks:
            task.cancel()
        results = await asyncio.gather(*tasks, return_exceptions=True)
    errors = [one for one in results if isinstance(one, Exception)]
    for error in errors:
        if not isinstance(error, UnavailableError):
            raise error
    if all(isinstance(one, BaseException) for one in results):
        raise errors[0]
    return [None if isinstance(one, BaseException) else one for one in results]
