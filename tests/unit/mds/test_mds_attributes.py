# SPDX-License-Identifier: BSD-3-Clause
"""The attributes of directories."""

import pytest
from gateway.proto.attributes_pb2 import Attribute
from support.waiting import eventually

from gateway.errors import AccessError, InvalidArgumentError
from gateway.mds.store import Space


def values(**pairs):
    return [Attribute(key=key, value=value) for key, value in pairs.items()]


async def test_changes_are_made_together_and_only_as_expected(mds):
    await mds.client.create_folder("d")
    assert await mds.client.set_attributes("d", values(a=None), values(a=b"", b=b"1"))
    assert not await mds.client.set_attributes("d", values(a=None), values(c=b"2"))
    assert not await mds.client.set_attributes("d", values(a=b"", b=b"2"), values(a=None))
    assert await mds.client.set_attributes("d", values(a=b"", b=b"1"), values(a=None, c=b"3"))
    await mds.restart()
    assert await mds.client.attributes("d", keys=["a", "b", "c"]) == {"b": b"1", "c": b"3"}


async def test_pages_stay_within_the_prefix_and_the_directory(mds):
    for directory in ("d", "e"):
        await mds.client.create_folder(directory)
        await mds.client.set_attributes(directory, (), values(a=b"", b1=b"", b2=b"", c=b""))
    assert list(await mds.client.attributes("d", prefix="b", limit=1)) == ["b1"]
    assert list(await mds.client.attributes("d", prefix="b", after="b1")) == ["b2"]
    assert list(await mds.client.attributes("d", after="b2")) == ["c"]


async def test_attributes_are_deleted_with_their_directory(mds):
    await mds.client.create_folder("d")
    for number in range(200):
        await mds.client.set_attributes("d", (), values(**{f"k{number}": b"x"}))
    await mds.client.delete("d")
    await mds.client.create_folder("d")
    assert await mds.client.attributes("d") == {}

    async def is_empty():
        spaces = (Space.ATTRIBUTES, Space.PURGES)
        return not await mds.server.store.run(lambda txn: sum(map(txn.count, spaces)))

    await eventually(is_empty)
    assert (await mds.client.info("d")).is_folder


@pytest.mark.parametrize(
    ("path", "change"),
    [
        ("/", {"a": b""}),
        ("vol", {"a": b""}),
        ("d", {"": b""}),
        ("d", {"k" * 513: b""}),
        ("d", {"a": bytes(65537)}),
        ("d", dict.fromkeys("abcdefghi", b"")),
    ],
)
async def test_change_beyond_a_limit_is_refused(mds, path, change):
    await mds.client.create_folder("d")
    await mds.client.create_volume("vol", 4096)
    with pytest.raises(InvalidArgumentError):
        await mds.client.set_attributes(path, (), values(**change))
    assert await mds.client.attributes("d") == {}


async def test_another_owner_is_refused(mds):
    await mds.client.create_folder("d")
    async with mds.client_of("bob") as bob:
        with pytest.raises(AccessError):
            await bob.attributes("d")
