# SPDX-License-Identifier: BSD-3-Clause
"""The operations campaign's model accepts what a reader may see, and nothing else."""

import contextlib
import io
import itertools

import pytest
from chaos.operations.content import BLOCK, DAMAGED, Image, ProblemError, decode, store
from chaos.operations.history import History, check_together

SIZE = 4 * BLOCK


def possible(window, number=0):
    """The tags up to 4 that the window accepts in the only written block."""
    found = set()
    for tag in range(5):
        with contextlib.suppress(ProblemError):
            window.check(Image(SIZE, {number: tag} if tag else {}), "volume")
            found.add(tag)
    return found


def now(history):
    with history.watch() as window:
        return possible(window)


def test_completed_write_replaces_the_old_data():
    history = History(Image(SIZE, {0: 1}))
    with history.watch() as before, history.change({0: 2}):
        assert now(history) == {1, 2}
    with history.change({0: 3}):
        pass
    assert (possible(before), now(history), possible(history.lifetime)) == ({1, 2}, {3}, {1, 2, 3})


@pytest.mark.parametrize(("refused", "expected"), [(False, {1, 2}), (True, {1})])
def test_failed_write_may_have_happened_unless_it_was_refused(refused, expected):
    history = History(Image(SIZE, {0: 1}))
    with contextlib.suppress(OSError), history.change({0: 2}) as change:
        change.refused = refused
        raise OSError
    assert now(history) == expected


def test_either_of_an_overlapping_write_and_rollback_may_be_the_last():
    history = History(Image(SIZE, {0: 1}))
    with history.change({}, whole=True), history.change({0: 2}):
        pass
    assert now(history) == {0, 2}


def states(window):
    """The tags of the blocks 0 and 2 that the window accepts together."""
    found = set()
    for first, second in itertools.product(range(7), repeat=2):
        with contextlib.suppress(ProblemError):
            window.check(Image(SIZE, {0: first, 2: second}), "snapshot")
            found.add((first, second))
    return found


def interrupt_rewrite(history, **options):
    with contextlib.suppress(OSError), history.change({0: 3, 2: 4}, whole=True, **options):
        raise OSError


def test_state_has_no_write_without_the_earlier_ones():
    history = History(Image(SIZE, {0: 1, 2: 2}))
    with history.change({2: 3}):
        pass
    with history.change({0: 4, 2: 5}):
        pass
    assert states(history.lifetime) == {(1, 2), (1, 3), (4, 3), (4, 5)}


def test_state_has_all_or_nothing_of_an_interrupted_rewrite():
    history = History(Image(SIZE, {0: 1, 2: 2}))
    interrupt_rewrite(history)
    with history.watch() as window:
        window.check_blocks(Image(SIZE, {0: 1, 2: 4}), "mix")
        assert states(window) == {(1, 2), (3, 4)}
        with pytest.raises(ProblemError, match="mix of states"):
            window.check_read(Image(SIZE, {0: 1, 2: 4}), "volume")


def test_mix_is_a_state_only_after_it_is_accepted():
    history = History(Image(SIZE, {0: 1, 2: 2}))
    with history.watch() as before:
        interrupt_rewrite(history, erases=True)
    with history.accept():
        pass
    with history.change({0: 5}):
        pass
    with history.watch() as after:
        assert states(after) == {(5, 0), (5, 2), (5, 4)}
    assert states(before) == {(1, 2), (3, 4)}


def test_reader_may_see_blocks_of_different_times_only_during_writes():
    history = History(Image(SIZE, {0: 1, 2: 2}))
    with history.watch() as window, history.change({0: 3, 2: 4}):
        window.check_read(Image(SIZE, {0: 1, 2: 4}), "volume")
        assert (1, 4) not in states(window)


def test_members_of_a_group_must_show_the_same_time():
    data, log = History(Image(SIZE)), History(Image(SIZE))
    with data.watch() as of_data, log.watch() as of_log:
        with log.change({0: 1}):
            pass
        with data.change({0: 2}):
            pass
    check_together([(of_data, Image(SIZE)), (of_log, Image(SIZE, {0: 1}))], "group")
    with pytest.raises(ProblemError, match="mix of states"):
        check_together([(of_data, Image(SIZE, {0: 2})), (of_log, Image(SIZE))], "group")


def test_wrong_size_is_found():
    with pytest.raises(ProblemError, match="bytes"):
        History(Image(SIZE)).lifetime.check(Image(SIZE - BLOCK), "volume")


def test_changed_byte_is_found():
    file = io.BytesIO(bytes(SIZE))
    store(file, {0: 5, 1: 6, 3: 7})
    file.getbuffer()[BLOCK + 100] ^= 1
    file.seek(0)
    assert decode(file) == Image(SIZE, {0: 5, 1: DAMAGED, 3: 7})
