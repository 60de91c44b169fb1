# SPDX-License-Identifier: BSD-3-Clause
"""Deletes old backups of a file system, and the parts that no other backup needs."""

from collections.abc import Iterable, Sequence

from gateway.backup.fs_format import (
    DAMAGED,
    FORMAT,
    Address,
    FsRepository,
    Manifest,
    complete,
    created,
)
from gateway.errors import NotFoundError, StorageError
from gateway.mds.volumes.schedule import expired
from gateway.proto.nameserver2_pb2 import SnapshotSchedule


def prune(
    repository: FsRepository,
    newest: Address,
    rules: Sequence[SnapshotSchedule.Keep],
    keep_last: int,
) -> list[Manifest]:
    """Returns the deleted backups, oldest first. Only those of `newest`'s file system count.

    `newest` always stays, even if others are dated later. For each of its damaged files, so does
    the latest backup in which that file is not damaged. Backups that began before it and are
    unfinished are given up.
    """
    found = repository.manifests(newest.file_system)
    if newest not in found:
        return []
    manifests = {a: m for a, m in found.items() if a.origin == newest.origin and a != newest}
    manifests[newest] = found[newest]
    old = expired([int(created(one).timestamp() * 1e6) for one in manifests.values()], rules)
    wanted, doomed = _damaged_inodes(found[newest]), {}
    for place, (address, manifest) in reversed(list(enumerate(manifests.items()))[:-1]):
        intact = wanted - _damaged_inodes(manifest)
        wanted -= intact
        if place in old and place < len(manifests) - keep_last and not intact:
            doomed[address] = manifest
    marks = (n for n, a in _objects(repository, newest).items() if n == a.unfinished and a < newest)
    repository.target.delete([*(address.manifest for address in doomed), *marks])
    _sweep(repository, newest, set(doomed))
    return list(reversed(doomed.values()))


def _sweep(repository: FsRepository, newest: Address, doomed: set[Address]) -> None:
    """A backup that ends from now on finds its mark or the manifest of its base missing."""
    listed = repository.objects(newest.file_system)
    objects = _objects(repository, newest, listed)
    finished = set(complete(listed.values()))
    staying = {a for a in objects.values() if a in finished or (a > newest and a not in doomed)}
    needed = {name for address in staying for name in _needs(repository, address)}
    repository.target.delete(
        [
            n
            for n, a in objects.items()
            if a not in staying and n.removesuffix(DAMAGED) not in needed
        ]
    )


def _objects(
    repository: FsRepository, newest: Address, listed: Iterable[str] | None = None
) -> dict[str, Address]:
    """The objects of the file system, with the backups that have written them."""
    names = repository.objects(newest.file_system) if listed is None else listed
    return {name: a for name in names if (a := Address.of(name)) and a.origin == newest.origin}


def _needs(repository: FsRepository, address: Address) -> list[str]:
    try:
        return repository.needs(address)
    except (NotFoundError, StorageError) as error:
        if (
            not repository.target.has(address.manifest)
            or repository.manifest(address)["format"] < FORMAT
        ):
            return []
        if repository.target.has(address.needs) and isinstance(error, NotFoundError):
            return repository.needs(address)  # it has just ended
        raise StorageError(
            f"no space was freed: cannot list the parts of a backup: {error.message}",
            context={"object": address.needs},
            hint="move that backup out of the target",
        ) from error


def _damaged_inodes(manifest: Manifest) -> set[int]:
    return {*manifest.get("damaged", ()), *manifest.get("damaged_deleted", ())}
