# SPDX-License-Identifier: BSD-3-Clause
"""A list of many exports does not wait for one round trip after another."""

import asyncio
from types import SimpleNamespace

from gateway.proto.export_pb2 import ExportEntry

from gateway.api import export_state
from gateway.errors import NotFoundError


class Mds:
    """The volume /N has N bytes, and /7 does not exist."""

    def __init__(self):
        self.waiting = self.most = 0

    async def info(self, path):
        self.waiting += 1
        self.most = max(self.most, self.waiting)
        for _ in range(1 + int(path[1:]) % 3):
            await asyncio.sleep(0)
        self.waiting -= 1
        if path == "/7":
            raise NotFoundError(path)
        return SimpleNamespace(size=int(path[1:]), is_folder=False, epoch=0)

    async def shared_state(self, _path):
        return 0, b""


def test_volumes_are_looked_up_concurrently_and_stay_with_their_exports():
    mds, names = Mds(), [[3 * n + i for i in range(n % 3)] for n in range(200)]
    entries = [ExportEntry(record={"luns": [{"volume": f"/{n}"} for n in one]}) for one in names]
    session = SimpleNamespace(run=lambda operation: asyncio.run(operation(mds)))
    found = export_state.describe(session, entries, None, [])
    sizes = [[None if n == 7 else n for n in one] for one in names]
    assert [[lun.size for lun in export.luns] for export in found] == sizes
    assert found[2].luns[1].problem
    assert 16 <= mds.most <= 64
