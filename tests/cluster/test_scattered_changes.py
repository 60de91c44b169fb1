# SPDX-License-Identifier: BSD-3-Clause
"""Restores and flattening after many small writes, judged by the chunkserver's request counts."""

import contextlib
import os
import random
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.stack import Stack
from support.tools import same

from gateway.api.backups import Backups
from gateway.api.clones import Clones
from gateway.api.snapshots import Snapshots
from gateway.backup.repository import Repository
from gateway.backup.serve import Content
from gateway.backup.target import Target

MIB, PAGE = 1 << 20, 8192
SIZE = 8 * MIB
CHANGED = range(3 * PAGE, SIZE, 10 * PAGE)
HOLE = 5 * MIB + PAGE


@pytest.fixture(scope="module")
def stack(tmp_path_factory):
    with (
        pytest.MonkeyPatch.context() as patch,
        Stack(tmp_path_factory.mktemp("stack")) as stack,
        stack.new_session() as stack.session,
    ):
        patch.setenv("COPYGATE_LOCAL_READS", "off")
        yield stack


@contextlib.contextmanager
def opened(stack, name, **options):
    with stack.session.core() as core, core.open_volume(name, **options) as volume:
        yield volume


def filled(stack, name):
    content = bytearray(random.Random(name).randbytes(SIZE))
    stack.create_volume(name, "1G")
    with opened(stack, name) as volume:
        volume.pwrite(content, 0)
    return content


def scatter(stack, name, content):
    """Rewrites every tenth page, and trims one."""
    with opened(stack, name) as volume, ThreadPoolExecutor(16) as pool:
        for offset in CHANGED:
            content[offset : offset + PAGE] = os.urandom(PAGE)
        list(pool.map(lambda at: volume.pwrite(content[at : at + PAGE], at), CHANGED))
        volume.trim(PAGE, HOLE)
        content[HOLE : HOLE + PAGE] = bytes(PAGE)


def check(stack, name, content, holes=(HOLE,)):
    """A clone does not report its trimmed blocks as holes."""
    with opened(stack, name, read_only=True) as volume:
        assert same(volume.pread(SIZE, 0), content)
        found = [(e.offset, e.length) for e in volume.block_status(SIZE, 0) if e.hole]
        assert found == [(offset, PAGE) for offset in sorted(holes)]


def requests(stack, operation):
    return stack.chunkserver_metric(f'request_duration_seconds_count{{operation="{operation}"}}')


def backed_up(stack, name, target):
    """The content, the backups, and the piece with the changed pages."""
    content, backups = filled(stack, name), Backups(stack.session, str(target))
    backups.create(name)
    scatter(stack, name, content)
    last = backups.create(name).id
    [piece] = (p for p in Repository(Target(str(target)), None).pieces(last) if last in p.name)
    return content, backups, target / "pieces" / piece.name


def cloned(stack, name):
    content = filled(stack, f"{name}-parent")
    Snapshots(stack.session).create(f"{name}-parent@base")
    Clones(stack.session).create(f"{name}-parent@base", name)
    scatter(stack, name, content)
    return content


def test_incremental_backup_is_restored_with_large_requests(stack, tmp_path):
    content, backups, _ = backed_up(stack, "a", tmp_path)
    before = requests(stack, "write") + requests(stack, "other")
    assert backups.restore("a", "a-new").written == SIZE - PAGE
    assert requests(stack, "write") + requests(stack, "other") - before < len(CHANGED) / 4
    check(stack, "a-new", content)

    scatter(stack, "a", bytearray(SIZE))
    before = requests(stack, "read")
    assert backups.restore("a", "a", in_place=True).written == len(CHANGED) * PAGE
    assert requests(stack, "read") - before < len(CHANGED) / 4
    check(stack, "a", content)


def test_damaged_piece_of_changes_loses_only_those_pages(stack, tmp_path):
    content, backups, piece = backed_up(stack, "b", tmp_path)
    piece.write_bytes(b"short")
    lost = backups.restore("b", "b-new", skip_damaged=True).lost
    assert [(one.offset, one.length) for one in lost] == [(at, PAGE) for at in CHANGED]
    for offset in CHANGED:
        content[offset : offset + PAGE] = bytes(PAGE)
    check(stack, "b-new", content, (*CHANGED, HOLE))


def test_writes_during_a_lazy_restore_stay_and_make_damage_harmless(stack, tmp_path, monkeypatch):
    content, backups, piece = backed_up(stack, "c", tmp_path)
    piece.unlink()
    fetch = Content.piece

    def write_first(self, wanted):
        if wanted.parts[0].offset == 0:  # the restore has already found everything missing
            scatter(stack, "c-new", content)
            with opened(stack, "c-new") as volume:
                content[:PAGE] = bytes(PAGE)
                volume.trim(PAGE, 0)
        return fetch(self, wanted)

    monkeypatch.setattr(Content, "piece", write_first)
    assert not backups.restore("c", "c-new", lazy=True, streams=1).lost
    with opened(stack, "c-new", read_only=True) as volume:
        assert same(volume.pread(SIZE, 0), content)


def test_rewritten_clone_is_flattened_with_large_writes(stack):
    content, before = cloned(stack, "d"), requests(stack, "write")
    assert Clones(stack.session).flatten("d").copied == SIZE - (len(CHANGED) + 1) * PAGE
    assert requests(stack, "write") - before < len(CHANGED) / 4
    check(stack, "d", content, ())


def test_flatten_does_not_write_blocks_again_that_a_snapshot_shares(stack):
    cloned(stack, "e")
    number = Snapshots(stack.session).create("e@before").number
    Clones(stack.session).flatten("e")
    with opened(stack, "e", read_only=True) as volume:
        changed = volume.changes(number, SIZE, 0)
    assert sum(length for _, length in changed) == SIZE - (len(CHANGED) + 1) * PAGE


def test_flatten_passes_a_bad_block_of_the_clone(stack):
    content, bad = cloned(stack, "f"), CHANGED[5]
    stack.chunkserver.stop()
    [path] = (p for p in stack.folder.rglob("chunk_*") if content[bad:][:PAGE] in p.read_bytes())
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), b"damaged", file.read().find(content[bad:][:PAGE]))
    stack.chunkserver.start()
    Clones(stack.session).flatten("f")
    with opened(stack, "f") as volume:
        volume.pwrite(content[bad : bad + PAGE], bad)
    check(stack, "f", content, ())
