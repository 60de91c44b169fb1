# SPDX-License-Identifier: BSD-3-Clause
"""The service alone must judge a rename as Linux does, because a kernel's view can be outdated."""

import ctypes
import itertools
import os
import stat
from functools import partial

import pytest

from gateway.fs.layout import ROOT
from gateway.fs.service import entries, namespace, reservations, systems
from gateway.fs.service.tree import Tree
from gateway.mds.store import Space, u64
from gateway.mds.store.sqlite import SqliteStore
from gateway.proto import fs_pb2 as pb

DIRECTORIES = ["a", "a/a", "a/a/a", "b", "c"]
FILES = ["b/x", "y"]
LINK = "z"
"""A second name of the last file."""
PATHS = [*DIRECTORIES, *FILES, LINK, "new", "a/a/a/new"]
NUMBERS = {path: number for number, path in enumerate(["", *DIRECTORIES, *FILES], ROOT)}
NO_REPLACE, EXCHANGE, AT_FDCWD = 1, 2, -100


def at(path):
    parent, _, name = path.rpartition("/")
    return pb.Name(parent=NUMBERS[parent], name=name.encode())


def rename_in_service(txn, name, source, target, flags):
    """Returns the number of each path afterwards, or None if the rename is refused."""
    tree = Tree(txn, systems.create(txn, pb.FileSystem(name=name)), session=1)
    ready = pb.FileSystem(uuid=tree.system.uuid, state=pb.FileSystem.READY)
    systems.configure(tree, pb.Configure(values=ready, fields=["state"]))
    tree.put(Space.FS_SESSIONS, u64(1), pb.Session(id=1).SerializeToString())
    reservations.reserve(tree, pb.Reserve(inodes=True))
    for path in (*DIRECTORIES, *FILES):
        inode = pb.Inode(id=NUMBERS[path], mode=stat.S_IFREG if path in FILES else stat.S_IFDIR)
        namespace.create(tree, pb.Create(at=at(path), inode=inode))
    namespace.link(tree, pb.Link(at=at(LINK), inode=NUMBERS[FILES[-1]]))
    options = {"no_replace": flags == NO_REPLACE, "exchange": flags == EXCHANGE}
    try:
        namespace.rename(tree, pb.Rename(source=at(source), target=at(target), **options))
    except OSError:
        return None

    def walk(number, prefix):
        for key, value in list(tree.scan(Space.FS_ENTRIES, u64(number))):
            path, child = prefix + key.decode(), entries.child(tree, value).id
            yield path, child
            yield from walk(child, f"{path}/")

    return dict(walk(ROOT, ""))


def rename_in_linux(root, source, target, flags):
    for path in ("", *DIRECTORIES):
        (root / path).mkdir()
    for path in FILES:
        (root / path).touch()
    os.link(root / FILES[-1], root / LINK)
    numbers = {(root / path).stat().st_ino: number for path, number in NUMBERS.items()}
    old, new = bytes(root / source), bytes(root / target)
    if ctypes.CDLL(None).renameat2(AT_FDCWD, old, AT_FDCWD, new, flags):
        return None
    return {str(path.relative_to(root)): numbers[path.stat().st_ino] for path in root.rglob("*")}


@pytest.mark.parametrize("flags", [0, NO_REPLACE, EXCHANGE])
async def test_each_rename_has_the_result_that_it_has_in_linux(tmp_path, flags):
    store = await SqliteStore.open(tmp_path / "store.sqlite")
    try:
        for number, (source, target) in enumerate(itertools.product(PATHS, repeat=2)):
            rename = {"source": source, "target": target, "flags": flags}
            found = await store.run(partial(rename_in_service, name=str(number), **rename))
            assert found == rename_in_linux(tmp_path / str(number), **rename), rename
    finally:
        await store.close()
