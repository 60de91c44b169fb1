# SPDX-License-Identifier: BSD-3-Clause
"""Python programs and scripts written for the latest release work with the current one."""

import inspect
import json
import pickle
from collections.abc import Iterator
from importlib import metadata

import copygate
import pytest
from support.stack import Stack, temporary_stack

from gateway import core
from gateway.core import Client


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stack]:
    folder = tmp_path_factory.mktemp("store")
    with temporary_stack(folder, chunkserver_options=("--wal-size", "64M")) as stack:
        stack.create_volume("v", "8M")
        yield stack


def test_results_unpack_as_tuples_and_have_further_attributes(store: Stack) -> None:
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
            [extent] = clone.block_status(4096, 0)
    for found in (extent, pickle.loads(pickle.dumps(extent))):  # noqa: S301
        assert (found, found.inherited) == ((0, 4096, False, False), True)


def test_annotations_of_public_methods_can_be_evaluated() -> None:
    """`inspect.signature` evaluates them, and a method hides a module of the same name."""
    for name in copygate.__all__:
        for _, method in inspect.getmembers(getattr(copygate, name), inspect.isfunction):
            assert inspect.signature(method)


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
    assert core.version() == f"copygate {version}"
    assert version in store.copygate("--version").stdout
    assert f'"copygate {version}"' in store.copygate("status", "--json", status=None).stdout
