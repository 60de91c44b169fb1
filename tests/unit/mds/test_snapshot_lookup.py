# SPDX-License-Identifier: BSD-3-Clause
"""Finding a snapshot by its name, which each renewal of its lease does."""

import pytest

from gateway.mds.store import Space, seal
from gateway.mds.volumes import tree


@pytest.fixture
async def store(mds):
    mds.end_start_wait()
    await mds.client.create_volume("v", 1 << 30)
    for name in ("day10", "day2", "monday1", "day1"):
        await mds.client.create_snapshot(f"v@{name}")
    return mds.server.store


def find(txn):
    return tree.find(txn, "/v@day1", None).info.fileName


async def test_no_other_snapshot_is_read(store, monkeypatch):
    spaces, unseal = [], seal.unseal

    def counted(txn):
        with monkeypatch.context() as patch:
            patch.setattr(seal, "unseal", lambda *args: spaces.append(args[0]) or unseal(*args))
            return find(txn)

    assert await store.run(counted) == "v@day1"
    assert spaces.count(Space.SNAPSHOTS) == 1


async def test_flipped_bit_in_the_name_does_not_hide_the_snapshot(store):
    def flip_and_find(txn):
        *_, (key, value) = txn._raw.scan(Space.SNAPSHOTS)
        txn._raw.put(Space.SNAPSHOTS, key, value.replace(b"day1", b"day0"))
        return find(txn)

    assert await store.run(flip_and_find) == "v@day1"
