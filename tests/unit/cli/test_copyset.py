# SPDX-License-Identifier: BSD-3-Clause
"""Copyset IDs, and the descriptions of changes and losses."""

import pytest

from gateway.api import copysets
from gateway.errors import InvalidArgumentError
from gateway.proto import cluster_pb2 as cl


def test_id_is_text_or_a_pair():
    assert copysets.parse_id("1-4") == copysets.parse_id((1, 4)) == (1, 4)


@pytest.mark.parametrize(
    "given", ["", "4", "1-", "-4", "a-b", "1--4", "\u0661-4", "1-4294967296", (1, -4), (1, 2, 3)]
)
def test_invalid_id_is_refused(given):
    with pytest.raises(InvalidArgumentError, match="is not a copyset ID"):
        copysets.parse_id(given)


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({"remove": 1, "add": 4, "stage": "COPYING"}, "1 -> 4: copying"),
        ({"add": 4, "stage": "CREATING"}, "add 4: creating the replica"),
        ({"remove": 1, "stage": "WAITING"}, "remove 1: waiting for a leader"),
        ({"stage": "FORCING"}, "forcing the surviving replica"),
    ],
)
def test_change_names_its_chunkservers_and_stage(change, text):
    status = cl.CopysetStatus(change=change)
    assert str(copysets.describe(status).change) == text


@pytest.mark.parametrize(
    ("missing", "text"), [(None, "is unknown"), (0, "may be missing"), (7, "7 writes are missing")]
)
def test_loss_distinguishes_unknown_from_no_missing_writes(missing, text):
    assert str(copysets.Loss("1-4", 3, (1, 2), missing)).endswith(text)
