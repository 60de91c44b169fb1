# SPDX-License-Identifier: BSD-3-Clause
"""The volume index when a commit fails."""

import sqlite3

import pytest

from gateway.errors import CopygateError
from gateway.mds.store import Space
from gateway.mds.volumes.search import VolumeIndex
from gateway.proto import web_pb2 as web


async def test_index_forgets_changes_that_were_rolled_back(mds, monkeypatch):
    find = VolumeIndex.find

    def find_in_a_failing_commit(index, txn, *arguments, **options):
        for key in dict(txn.scan(Space.FILES)):
            txn.delete(Space.FILES, key)
        find(index, txn, *arguments, **options)
        raise sqlite3.OperationalError("database is locked")

    await mds.client.create_volume("/kept", 1 << 30)
    with monkeypatch.context() as patch, pytest.raises(CopygateError):
        patch.setattr(VolumeIndex, "find", find_in_a_failing_commit)
        await mds.client.call(web.FindVolumesRequest(sort="path", limit=10))
    page = await mds.client.call(web.FindVolumesRequest(sort="path", limit=10))
    assert [volume.fileName for volume in page.volumes] == ["/kept"]
