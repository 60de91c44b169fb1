# SPDX-License-Identifier: BSD-3-Clause
"""The end of `copygate flatten`."""

from types import SimpleNamespace

from gateway.api import clones
from gateway.base.progress import Monitor
from gateway.proto import nameserver2_pb2 as ns


def test_only_the_clone_that_was_copied_is_let_go() -> None:
    """Another one may have its name by now, and would lose what it shares with its parent."""
    sent = []

    def call(request):
        sent.append(request)
        return ns.GetFileInfoResponse(fileInfo={"id": 8, "fileType": 1, "allocatedBytes": 0})

    clones.let_go(SimpleNamespace(call=call), "/copy", 7, Monitor())  # type: ignore[arg-type]
    assert [one.fileId for one in sent if isinstance(one, ns.DetachCloneRequest)] == [7]
