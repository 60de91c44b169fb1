# SPDX-License-Identifier: BSD-3-Clause
"""`fs set --stage none` directly after the damaged files were deleted."""

from types import SimpleNamespace

import pytest

from gateway.base.progress import Monitor
from gateway.fs import stage
from gateway.proto import fs_pb2 as pb


def _description(stuck, unlinked, held=0):
    totals = pb.Totals(unlinked=pb.Usage(inodes=unlinked), held=pb.Usage(inodes=held))
    return SimpleNamespace(stuck_slices=stuck, totals=totals)


@pytest.mark.parametrize(
    ("answers", "expected"),
    [
        ([_description(3, 2), _description(1, 1), _description(0, 0)], 0),
        ([_description(3, 1), _description(2, 0)], 2),
        ([_description(1, 1, held=1)], 1),
    ],
)
def test_stuck_slices_of_deleted_files_are_waited_for(answers, expected):
    link = SimpleNamespace(describe=iter(answers).__next__)
    assert stage.stuck_slices(link, Monitor(None, None, None)) == expected
