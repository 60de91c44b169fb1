# SPDX-License-Identifier: BSD-3-Clause
"""Compares the store with a copy of the descriptions whose history has diverged from the store's.

That happens if an MDS with outdated metadata serves, because only chunkservers that are equally
outdated report to it. Both branches then give out the same IDs, and they cannot be merged.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from gateway.mds.rebuild.descriptions import Copy, is_settled
from gateway.mds.store import Space, Transaction, changes, parse
from gateway.mds.volumes import tree
from gateway.proto import cluster_pb2 as cl
from gateway.proto import nameserver2_pb2 as ns

Files = Mapping[int, ns.FileInfo]


@dataclass(frozen=True, slots=True)
class Fork:
    keeps_store: bool
    """The copy is the branch that is given up."""
    lost: Mapping[int, str]
    """By ID: the paths of the volumes that only that branch has."""


def find(txn: Transaction, copy: Copy, last: cl.MdsMark, votes: int) -> Fork | None:
    """None if nothing shows that the store has a change which the copy lacks.

    `last` is the store's mark. `votes` is how many more chunkservers follow the copy's branch than
    the store's. The branch with more of them remains, or else the longer one.
    """
    if is_settled(txn, copy) or changes.same_descriptions(copy.mark, last):
        return None
    ours = _by_id([value for _, value in txn.scan(Space.FILES, skip_damaged=True)])
    theirs = _by_id([value for name, value in copy.records.items() if name[0] == Space.FILES])
    counter = copy.records.get(changes.name_of(Space.COUNTERS, b"file_id"), b"")
    next_id = int.from_bytes(counter, "big")
    is_longer = last.described >= copy.mark.described and txn.count(Space.COPYSETS) > 0
    if not is_longer and not any(i in theirs or i >= next_id for i in _only_in(ours, theirs)):
        return None
    keeps_store = votes < 0 or (votes == 0 and is_longer)
    loser, winner = (theirs, ours) if keeps_store else (ours, theirs)
    return Fork(keeps_store, {i: _path(loser, loser[i]) for i in _only_in(loser, winner)})


def _by_id(values: list[bytes]) -> Files:
    return {info.id: info for info in (parse(ns.FileInfo, value) for value in values)}


def _only_in(files: Files, others: Files) -> list[int]:
    """The volumes whose IDs the other branch lacks, or has given to something else."""
    return [
        file_id
        for file_id, info in files.items()
        if info.fileType == ns.INODE_PAGEFILE
        and info.fileStatus != ns.kFileDeleting
        and not (file_id in others and _is_same(info, others[file_id]))
    ]


def _is_same(one: ns.FileInfo, other: ns.FileInfo) -> bool:
    """The copy of a move gets another UUID when the move ends."""
    may_differ = bool(one.move or other.move)
    return one.fileType == other.fileType and (one.uuid == other.uuid or may_differ)


def _path(files: Files, info: ns.FileInfo) -> str:
    parent = files.get(info.parentId)
    if parent is None or parent.id == tree.ROOT_ID:
        return f"/{info.fileName}"
    return f"{_path(files, parent)}/{info.fileName}"
