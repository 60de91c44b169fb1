# SPDX-License-Identifier: BSD-3-Clause
"""A disk that hangs, or is much slower than the others, fails no call; it may not lead."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from chaos.shims import Shims
from support.cells import default_layout
from support.stack import Stack
from support.waiting import wait_until
from support.writer import Writer

pytestmark = pytest.mark.timeout(180)

SIZE = 1 << 30


@pytest.fixture
def slow(tmp_path: Path) -> Iterator[Path]:
    """The file that says how slow the first chunkserver's disk is (chaos/eio.c)."""
    path = tmp_path / "disk.slow"
    yield path
    path.unlink(missing_ok=True)  # or nothing ends


@pytest.fixture
def loaded(stack_factory: Callable[..., Stack], slow: Path) -> tuple[Stack, Writer]:
    """Three chunkservers, of which the first leads something, and a volume with a load."""
    # io_uring does not pass the library.
    stack = stack_factory(replicas=3, chunkserver_options=("--backend", "epoll"))
    first = stack.chunkserver
    first.stop()
    shims = Shims(slow.parent)
    first.environment |= shims.environment("", {"COPYGATE_TEST_EIO": str(slow.with_suffix(""))})
    first.start()
    stack.create_volume("disk", str(SIZE))
    writer = Writer(stack.gateway("disk").uri, default_layout(SIZE), seed=3, depth=8).start()
    for copyset in stack.copysets()[::2]:
        stack.copygate("copyset", "transfer", copyset["copyset"], "--to", "1")
    wait_until(lambda: _leads(stack) > 0, "the first chunkserver leads")
    return stack, writer


def _leads(stack: Stack) -> int:
    return int(stack.copygate_json("status")["chunkservers"][0]["leaders"])


def test_others_lead_while_a_disk_hangs(loaded: tuple[Stack, Writer], slow: Path) -> None:
    """And IO goes on: the disk hangs until it does."""
    stack, writer = loaded
    slow.touch()
    wait_until(lambda: _leads(stack) == 0, "others lead")
    before = writer.stats.acknowledged
    wait_until(lambda: writer.stats.acknowledged > before + 200, "IO goes on")
    slow.unlink()
    writer.stop()


def test_others_lead_when_a_disk_is_slower(loaded: tuple[Stack, Writer], slow: Path) -> None:
    """What it is to make durable takes 200 ms."""
    stack, writer = loaded
    slow.write_text("200\n", encoding="ascii")
    wait_until(lambda: _leads(stack) == 0, "others lead")
    slow.unlink()
    writer.stop()
