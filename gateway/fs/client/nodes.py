# SPDX-License-Identifier: BSD-3-Clause
"""The numbers by which the kernel knows inodes.

A file's node is its inode number. A directory has a node for each parent in which the kernel has
found it. Otherwise the kernel would have to move a directory that another mount has moved, and it
returns ESTALE or ELOOP when it cannot do that at once.
"""

import itertools
from dataclasses import dataclass

_FIRST = 1 << 62


@dataclass(slots=True)
class _Directory:
    inode: int
    parent: int
    lookups: int = 0


class Nodes:
    def __init__(self) -> None:
        self._directories: dict[int, _Directory] = {}
        self._by_place: dict[tuple[int, int], int] = {}
        self._numbers = itertools.count(_FIRST)

    def inode(self, node: int) -> int:
        return node if node < _FIRST else self._directories[node].inode

    def is_directory(self, node: int) -> bool:
        return node >= _FIRST

    def directory(self, parent: int, inode: int) -> int:
        """The node for a reply that names the directory in the node `parent`."""
        if (node := self._by_place.get((parent, inode))) is None:
            node = self._by_place[parent, inode] = next(self._numbers)
            self._directories[node] = _Directory(inode, parent)
        self._directories[node].lookups += 1
        return node

    def is_below(self, node: int, inode: int) -> bool:
        """Whether the kernel has the directory `node` in or below that of an inode."""
        for _ in self._directories:
            if (known := self._directories.get(node)) is None:
                break
            if known.inode == inode:
                return True
            node = known.parent
        return False

    def move(self, inode: int, source: int, target: int) -> None:
        """Follows a rename by this kernel."""
        if (node := self._by_place.pop((source, inode), None)) is not None:
            self._by_place[target, inode] = node
            self._directories[node].parent = target

    def retire(self, inode: int, parent: int) -> None:
        """The kernel takes the directory for deleted, and finds nothing in that node any more. If
        another mount has renamed it just before, it still exists and needs a new node."""
        self._by_place.pop((parent, inode), None)

    def forget(self, node: int, lookups: int) -> None:
        if (known := self._directories.get(node)) is not None:
            known.lookups -= lookups
            if known.lookups <= 0:
                del self._directories[node]
                if self._by_place.get((known.parent, known.inode)) == node:
                    del self._by_place[known.parent, known.inode]
