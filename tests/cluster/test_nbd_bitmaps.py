# SPDX-License-Identifier: BSD-3-Clause
"""What has changed since a snapshot, as backup programs ask for it over NBD."""

import asyncio
import json
import struct
from collections.abc import Iterator
from typing import Any
from urllib.parse import parse_qs, urlparse

import pytest
from support import rawnbd
from support.libnbd import close, connect, nbd
from support.stack import Stack
from support.tools import copygate, run
from support.up import Up
from support.waiting import wait_until

from gateway.client.mds import MdsClient
from gateway.core import Client
from gateway.mds.volumes.snapshot_room import SNAPSHOTS_MAX

MIB = 1 << 20
MONDAY, TUESDAY = "qemu:dirty-bitmap:monday", "qemu:dirty-bitmap:tuesday"


@pytest.fixture(scope="module")
def uri(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Of a volume with data at 0 and 20 MiB; written since monday at 20 MiB and, since tuesday, at
    40 MiB."""
    with Up(tmp_path_factory.mktemp("up")) as up:
        where = ("--mds", up.ready["mds"], "--mds-grpc", up.ready["mds_grpc"])
        with Client(up.ready["mds"]) as client, client.open_volume("disk") as volume:
            volume.pwrite(b"a" * MIB, 0)
            volume.pwrite(b"a" * MIB, 20 * MIB)
            copygate(*where, "snapshot", "create", "disk@monday")
            volume.pwrite(b"b" * 8192, 20 * MIB + 4096)
            copygate(*where, "snapshot", "create", "disk@tuesday")
            volume.pwrite(b"c" * 4096, 40 * MIB)
        yield up.uri


def dirty(uri: str, context: str) -> list[tuple[int, int]]:
    """Offset and length of what nbdinfo calls dirty."""
    found = json.loads(run("nbdinfo", "--json", f"--map={context}", uri).stdout)
    return [(part["offset"], part["length"]) for part in found if part["type"] == 1]


def test_nbdinfo_maps_what_has_changed_since_a_snapshot(uri: str) -> None:
    assert dirty(uri, MONDAY) == [(20 * MIB + 4096, 8192), (40 * MIB, 4096)]
    assert dirty(uri, TUESDAY) == [(40 * MIB, 4096)]
    at_tuesday = uri.replace("disk", "disk@tuesday", 1)
    assert dirty(at_tuesday, MONDAY) == [(20 * MIB + 4096, 8192)]


def test_a_snapshot_that_is_not_there_has_no_bitmap(uri: str) -> None:
    done = run("nbdinfo", "--map=qemu:dirty-bitmap:never", uri, status=None)
    assert done.returncode != 0
    assert "qemu:dirty-bitmap:never" in done.stderr


def test_qemu_img_maps_it(uri: str) -> None:
    socket = parse_qs(urlparse(uri).query)["socket"][0]
    image = f"driver=nbd,server.type=unix,server.path={socket},export=disk,x-dirty-bitmap={MONDAY}"
    done = run("qemu-img", "map", "--output=json", "--image-opts", image)
    # As qemu has it, what is dirty is what has no data.
    found = [(p["start"], p["length"]) for p in json.loads(done.stdout) if not p["data"]]
    assert found == [(20 * MIB + 4096, 8192), (40 * MIB, 4096)]


def test_it_is_told_together_with_what_is_allocated(uri: str) -> None:
    """As virtnbdbackup asks."""
    handle = nbd.NBD()
    handle.add_meta_context(nbd.CONTEXT_BASE_ALLOCATION)
    handle.add_meta_context(MONDAY)
    handle.set_uri_allow_local_file(True)
    handle.connect_uri(uri)
    told: dict[str, Any] = {}

    def extents(context: str, offset: int, entries: list[int], error: Any) -> int:
        told[context] = offset, list(zip(entries[::2], entries[1::2], strict=True))
        return 0

    handle.block_status(2 * MIB, 20 * MIB, extents)
    close(handle)
    assert told == {
        "base:allocation": (20 * MIB, [(MIB, 0), (MIB, 3)]),
        MONDAY: (20 * MIB, [(4096, 0), (8192, 1), (2 * MIB - 3 * 4096, 0)]),
    }


def contexts(option: int, name: str) -> bytes:
    """An option that is about one metadata context of the volume."""
    names = rawnbd.text(b"disk") + struct.pack(">I", 1) + rawnbd.text(name.encode())
    return rawnbd.option(option, names)


@pytest.mark.parametrize("other", [TUESDAY, "qemu:dirty-bitmap:never"])
def test_to_ask_for_another_one_changes_nothing_that_was_chosen(uri: str, other: str) -> None:
    client = rawnbd.Raw(parse_qs(urlparse(uri).query)["socket"][0])
    client.go(
        "disk",
        rawnbd.option(rawnbd.STRUCTURED_REPLY),
        contexts(rawnbd.SET_META_CONTEXT, MONDAY),
        contexts(rawnbd.LIST_META_CONTEXT, other),
    )
    client.send(rawnbd.request(rawnbd.BLOCK_STATUS, 0, 64 * MIB))
    length = struct.unpack(">IHHQI", client.receive(20))[-1]
    found = struct.unpack(f">{length // 4}I", client.receive(length))[1:]
    changed = [size for size, flags in zip(found[::2], found[1::2], strict=True) if flags == 1]
    assert changed == [8192, 4096]
    client.close()


def negotiate(uri: str, *queries: str) -> nbd.NBD:
    """A handle that has not chosen its export yet."""
    handle = nbd.NBD()
    handle.set_opt_mode(True)
    handle.set_uri_allow_local_file(True)
    handle.connect_uri(uri)
    for query in queries:
        handle.add_meta_context(query)
    return handle


def listed(handle: nbd.NBD) -> list[str]:
    names: list[str] = []
    handle.opt_list_meta_context(names.append)
    return names


def status(handle: nbd.NBD, length: int, offset: int, flags: int = 0) -> dict[str, list[int]]:
    """For each context, the lengths and flags of its extents, alternating."""
    found: dict[str, list[int]] = {}
    handle.block_status(
        length, offset, lambda name, _, entries, error: found.update({name: entries}), flags
    )
    return found


def test_nbdinfo_lists_the_bitmaps(uri: str) -> None:
    for options in ((), ("--list",)):
        (export,) = json.loads(run("nbdinfo", "--json", *options, uri).stdout)["exports"]
        assert sorted(export["contexts"]) == ["base:allocation", MONDAY, TUESDAY]


@pytest.mark.parametrize(
    ("export", "queries", "expected"),
    [
        ("disk", (), ["base:allocation", MONDAY, TUESDAY]),
        ("disk", ("qemu:",), [MONDAY, TUESDAY]),
        ("disk", ("qemu:dirty-bitmap:", MONDAY), [MONDAY, TUESDAY]),
        ("disk", (TUESDAY, "qemu:dirty-bitmap:never", "base:"), ["base:allocation", TUESDAY]),
        ("disk", ("qemu:allocation-depth", "other:"), []),
        ("disk@monday", ("qemu:",), [MONDAY]),
        ("disk@never", ("qemu:",), []),
        ("absent", ("qemu:",), []),
    ],
)
def test_listing_has_the_contexts_that_match_a_query(
    uri: str, export: str, queries: tuple[str, ...], expected: list[str]
) -> None:
    handle = negotiate(uri.replace("disk", export, 1), *queries)
    assert listed(handle) == expected
    handle.opt_abort()


def test_every_requested_bitmap_is_granted_and_answered(uri: str) -> None:
    handle = negotiate(uri, "qemu:dirty-bitmap:never", TUESDAY, "base:allocation", MONDAY, TUESDAY)
    handle.opt_go()
    assert status(handle, 2 * MIB, 20 * MIB) == {
        "base:allocation": [MIB, 0, MIB, 3],
        MONDAY: [4096, 0, 8192, 1, 2 * MIB - 3 * 4096, 0],
        TUESDAY: [2 * MIB, 0],
    }
    assert status(handle, 2 * MIB, 20 * MIB, nbd.CMD_FLAG_REQ_ONE) == {
        "base:allocation": [MIB, 0],
        MONDAY: [4096, 0],
        TUESDAY: [2 * MIB, 0],
    }
    close(handle)


def test_snapshot_export_has_no_bitmap_of_a_newer_snapshot(uri: str) -> None:
    handle = negotiate(uri.replace("disk", "disk@monday", 1), TUESDAY, MONDAY)
    handle.opt_go()
    assert status(handle, 64 * MIB, 0) == {MONDAY: [64 * MIB, 0]}
    close(handle)


def test_each_bitmap_has_its_own_chunk_with_extended_headers(uri: str) -> None:
    names = b"".join(rawnbd.text(name.encode()) for name in (MONDAY, TUESDAY))
    selection = rawnbd.text(b"disk") + struct.pack(">I", 2) + names
    client = rawnbd.Raw(parse_qs(urlparse(uri).query)["socket"][0])
    client.go(
        "disk",
        rawnbd.option(rawnbd.EXTENDED_HEADERS),
        rawnbd.option(rawnbd.SET_META_CONTEXT, selection),
    )
    client.send(rawnbd.extended(rawnbd.BLOCK_STATUS, 20 * MIB + 4096, 8192))
    chunks = []
    for _ in range(2):
        _magic, done, *_, length = struct.unpack(">IHHQQQ", client.receive(32))
        chunks.append((done, *struct.unpack(">IIQQ", client.receive(length))))
    # The DONE flag, the context id, the count of extents, and the extent's length and flags.
    assert chunks == [(0, 2, 1, 8192, 1), (1, 3, 1, 8192, 0)]
    client.close()


def test_all_bitmaps_are_answered_for_the_most_snapshots(stack: Stack) -> None:
    """Each snapshot precedes one write, so the oldest bitmaps need several requests."""
    stack.create_volume("disk", "1G")
    uri = stack.gateway("disk").uri
    writer = connect(uri)
    names = [f"qemu:dirty-bitmap:s{number}" for number in range(SNAPSHOTS_MAX)]

    async def fill() -> None:
        async with MdsClient(f"127.0.0.1:{stack.grpc_port}") as mds:
            for number in range(SNAPSHOTS_MAX):
                await mds.create_snapshot(f"/disk@s{number}")
                writer.pwrite(b"x" * 4096, number * 8192)

    asyncio.run(fill())
    lister = negotiate(uri, *names)
    assert listed(lister) == names
    lister.opt_abort()
    handle = negotiate(uri, *names)
    handle.opt_go()
    assert all(map(handle.can_meta_context, names))
    found = status(handle, 8192 * SNAPSHOTS_MAX, 0)
    assert list(found) == names
    for number, name in enumerate(names):
        expected = [4096, 1, 4096, 0] * (SNAPSHOTS_MAX - number)
        expected = [number * 8192, 0, *expected] if number else expected
        assert len(found[name]) >= min(len(expected), 64)
        assert found[name] == expected[: len(found[name])]
    close(handle)
    close(writer)


def test_snapshot_is_held_only_while_its_bitmap_is_selected(stack: Stack) -> None:
    stack.create_volume("disk", "1G")
    for name in ("monday", "tuesday", "wednesday"):
        stack.copygate("snapshot", "create", f"disk@{name}")
    uri = stack.gateway("disk").uri
    lister, reader = negotiate(uri, "qemu:dirty-bitmap:wednesday"), negotiate(uri, MONDAY, TUESDAY)
    assert listed(lister) == ["qemu:dirty-bitmap:wednesday"]
    reader.opt_go()

    def delete(name: str) -> bool:
        return stack.copygate("snapshot", "delete", f"disk@{name}", status=None).returncode == 0

    assert [delete(name) for name in ("monday", "tuesday", "wednesday")] == [False, False, True]
    assert listed(lister) == []
    close(reader)
    wait_until(lambda: delete("tuesday"), "the snapshot's release")
    lister.opt_abort()
