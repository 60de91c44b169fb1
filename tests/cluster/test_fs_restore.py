# SPDX-License-Identifier: BSD-3-Clause
"""A directory comes back from the trash as it was before its deletion."""

import contextlib
import os
import shutil
import sqlite3
from datetime import UTC, datetime

import pytest
from support.csi import session_of
from support.fs import Shares, needs_fuse, opened
from support.fs_model import snapshot
from support.stack import temporary_stack
from support.tools import run
from support.waiting import LIMIT_S

from gateway.base.progress import Monitor
from gateway.errors import NotFoundError
from gateway.fs import trash

pytestmark = needs_fuse

FILES = {"a", "db", "sub/b", "sub/deep/c", "z"}


@pytest.fixture(scope="module")
def shares(tmp_path_factory):
    with (
        temporary_stack(tmp_path_factory.mktemp("fs")) as stack,
        Shares(stack, 20 * LIMIT_S) as made,
        session_of(stack) as made.cluster,
    ):
        made.service().start()
        made.fs("create", "shared")
        made.point = made.mount("shared", "--cache-seconds=1")
        yield made


@pytest.fixture
def top(shares):
    return fill(shares.point / os.urandom(4).hex())


def fill(top):
    """Ends with a commit of SQLite, and without listing anything."""
    for name in sorted(FILES - {"db"}):
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).touch()
    with contextlib.closing(sqlite3.connect(top / "db")) as db, db:
        db.execute("CREATE TABLE orders AS SELECT 1")
    return top


def shell(top, script):
    run("sh", "-ec", f"cd {top.parent}; d={top.name}; {script}")


def restore(shares, path, **options):
    name = str(path.relative_to(shares.point))
    return trash.restore(shares.cluster, "shared", [name], monitor=Monitor(), **options)


def files(top):
    return {str(path.relative_to(top)) for path in top.rglob("*") if path.is_file()}


@pytest.mark.parametrize(
    "deletion",
    [
        "rm -r $d",
        "rm -r $d/*",
        "find $d -delete",
        "find $d -type f | xargs -n 1 rm",
        "for name in $d/*; do rm -r $name; done",
        "find $d -type f -exec rm {} ';' -exec ls -R $d ';'",
    ],
)
def test_earlier_deletions_are_left_out(shares, top, deletion):
    setup = "mkdir $d/build $d/empty; touch $d/.lock $d/build/x $d/empty/y $d/new; mv $d/new $d/a"
    shell(top, f"{setup}; ls $d; rm -r $d/build $d/.lock $d/empty/y; {deletion}")
    assert restore(shares, top).left_out == 5
    assert files(top) == FILES
    assert ((top / "empty").is_dir(), (top / "build").exists()) == (True, False)
    with pytest.raises(NotFoundError, match="only 5"):
        restore(shares, top)
    restore(shares, top / "build")
    restore(shares, top / ".lock")
    assert files(top) == FILES | {"build/x", ".lock"}


@pytest.mark.parametrize("earlier", [False, True])
@pytest.mark.parametrize("has_files", [False, True])
def test_empty_subdirectories_come_back(shares, has_files, earlier):
    top = shares.point / os.urandom(4).hex()
    shell(top, "mkdir -p $d/.git/branches $d/.git/refs/heads $d/z; chmod 710 $d/z")
    if has_files:
        shell(top, "mkdir -p $d/file/sub; rm -r $d/file; touch $d/file")
    before = snapshot(top)
    shell(top, "rm -r $d")
    assert restore(shares, top, earlier=earlier).directories == 6
    assert snapshot(top) == before

    shell(top, "rm -r $d")
    trash.empty(shares.cluster, "shared", [top.name])
    with pytest.raises(NotFoundError):
        restore(shares, top, earlier=earlier)


def test_process_that_wrote_the_directory_deletes_it(shares, top):
    (top / "lock").touch()
    assert top / "lock" in list(top.iterdir())
    (top / "lock").unlink()
    shutil.rmtree(top)
    restore(shares, top)
    assert files(top) == FILES


@pytest.mark.parametrize("repeated", [False, True])
def test_interrupted_deletion_is_undone(shares, top, repeated):
    with opened(top, os.O_RDONLY) as descriptor:
        for name in [entry.name for entry in os.scandir(descriptor)][:2]:
            os.unlink(name, dir_fd=descriptor)
    if repeated:
        run("rm", "-r", top)
    assert restore(shares, top).left_out == 1
    assert files(top) == FILES


@pytest.mark.parametrize("before", ["", "a"])
def test_interrupted_and_repeated_deletion_by_a_pattern_is_undone(shares, top, before):
    assert before in [*os.listdir(top), ""]  # noqa: PTH208 - the shell's listing
    if before:
        (top / before).unlink()
    with opened(top / "sub", os.O_RDONLY) as descriptor:
        os.unlink(next(iter([*os.scandir(descriptor)])).name, dir_fd=descriptor)
    shell(top, "rm -r $d/*")
    assert restore(shares, top).left_out == 1
    assert files(top) == FILES


def test_cleanup_is_not_taken_for_an_interrupted_deletion(shares, top):
    shell(top, "touch $d/x.tmp $d/sub/x.tmp; find $d -name '*.tmp' -delete; rm -r $d")
    restore(shares, top)
    assert files(top) == FILES


def test_writer_during_a_slow_deletion_does_not_split_it(shares, top):
    shell(top, "find $d -type f -exec rm {} ';' -exec touch $d/lock ';' -exec rm $d/lock ';'")
    restore(shares, top)
    assert files(top) == FILES


@pytest.mark.parametrize("second", ["rm -r $d", "rm $d/new; rmdir $d"])
def test_latest_of_two_deletions_is_undone(shares, top, second):
    shell(top, f"rm -r $d; mkdir $d; touch $d/lock; rm $d/lock; touch $d/new; {second}")
    restore(shares, top)
    assert files(top) == {"new"}


def test_single_deletions_come_back_without_the_journal(shares, top):
    shell(top, "rm $d/a; ls $d; rm $d/db")
    restore(shares, top)
    assert files(top) == FILES


def test_options_narrow_and_widen_the_choice(shares, top):
    shell(top, "rm $d/a")
    since = datetime.now(UTC)
    shell(top, "rm $d/z")
    assert restore(shares, top, since=since).restored == (f"/{top.name}/z",)
    shown = shares.stack.copygate("fs", "trash", "restore", "shared", top.name).stdout
    assert all(word in shown for word in ("restored 1", "left out 1", "--all"))
    shares.fs("trash", "restore", "shared", top.name, "--all")
    assert files(top) == FILES | {"db-journal"}
