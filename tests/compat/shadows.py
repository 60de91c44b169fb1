# SPDX-License-Identifier: BSD-3-Clause
"""A volume whose newest data is in a shadow file. A stored archive depends on its content."""

import time

from compat.workload import BLOCK, CHUNK, KIB, MIB
from support.tools import same
from support.waiting import wait_until

from gateway.api.volumes import Volumes

VOLUME = "overwritten"
SIZE = 2 * CHUNK
STEP = 256 * KIB
# The first chunk is swapped with its shadow. Too little of the second is overwritten for a swap.
OVERWRITTEN = CHUNK + 2 * MIB


def _data(word, offset):
    return f"{word} {offset:12}".encode() * (STEP // 16)


def _fill(stack, word, length):
    with Volumes(stack.session).open(VOLUME, "r+b") as file:
        for offset in range(0, length, STEP):
            file.write(_data(word, offset))
            time.sleep(0.05)  # shadows are created in the background


def write(stack):
    """Ends by killing the chunkserver, because a clean shutdown leaves no shadow files."""
    stack.create_volume(VOLUME, str(SIZE))
    _fill(stack, "old", SIZE)
    stack.chunkserver.stop()  # only blocks that a checkpoint contains can go to a shadow
    # With a larger log, no checkpoint follows the swap. The log then names a missing shadow too.
    stack.chunkserver.argv += ["--wal-size", "192M"]
    stack.chunkserver.start()
    _fill(stack, "new", OVERWRITTEN)
    wait_until(lambda: stack.chunkserver_metric("shadow_swaps_total"), "a swap")
    stack.chunkserver.kill()


def assert_in_use(directory):
    """Only a shadow file holds the last write."""
    last = _data("new", OVERWRITTEN - STEP)[:BLOCK]
    files = (path for path in directory.glob("*/**/*") if path.is_file())
    assert [file.parent.name for file in files if last in file.read_bytes()] == ["shadows"]


def compare(stack):
    """Reads every byte of the volume."""
    with Volumes(stack.session).open(VOLUME) as file:
        for offset in range(0, SIZE, STEP):
            expected = _data("new" if offset < OVERWRITTEN else "old", offset)
            assert same(file.read(STEP), expected), f"wrong data at byte {offset}"
