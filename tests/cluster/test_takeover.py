# SPDX-License-Identifier: BSD-3-Clause
"""A volume has one writer: who writes it takes it over, and the one before is refused."""

import errno

import pytest
from support.cells import default_layout
from support.libnbd import close, connect, nbd
from support.stack import Stack
from support.tools import run, same
from support.waiting import wait_until
from support.writer import Mix, Writer

pytestmark = pytest.mark.shared_stack

REFUSED = (errno.EIO, errno.ESHUTDOWN, errno.EPERM)


def test_second_writer_takes_over_and_the_first_is_refused(stack: Stack, door: str) -> None:
    """Late writes, zeroes and trims of the first fail; its data stays; the second may write."""
    stack.create_volume("disk", "1G")
    first = connect(stack.gateway("disk", door=door).uri)
    first.pwrite(b"first" * 1000, 4096)
    second = connect(stack.gateway("disk", door=door).uri)
    assert same(second.pread(5000, 4096), b"first" * 1000)
    second.pwrite(b"second", 0)
    for late in (
        lambda: first.pwrite(b"late", 4096),
        lambda: first.zero(4096, 4096),
        lambda: first.trim(1 << 20, 0),
    ):
        with pytest.raises(nbd.Error) as refused:
            late()
        assert refused.value.errnum in REFUSED
    assert same(second.pread(5000, 4096), b"first" * 1000)
    assert same(second.pread(6, 0), b"second")
    second.pwrite(b"still mine", 8192)
    assert same(second.pread(10, 8192), b"still mine")
    close(second)


def test_fenced_reader_never_sees_old_data(stack: Stack, door: str) -> None:
    """A read of the first after the second's write fails, or returns what the second wrote."""
    stack.create_volume("disk", "1G")
    first = connect(stack.gateway("disk", door=door).uri)
    first.pwrite(b"old" * 1000, 4096)
    assert same(first.pread(3000, 4096), b"old" * 1000)
    second = connect(stack.gateway("disk", door=door).uri)
    for number in range(20):
        data = b"%04d" % number * 1000
        second.pwrite(data, 4096)
        try:
            assert same(first.pread(4000, 4096), data)
        except nbd.Error as error:
            assert error.errnum in REFUSED
    close(second)


def test_late_writes_into_a_segment_that_was_never_allocated_are_refused(stack: Stack) -> None:
    """The fenced client cannot allocate either."""
    stack.create_volume("disk", "3G")
    first = connect(stack.gateway("disk").uri)
    first.pwrite(b"x", 0)
    second = connect(stack.gateway("disk").uri)
    second.pwrite(b"y", 1)
    with pytest.raises(nbd.Error) as refused:
        first.pwrite(b"late", 2 << 30)
    assert refused.value.errnum in REFUSED
    assert same(second.pread(4, 2 << 30), bytes(4))
    close(second)


@pytest.mark.timeout(120)
def test_takeover_under_load_keeps_every_acknowledged_write(stack: Stack, door: str) -> None:
    """Many requests are in flight when the second one looks, and when it writes."""
    size = 3 << 30
    stack.create_volume("disk", str(size))
    layout = default_layout(size)
    gateway = stack.gateway("disk", door=door)
    writer = Writer(gateway.uri, layout, seed=3, mix=Mix(read=0), stop_on_error=False).start()
    wait_until(lambda: writer.stats.acknowledged > 500, "load")
    successor = stack.gateway("disk", door=door)
    reader = connect(successor.uri)
    before_looking = writer.stats.acknowledged
    for first, n in layout.runs(256):
        reader.pread(n * 4096, layout.offset(first))
    wait_until(lambda: writer.stats.acknowledged > before_looking + 100, "more load")
    assert not writer.stats.errors
    reader.pwrite(b"mine", 200 << 20)
    wait_until(lambda: bool(writer.stats.errors), "the first writer's refusal")
    writer.check()
    assert {error for _, error, _ in writer.stats.errors} <= set(REFUSED)
    # A little longer: now that everything is refused, nothing may change under the successor.
    before = [reader.pread(n * 4096, layout.offset(first)) for first, n in layout.runs(256)]
    acknowledged = writer.stats.acknowledged
    wait_until(lambda: len(writer.stats.errors) > 200, "more refusals")
    assert writer.stats.acknowledged == acknowledged
    after = [reader.pread(n * 4096, layout.offset(first)) for first, n in layout.runs(256)]
    assert all(map(same, before, after, strict=True))
    close(reader)
    writer.pause()
    writer.switch(successor.uri)
    writer.stop()


def test_looking_at_a_volume_does_not_take_it_away(stack: Stack, door: str) -> None:
    """What people and backup tools ask of a second gateway; it sees each write at once."""
    stack.create_volume("disk", "3G")
    writer = connect(stack.gateway("disk", door=door).uri)
    other = stack.gateway("disk", door=door)
    reader = connect(other.uri)
    for number in range(1, 10):
        # Also where nothing was, and where the reader has seen that nothing was.
        place = (number % 3 << 30) + number * 4096
        assert same(reader.pread(4096, place), bytes(4096))
        writer.pwrite(bytes([number]) * 4096, place)
        run("nbdinfo", "--map", other.uri)
        assert same(reader.pread(4096, place), bytes([number]) * 4096)
    writer.pwrite(b"end", 0)
    close(reader)
    close(writer)


def test_who_opened_it_later_and_writes_is_not_overruled_by_a_sleeper(
    stack: Stack, door: str
) -> None:
    """A client that never wrote wakes up; one that connects now may write."""
    stack.create_volume("disk", "1G")
    old = stack.gateway("disk", door=door)
    sleeper = connect(old.uri)
    assert same(sleeper.pread(4, 0), bytes(4))
    owner = connect(stack.gateway("disk", door=door).uri)
    owner.pwrite(b"mine", 0)
    assert same(sleeper.pread(4, 0), b"mine")
    newcomer = connect(old.uri)
    owner.pwrite(b"ours", 0)
    newcomer.pwrite(b"taken", 512)
    with pytest.raises(nbd.Error):
        owner.pwrite(b"late", 0)
    close(newcomer)
    close(sleeper)

    sleeper = connect(old.uri)
    owner = connect(stack.gateway("disk", door=door).uri)
    owner.pwrite(b"again", 0)
    with pytest.raises(nbd.Error) as refused:
        sleeper.pwrite(b"late", 0)
    assert refused.value.errnum in REFUSED
    owner.pwrite(b"still", 0)
    assert same(owner.pread(5, 0), b"still")
    close(owner)


def test_reopening_by_the_first_takes_the_volume_back(stack: Stack) -> None:
    """Ownership follows the newest opening, as often as it changes."""
    stack.create_volume("disk", "1G")
    handles = []
    for number in range(4):
        handle = connect(stack.gateway("disk").uri)
        handle.pwrite(bytes([number]) * 512, number * 512)
        handles.append(handle)
    for handle in handles[:-1]:
        with pytest.raises(nbd.Error):
            handle.pwrite(b"late", 0)
    expected = b"".join(bytes([number]) * 512 for number in range(4))
    assert handles[-1].pread(2048, 0) == expected
    close(handles[-1])
