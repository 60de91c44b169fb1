# SPDX-License-Identifier: BSD-3-Clause
"""Deletes old backups of a file system, and the parts that no other backup needs."""

from collections.abc import Container, Mapping, Sequence
from functools import cached_property

from gateway.backup.fs_format import (
    DAMAGED,
    FORMAT,
    PREFIX,
    Address,
    FsRepository,
    Manifest,
    complete,
    created,
)
from gateway.backup.store import Found
from gateway.errors import NotFoundError, StorageError
from gateway.mds.volumes.schedule import expired
from gateway.proto.nameserver2_pb2 import SnapshotSchedule

type Rules = Sequence[SnapshotSchedule.Keep]


def prune(repository: FsRepository, newest: Address, rules: Rules, last: int) -> list[Manifest]:
    """Applies the rules to the backups of `newest`'s file system. Returns those deleted."""
    found = repository.manifests(newest.file_system, skip=True)
    if newest not in found or not _is_intact(repository, newest):
        return []
    doomed = _expired(found, newest, rules, last)
    _delete(repository, newest, doomed, dry_run=False)
    return [manifest for address, manifest in found.items() if address in doomed]


class Pruning:
    """The file systems' share of a pruning of the whole target."""

    def __init__(self, repository: FsRepository) -> None:
        self._repository = repository
        self.backups = {a.id: a for a in complete(repository.objects(None).values())}
        self.paths = {f"/{PREFIX}/{address.file_system}" for address in self.backups.values()}

    @cached_property
    def _manifests(self) -> dict[Address, Manifest]:
        return self._repository.manifests(None, skip=True)

    def clusters(self) -> set[str]:
        return {str(one["cluster"]) for one in self._manifests.values() if "cluster" in one}

    def expired(
        self,
        cluster: str | None,
        paths: Container[str],
        rules: Rules,
        last: int,
        named: set[Address],
    ) -> dict[Address, set[Address]]:
        """By the newest backup of each selected file system. `named` ones are deleted anyway."""
        left = {a: manifest for a, manifest in self._manifests.items() if a not in named}
        return {
            newest: _expired(left, newest, rules, last)
            for newest in {(a.file_system, a.origin): a for a in left}.values()
            if left[newest].get("cluster", "") == cluster
            and f"/{PREFIX}/{newest.file_system}" in paths
            and _is_intact(self._repository, newest)
        }

    def delete(self, doomed: Mapping[Address, set[Address]], *, dry_run: bool) -> list[Found]:
        """Takes sets of backups as `expired` returns them. Returns the deleted objects."""
        found = (_delete(self._repository, a, some, dry_run=dry_run) for a, some in doomed.items())
        return list({one.name: one for objects in found for one in objects}.values())


def _expired(
    found: Mapping[Address, Manifest], newest: Address, rules: Rules, last: int
) -> set[Address]:
    """`newest` always stays, even if others are dated later. For each of its damaged files, so does
    the latest backup in which that file is not damaged."""
    order = [*(a for a in found if _is_same(a, newest) and a != newest), newest]
    old = expired([int(created(found[address]).timestamp() * 1e6) for address in order], rules)
    wanted, doomed = _damaged_inodes(found[newest]), set()
    for place, address in reversed(list(enumerate(order))[:-1]):
        intact = wanted - _damaged_inodes(found[address])
        wanted -= intact
        if place in old and place < len(order) - last and not intact:
            doomed.add(address)
    return doomed


def _delete(
    repository: FsRepository, newest: Address, doomed: set[Address], *, dry_run: bool
) -> list[Found]:
    """Also gives up the unfinished backups that began before `newest`. Such a backup finds its mark
    missing, and a later one the manifest of its base."""
    first = [
        found
        for found, a in _objects(repository, newest).items()
        if (found.name == a.unfinished and a < newest) or (found.name == a.manifest and a in doomed)
    ]
    if not dry_run:
        repository.target.delete([found.name for found in first])
    objects = _objects(repository, newest)
    finished, has = set(complete(objects)), repository.target.has
    later = {a for a in objects.values() if a > newest} - finished
    # In this order: a backup writes its manifest before it deletes its mark.
    staying = (finished | {a for a in later if has(a.unfinished) or has(a.manifest)}) - doomed
    needed = {name for address in staying for name in _needs(repository, address)}
    unused = [
        found
        for found, address in objects.items()
        if address not in staying and found.name.removesuffix(DAMAGED) not in needed
    ]
    if not dry_run:
        repository.target.delete([found.name for found in unused])
    return first + unused


def _is_intact(repository: FsRepository, address: Address) -> bool:
    """As far as is known without reading its data. A damaged backup displaces no other."""
    try:
        parts = repository.head(address).shared
    except StorageError:
        return False
    objects = repository.objects(address.file_system)
    return all(
        part.name in objects
        and part.stored in (0, objects[part.name].size)
        and part.name + DAMAGED not in objects
        for part in parts
    )


def _is_same(one: Address, other: Address) -> bool:
    return (one.file_system, one.origin) == (other.file_system, other.origin)


def _objects(repository: FsRepository, newest: Address) -> dict[Found, Address]:
    """The objects of the file system, with the backups that have written them."""
    listed = repository.objects(newest.file_system).values()
    return {found: a for found in listed if (a := Address.of(found.name)) and _is_same(a, newest)}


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
