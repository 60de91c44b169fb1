# SPDX-License-Identifier: BSD-3-Clause
"""The end of `copygate flatten`."""

from gateway.api import clones
from gateway.base.progress import Monitor
from gateway.base.session import Session
from gateway.client.mds import MdsClient
from gateway.client.servers import Servers
from gateway.proto import nameserver2_pb2 as ns


def test_only_the_clone_that_was_copied_is_let_go(monkeypatch, tmp_path) -> None:
    """Another one may have its name by now, and would lose what it shares with its parent."""
    sent = []

    async def call(_, request):
        sent.append(request)
        return ns.GetFileInfoResponse(fileInfo={"id": 8, "fileType": 1, "allocatedBytes": 0})

    async def probe(*_):
        return True

    monkeypatch.setattr(MdsClient, "_call", call)
    monkeypatch.setattr(Servers, "probe", probe)
    with Session(f"unix:{tmp_path}/none", identity="none") as session:
        clones.let_go(session, "/copy", 7, Monitor())
    assert [one.fileId for one in sent if isinstance(one, ns.DetachCloneRequest)] == [7]
