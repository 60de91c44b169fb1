# SPDX-License-Identifier: BSD-3-Clause
"""The pages of a segment map say the same as the requests for single segments."""

import pytest
from support.mds_requests import raise_epoch

from gateway.mds.store import Space
from gateway.mds.volumes import segments, tree
from gateway.proto import nameserver2_pb2 as ns

GIB = 1 << 30
SEGMENTS = 12


async def _segment(mds, path, index, *, allocate=False):
    request = ns.GetOrAllocateSegmentRequest(
        fileName=path, offset=index * GIB, allocateIfNotExist=allocate
    )
    return await mds.call(request, ns.GetOrAllocateSegmentResponse)


async def _page(mds, path, first=0, limit=100, **more):
    request = ns.ListSegmentsRequest(fileName=path, first=first, limit=limit, **more)
    return await mds.call(request, ns.ListSegmentsResponse)


def _expand(listed):
    ids = listed.chunks or range(listed.firstChunk, listed.firstChunk + 64)
    rotated = ((listed.firstCopyset - 1 + i) % listed.spread + 1 for i in range(64))
    chunks = list(zip(ids, listed.copysets or rotated, strict=True))
    return listed.index, listed.fileId, listed.snapshot, listed.logicalPoolID, chunks


async def _assert_pages_match(mds, path):
    expected = []
    for index in range(SEGMENTS):
        answer = await _segment(mds, path, index)
        own = [(0, 0, answer.pageFileSegment)] if answer.statusCode == ns.kOK else []
        for *place, segment in own + [(p.fileId, p.snapshot, p.segment) for p in answer.parents]:
            chunks = [(chunk.chunkID, chunk.copysetID) for chunk in segment.chunks]
            expected.append((index, *place, segment.logicalPoolID, chunks))
    assert expected
    for limit in (1, 2, 7, 100):
        pages = [await _page(mds, path, 0, limit)]
        while not pages[-1].last:
            assert pages[-1].statusCode == ns.kOK
            pages.append(await _page(mds, path, pages[-1].end, limit))
        assert [_expand(listed) for page in pages for listed in page.segments] == expected


async def test_pages_match_single_segments_in_a_chain_of_clones(mds, beat, lead):
    await mds.add_chunkserver()
    await mds.client.heartbeat(beat())
    await mds.client.create_volume("/a", SEGMENTS * GIB - 4096)

    def scatter(txn):
        info = tree.find(txn, "/a", None).info
        pool_id = segments.get(txn, info, 0).logicalPoolID
        chunks = [(9000 - 2 * i, i % 3 + 1) for i in range(64)]
        segments.put(txn, info, segments.make(info, GIB, pool_id, chunks))

    for index in (0, 1, 2, 7, 11):
        await _segment(mds, "/a", index, allocate=True)
    await mds.server.store.run(scatter)
    for parent, clone, indexes in (("/a", "/b", (2, 3, 9)), ("/b", "/c", (2, 5))):
        await mds.client.create_snapshot(f"{parent}@base")
        await mds.client.clone(f"{parent}@base", clone)
        for index in indexes:
            await _segment(mds, clone, index, allocate=True)
    for path in ("/a", "/b@base", "/c"):
        await _assert_pages_match(mds, path)


async def test_pages_match_single_segments_during_a_lazy_restore(mds, beat, lead):
    await mds.add_chunkserver()
    await mds.client.heartbeat(beat())
    request = ns.RestoreFileRequest(
        fileName="/a", fileLength=SEGMENTS * GIB, source="backup", ip="127.0.0.1", port=9
    )
    assert (await mds.call(request, ns.RestoreFileResponse)).statusCode == ns.kOK
    await _segment(mds, "/a", 4, allocate=True)
    await _assert_pages_match(mds, "/a")


@pytest.mark.parametrize("limit", [0, 100])
async def test_page_is_refused_to_a_fenced_writer(mds, limit):
    await mds.add_chunkserver()
    await mds.client.create_volume("/a", GIB)
    epoch = await raise_epoch(mds.client, "/a")
    assert (await _page(mds, "/a", limit=limit, epoch=epoch)).statusCode == ns.kOK
    await raise_epoch(mds.client, "/a")
    assert (await _page(mds, "/a", limit=limit, epoch=epoch)).statusCode == ns.kEpochTooOld


async def test_lost_record_is_not_listed_as_a_hole(mds):
    await mds.add_chunkserver()
    volume = await mds.client.create_volume("/a", 2 * GIB)
    await _segment(mds, "/a", 1, allocate=True)
    key = segments.segment_key(volume.id, GIB)
    await mds.server.store.run(lambda txn: txn.delete(Space.SEGMENTS, key))
    assert (await _page(mds, "/a")).statusCode == ns.kStorageError
