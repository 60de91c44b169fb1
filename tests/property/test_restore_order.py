# SPDX-License-Identifier: BSD-3-Clause
"""Restores and flattening write in the volume's order, with few requests and bounded memory."""

import random
import threading
import weakref
from collections import Counter

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from gateway.api import clones
from gateway.backup import assemble, layout
from gateway.backup.layout import Piece
from gateway.base.progress import Monitor
from gateway.errors import OperationCancelledError

PIECE, SIZE, STREAMS = 64, 64 * 200, 2


class Content(bytearray):
    """Unlike bytes, it can have a weak reference."""


class History:
    """A volume with a hole, after rounds of single-byte changes, each with a backup."""

    def __init__(self, rounds):
        pick = random.Random(rounds)
        self.volume, self.objects, self.pieces = bytearray(SIZE), {}, []
        self.fetched, self.writes, self.restored = Counter(), [], bytearray(SIZE)
        self.alive, self.most_alive = weakref.WeakValueDictionary(), 0
        changed = [(0, SIZE // 2 - 7), (SIZE // 2 + 3 * PIECE, SIZE // 2 - 3 * PIECE)]
        self.data = changed
        offsets = [at for offset, length in changed for at in range(offset, offset + length)]
        for _ in range(1 + rounds):
            for offset, length in changed:
                self.volume[offset : offset + length] = pick.choices(range(1, 256), k=length)
            self.pieces, worn = layout.without(self.pieces, changed)
            for parts in layout.cut(sorted(changed + worn), PIECE):
                name = str(len(self.objects))
                self.objects[name] = b"".join(self.volume[at : at + n] for at, n, _ in parts)
                self.pieces.append(Piece(name, 1, len(self.objects[name]), parts))
            changed = [(at, 1) for at in sorted(pick.sample(offsets, PIECE))]

    def fetch(self, piece):
        self.fetched[piece.name] += 1
        self.alive[piece.name] = content = Content(self.objects[piece.name])
        self.most_alive = max(self.most_alive, len(self.alive))
        return content

    def write(self, data, offset):
        self.writes.append(offset)
        self.restored[offset : offset + len(data)] = data
        return len(data)

    def restore(self, fetch=None, monitor=None):
        return assemble.restore(
            self.pieces, fetch or self.fetch, self.write, streams=STREAMS,
            monitor=monitor or Monitor(),
        )  # fmt: skip


@pytest.fixture(autouse=True)
def small(monkeypatch):
    monkeypatch.setattr(assemble, "WINDOW", PIECE)
    monkeypatch.setattr(assemble, "HELD_MAX", 16 * PIECE)


@pytest.mark.parametrize("rounds", [0, 1, 12])
def test_each_window_with_data_is_one_write(rounds):
    history = History(rounds)
    assert history.restore() == sum(length for _, length in history.data)
    assert history.restored == history.volume
    assert len(history.writes) == SIZE // PIECE - 3


def test_long_history_takes_one_fetch_of_each_piece_and_bounded_memory():
    history, shown = History(50), []
    assert history.restore(monitor=Monitor(shown.append)) == assemble.size(history.pieces)
    assert history.restored == history.volume
    assert history.fetched == Counter(piece.name for piece in history.pieces)
    assert history.most_alive < 16 + 12 * STREAMS < 50
    assert len(history.writes) < sum(len(piece.parts) for piece in history.pieces)
    assert [one.done for one in shown] == sorted(one.done for one in shown)
    assert shown[-1].done == 100


def test_piece_that_is_left_out_costs_only_its_own_parts():
    history = History(3)
    lost = history.pieces[-1]
    history.restore(lambda piece: None if piece is lost else history.fetch(piece))
    for offset, length, _ in lost.parts:
        history.volume[offset : offset + length] = bytes(length)
    assert history.restored == history.volume


def test_cancelled_restore_stops_fetching_and_leaves_no_thread():
    history, cancel, threads = History(3), threading.Event(), set(threading.enumerate())
    with pytest.raises(OperationCancelledError):
        history.restore(monitor=Monitor(lambda _: cancel.set(), cancel))
    assert len(history.fetched) < len(history.pieces) // 2
    assert set(threading.enumerate()) <= threads


@given(st.lists(st.tuples(st.sampled_from("\0oi"), st.integers(1, 40))), st.integers(0, 8))
@example([("i", 2), ("\0", 1), ("i", 1), ("o", 2), ("i", 200), ("o", 3), ("i", 1)], 2)
def test_flatten_writes_all_inherited_data_and_no_hole(runs, gap_max):
    """A block is a hole, the clone's own data, or inherited."""
    block, kinds, inherited = clones.PIECE // 128, "", []
    for kind, count in runs:
        if kind == "i":
            inherited.append((len(kinds) * block, count * block))
        kinds += kind * count
    volume, written = b"".join(kind.encode() * block for kind in kinds), []
    for window in clones.windows(inherited, gap_max * block):
        assert window[0][0] // clones.PIECE == (sum(window[-1]) - 1) // clones.PIECE
        for data, offset in clones.writes(window, volume[window[0][0] : sum(window[-1])]):
            assert volume.startswith(data, offset)
            written += range(offset // block, (offset + len(data)) // block)
    assert [at for at in written if kinds[at] != "o"] == [
        at for at, kind in enumerate(kinds) if kind == "i"
    ]
    assert "o" * (gap_max + 1) not in "".join(kinds[at] for at in written)
