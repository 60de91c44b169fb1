# SPDX-License-Identifier: BSD-3-Clause
"""Python programs and scripts written for the earlier releases work with the current one."""

import copy
import importlib
import inspect
import json
import pickle
from collections.abc import Iterator
from datetime import UTC, datetime
from importlib import metadata
from typing import Any

import pytest
from support.stack import Stack, temporary_stack

from gateway import core
from gateway.chunkserver import engine_api
from gateway.core import Client, Extent, VolumeStats
from gateway.errors import NotFoundError

# A value whose attributes differ from their defaults, its length, and one of those attributes.
TUPLES = [
    (Extent(0, 4096, False, False, True), 4, "inherited"),
    (VolumeStats(*range(14)), 13, "served_requests"),
    (engine_api.Copyset._make(range(16)), 15, "incomplete"),
    (engine_api.Stats._make(range(45)), 39, "room_bytes"),
]
each_tuple = pytest.mark.parametrize(
    ("value", "length", "added"), TUPLES, ids=[type(value).__name__ for value, *_ in TUPLES]
)


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stack]:
    folder = tmp_path_factory.mktemp("store")
    with temporary_stack(folder, chunkserver_options=("--wal-size", "64M")) as stack:
        stack.create_volume("v", "8M")
        yield stack


def test_results_unpack_as_in_46a71d0_and_keep_later_fields(store: Stack) -> None:
    with Client(store.mds_address) as client:
        with client.open_volume("v") as volume:
            volume.pwrite(b"x" * 4096, 0)
            [(offset, length, hole, zero)] = [extent] = volume.block_status(4096, 0)
            assert (offset, length, hole, zero, extent.inherited) == (0, 4096, False, False, False)
            assert len(volume.info()) == 12
            assert len(volume.stats()) == 13
            assert volume.stats().served_requests > 0
        store.copygate("snapshot", "create", "v@first")
        store.copygate("clone", "v@first", "clone")
        with client.open_volume("clone", read_only=True, shared=True) as clone:
            assert clone.block_status(4096, 0) == [Extent(0, 4096, False, False, inherited=True)]


@each_tuple
def test_tuple_has_its_first_length(value: Any, length: int, added: str) -> None:
    assert len(value) == len(value._fields) == length
    assert value == tuple(value)
    assert hash(value) == hash(tuple(value))
    for rebuilt in (type(value)(*value), type(value)._make(tuple(value))):
        assert tuple(rebuilt) == tuple(value)
        assert not getattr(rebuilt, added)
        assert rebuilt != value


@each_tuple
def test_added_field_works_as_a_field(value: Any, length: int, added: str) -> None:
    kind, expected = type(value), getattr(value, added)
    assert f"{added}={expected}" in repr(value)
    assert value._asdict()[added] == expected
    assert set(inspect.signature(kind).parameters) == set(value._asdict())
    assert getattr(value._replace(**{added: 99}), added) == 99
    copies = [
        kind(**value._asdict()),
        kind(*value._asdict().values()),
        kind._make(value),
        value._replace(),
        copy.copy(value),
        copy.deepcopy(value),
        *(pickle.loads(pickle.dumps(value, protocol)) for protocol in (0, 5)),  # noqa: S301
    ]
    for found in copies:
        assert (type(found), len(found), getattr(found, added)) == (kind, length, expected)
        assert found == value
    with pytest.raises(AttributeError):
        setattr(value, added, 0)
    with pytest.raises(TypeError):
        kind(*value, unknown=1)


def test_renamed_chunkserver_counters_keep_both_names() -> None:
    stats: Any = engine_api.Stats._make(range(45))
    assert stats.mended_blocks == stats.repaired_blocks
    assert stats._replace(copies_sending=99).snapshots_sending == 99


async def test_mds_client_works_from_its_first_module(store: Stack) -> None:
    module = importlib.import_module("gateway.mds.client")
    assert (module.DEFAULT_OWNER, module.DETAIL_KEY) == ("copygate", "copygate-detail-bin")
    async with module.MdsClient(f"127.0.0.1:{store.grpc_port}") as client:
        created = await client.create_volume("created", 1 << 20)
        assert isinstance(created, module.Volume)
        assert created in await client.list()
        with pytest.raises(NotFoundError) as caught:
            await client.info("missing")
    assert caught.value.context["code"] == "kFileNotExists"
    fields_of_46a71d0 = ("v", 3, "me", False, 4096, 0, datetime.now(UTC), 1, 0, 0, b"", "", False)
    assert module.Volume(*fields_of_46a71d0).size == 4096


@pytest.mark.parametrize(
    ("command", "status", "code"),
    [
        ("volume info missing", 3, "kFileNotExists"),
        ("volume delete missing --permanent", 3, "kFileNotExists"),
        ("volume create v 8M", 4, "kFileExists"),
        ("volume info v --owner other", 6, "kOwnerAuthFail"),
    ],
)
def test_json_error_has_the_status_code_of_the_mds(
    store: Stack, command: str, status: int, code: str
) -> None:
    done = store.copygate("--json", *command.split(), status=status)
    assert json.loads(done.stdout)["error"]["context"]["code"] == code
    assert code not in done.stderr


def test_all_components_report_the_version_of_the_package(store: Stack) -> None:
    version = metadata.version("copygate")
    assert version != "0.1.0", "46a71d0 and ae6f73d report this version"
    assert core.version() == f"copygate {version}"
    assert version in store.copygate("--version").stdout
    assert f'"copygate {version}"' in store.copygate("status", "--json", status=None).stdout
