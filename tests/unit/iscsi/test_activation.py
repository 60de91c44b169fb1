# SPDX-License-Identifier: BSD-3-Clause
"""When a standby LUN takes its volume over without a request."""

from types import SimpleNamespace

import pytest

from gateway.errors import UnavailableError
from gateway.iscsi import activation

FREE, NO_REPLY = [], UnavailableError("no reply")
IN_USE, SILENT = [SimpleNamespace(silent=False)], [SimpleNamespace(silent=True)]


async def takeovers(checks, *, partial_rollback=False):
    """The numbers of the checks that begin a takeover."""
    found, free = [], {}
    for number, writers in enumerate(checks):

        async def call(_request, reply=writers):
            if isinstance(reply, Exception):
                raise reply
            return SimpleNamespace(clientInfo=reply)

        async def info(_volume):
            return SimpleNamespace(partial_rollback=partial_rollback)

        async def take_if_free(_volume, number=number):
            found.append(number)

        client = SimpleNamespace(call=call, info=info)
        target = SimpleNamespace(standby=lambda: ["/v"], take_if_free=take_if_free)
        free = await activation.check(client, {"iqn": target}, free)
    return found


@pytest.mark.parametrize(
    ("checks", "expected"),
    [
        ([FREE, FREE, FREE, FREE], [1, 3]),
        ([IN_USE, IN_USE, IN_USE], []),
        ([FREE, IN_USE, FREE], []),
        ([FREE, NO_REPLY, FREE, FREE], [3]),
        ([IN_USE, SILENT], [1]),
        ([IN_USE, NO_REPLY, SILENT, SILENT], [3]),
        ([SILENT + IN_USE, SILENT + IN_USE], []),
    ],
)
async def test_volume_is_taken_after_two_checks_in_a_row_without_a_writer(checks, expected):
    assert await takeovers(checks) == expected


async def test_partly_rolled_back_volume_is_not_taken():
    assert await takeovers([FREE] * 3, partial_rollback=True) == []
