# SPDX-License-Identifier: BSD-3-Clause
"""A start that finds no space for the identity file."""

import errno
import os

import pytest

from gateway.chunkserver import full_disk, identity
from gateway.errors import NoSpaceError


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT])
async def test_start_waits_for_space_and_keeps_the_good_slot(tmp_path, monkeypatch, number):
    known = identity.Identity(tmp_path)
    first = known.draw()
    overwrite, refusals = identity._overwrite, [number] * (identity.STARTS_MAX + 1)

    def tearing(path, data, offset):
        if not refusals:
            return overwrite(path, data, offset)
        overwrite(path, b"torn", offset)
        assert list(identity.Identity(tmp_path).record.start_ids) == [first]
        raise OSError(refusals.pop(), os.strerror(number))

    monkeypatch.setattr(identity, "_overwrite", tearing)
    monkeypatch.setattr(full_disk, "RETRY_FIRST_S", 0)
    second = await full_disk.with_space(tmp_path, known.draw)
    assert list(identity.Identity(tmp_path).record.start_ids) == [first, second]


async def test_first_start_does_not_wait(tmp_path):
    def refused():
        raise NoSpaceError("no space")

    with pytest.raises(NoSpaceError):
        await full_disk.with_space(tmp_path, refused)
