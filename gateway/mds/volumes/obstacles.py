# SPDX-License-Identifier: BSD-3-Clause
"""Finds what has to be removed, and in which order, before a damaged volume can be deleted."""

import shlex
from collections.abc import Collection, Iterator

from gateway.mds.store import Transaction
from gateway.mds.volumes import moving, parents, tree
from gateway.proto import nameserver2_pb2 as ns


class Obstacles:
    """`damaged` are the IDs of the volumes that get advice of their own."""

    def __init__(self, txn: Transaction, damaged: Collection[int]) -> None:
        self._txn, self._damaged = txn, damaged
        self._levels: dict[int, int] = {}

    def clone_levels(self, file_id: int) -> int:
        """The generations of clones below a volume. A clone has fewer than its parent."""
        if file_id not in self._levels:
            self._levels[file_id] = 0
            clones = {clone for clone, _ in parents.users(self._txn, file_id)}
            self._levels[file_id] = max((1 + self.clone_levels(i) for i in clones), default=0)
        return self._levels[file_id]

    def steps(self, path: str, info: ns.FileInfo) -> Iterator[str]:
        """Each step ends in one command."""
        if moving.copy_of(self._txn, info) is not None:
            yield f"cancel its move: copygate volume move {shlex.quote(path)} --cancel"
        yield from self._of_users(info.id)
        yield from map(_unprotect, self._protected(path, info))

    def _protected(self, path: str, info: ns.FileInfo) -> list[str]:
        kept = (one for one in tree.snapshots(self._txn, info.id) if not one.deleting)
        return [f"{path}@{one.name}" for one in kept if one.protected]

    def _of_users(self, file_id: int, snapshot: int | None = None) -> Iterator[str]:
        """Clones in the recycle bin, and the snapshots of clones from before their flattening."""
        users = parents.users(self._txn, file_id, snapshot)
        others = {clone for clone, _ in users if clone not in self._damaged}
        for clone, (path, info) in sorted(tree.by_id(self._txn, others).items()):
            if info.parentId == tree.RECYCLE_BIN_ID:
                yield from self._purge(path, info)
                continue
            for one in tree.snapshots(self._txn, clone):
                if (clone, one.number) in users and not one.deleting:
                    yield from self._of_users(clone, one.number)
                    name = f"{path}@{one.name}"
                    yield from [_unprotect(name)] * one.protected
                    yield f"delete a clone's snapshot: copygate snapshot delete {shlex.quote(name)}"

    def _purge(self, path: str, info: ns.FileInfo) -> Iterator[str]:
        if info.fileStatus == ns.kFileDeleting:
            return
        name, original = shlex.quote(path), info.originalFullPathName
        if protected := self._protected(original, info):  # which only a live volume can change
            name = shlex.quote(original)
            yield f"recover a deleted clone: copygate volume recover {name} --id {info.id}"
            yield from map(_unprotect, protected)
        yield f"purge the deleted clone: copygate volume delete {name} --with-snapshots --permanent"


def _unprotect(snapshot: str) -> str:
    return f"remove a protection: copygate snapshot protect --off {shlex.quote(snapshot)}"
