# SPDX-License-Identifier: BSD-3-Clause
"""Which volumes a gateway takes for lost, and reports as such."""

from types import SimpleNamespace
from typing import Any

import pytest

from gateway.errors import AccessError, BusyError, CopygateError, NotFoundError, ProtocolError
from gateway.iscsi.gateway import Gateway


async def lost(error: CopygateError, owner: str = "copygate") -> dict[str, str]:
    """What a gateway says when the metadata server answers with ``error``."""

    async def info(name: str) -> Any:
        raise error

    record = SimpleNamespace(luns=[SimpleNamespace(volume="/disk", uuid=b"1")])
    gateway = SimpleNamespace(
        _records={"iqn": ("", record)},
        _client=SimpleNamespace(info=info),
        access=SimpleNamespace(owner=owner),
    )
    return await Gateway._find_lost(gateway)  # type: ignore[arg-type]


@pytest.mark.asyncio
async def test_only_what_is_said_of_the_volume_counts_as_its_loss() -> None:
    assert "does not exist" in (await lost(NotFoundError("no")))["/disk"]
    assert "another" in (await lost(AccessError("another owner's")))["/disk"]
    for error in (BusyError("too many calls"), ProtocolError("it failed")):
        with pytest.raises(type(error)):
            await lost(error)


@pytest.mark.asyncio
async def test_a_clock_that_is_off_takes_nothing_from_root() -> None:
    with pytest.raises(AccessError):
        await lost(AccessError("the signature is too old"), owner="root")


async def test_another_volume_of_the_same_name_is_not_served() -> None:
    async def info(_name: str) -> SimpleNamespace:
        return SimpleNamespace(is_folder=False, uuid=b"2")

    for uuid, expected in ((b"1", ["/disk"]), (b"2", []), (b"", [])):
        record = SimpleNamespace(luns=[SimpleNamespace(volume="/disk", uuid=uuid)])
        gateway = SimpleNamespace(_records={"iqn": (1, record)}, _client=SimpleNamespace(info=info))
        assert list(await Gateway._find_lost(gateway)) == expected  # type: ignore[arg-type]
