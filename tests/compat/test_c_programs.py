# SPDX-License-Identifier: BSD-3-Clause
"""C sources and binaries of the latest release work with the current header and library."""

import errno
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support import cbinding
from support.stack import Stack, temporary_stack
from support.tools import run
from support.user_program import build, values

COMMON = {"size": 8 << 20, "block_size": 4096, "native": 1, "reads": 2, "errors": 0, "inflight": 0}
UNINITIALISED = int.from_bytes(b"\xa5" * 8)
COMPILERS = {
    "c99": ("cc", "-std=c99", "-O0", "-Wshadow", "-Wstrict-prototypes", "-Wmissing-prototypes"),
    "c17": ("cc", "-std=c17", "-O2"),
    "c++11": ("c++", "-std=c++11", "-O2", "-x", "c++"),
}


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stack]:
    folder = tmp_path_factory.mktemp("store")
    with temporary_stack(folder, chunkserver_options=("--wal-size", "64M")) as stack:
        stack.create_volume("v", "8M")
        stack.copygate("snapshot", "create", "v@first")
        yield stack


@pytest.mark.parametrize(
    ("header", "language"), [("2a18b7a1", "c17"), *(("current", name) for name in COMPILERS)]
)
def test_program_gets_every_field(store: Stack, tmp_path: Path, header: str, language: str) -> None:
    program = build(tmp_path, header, COMPILERS[language])
    found = values(run(program, store.mds_address, "v", "v@first").stdout)
    assert 0 < found.pop("served_requests") < UNINITIALISED
    assert found == {**COMMON, "snapshot": 1, "suspect": 0}


@pytest.fixture
def client(store: Stack) -> Iterator[Any]:
    ffi, lib = cbinding.public()
    mds = ffi.new("char[]", store.mds_address.encode())
    size = ffi.sizeof("struct cg_client_options")
    out = ffi.new("struct cg_client **")
    options = ffi.new("struct cg_client_options *", {"struct_size": size, "mds": mds})
    assert lib.cg_client_create(options, out) == 0
    yield out[0]
    lib.cg_client_destroy(out[0])


def open_volume(client: Any, flags: int) -> tuple[int, Any]:
    ffi, lib = cbinding.public()
    path = ffi.new("char[]", b"v")
    fields = {"struct_size": ffi.sizeof("struct cg_volume_options"), "path": path, "flags": flags}
    out = ffi.new("struct cg_volume **")
    options = ffi.new("struct cg_volume_options *", fields)
    return lib.cg_volume_open(client, options, out, ffi.NULL, 0), out[0]


@pytest.mark.parametrize("name", ["cg_volume_info", "cg_volume_stats"])
def test_sized_function_writes_exactly_the_given_size(client: Any, name: str) -> None:
    ffi, lib = cbinding.public()
    _, volume = open_volume(client, lib.CG_OPEN_READ_ONLY)
    known = ffi.sizeof(f"struct {name}")
    for size in (0, 8, known, known + 64):
        memory = bytearray(b"\xa5" * 512)
        out = ffi.cast(f"struct {name} *", ffi.from_buffer(memory))
        getattr(lib, f"{name}_sized")(volume, out, size)
        assert set(memory[size:]) == {0xA5}
        assert not any(memory[known:size])
        assert size == 0 or memory[size - 1] == 0


def test_read_only_and_shared_together_open_for_reading(client: Any) -> None:
    _, lib = cbinding.public()
    result, volume = open_volume(client, lib.CG_OPEN_READ_ONLY | lib.CG_OPEN_SHARED)
    assert result == 0
    assert lib.cg_trim(volume, 4096, 0) == -errno.EROFS
