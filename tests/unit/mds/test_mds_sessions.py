# SPDX-License-Identifier: BSD-3-Clause
"""Sessions of open volumes: leases, what they protect, and what outlives a restart."""

from functools import partial

import pytest
from support.mds_requests import change_owner, raise_epoch

from gateway.errors import BusyError
from gateway.mds.volumes import leases
from gateway.proto import nameserver2_pb2 as ns

GIB = 1 << 30


async def open_disk(mds):
    response = await mds.call(ns.OpenFileRequest(fileName="/disk"), ns.OpenFileResponse)
    assert response.statusCode == ns.kOK
    return response.protoSession.sessionID


async def refresh(mds, session, **extra):
    request = ns.ReFreshSessionRequest(fileName="/disk", sessionID=session, **extra)
    return await mds.call(request, ns.ReFreshSessionResponse)


async def close(mds, session, **extra):
    request = ns.CloseFileRequest(fileName="/disk", sessionID=session, **extra)
    return (await mds.call(request, ns.CloseFileResponse)).statusCode


async def sweep(mds):
    """What the server does now and then."""
    after, clock = b"", mds.server.term.service.context.clock()
    while after is not None:
        after = await mds.server.store.run(partial(leases.sweep, clock=clock, after=after))


async def sessions(mds):
    return list((await mds.client.status()).sessions)


async def test_open_volume_is_neither_deleted_nor_renamed_nor_given_away(mds):
    await mds.client.create_volume("disk", GIB)
    session = await open_disk(mds)
    async with mds.client_of("root", "correct horse") as root:
        for refused in (
            mds.client.delete("disk"),
            mds.client.rename("disk", "other"),
            change_owner(root, "disk", "bob"),
        ):
            with pytest.raises(BusyError, match=r"open at 127\.0\.0\.1"):
                await refused
    await mds.client.resize("disk", 2 * GIB)
    assert await close(mds, session) == ns.kOK
    await mds.client.delete("disk")


async def test_lease_that_runs_out_frees_the_volume_and_is_revived_by_a_late_refresh(mds):
    await mds.client.create_volume("disk", GIB)
    session = await open_disk(mds)
    mds.clock.move(19)
    with pytest.raises(BusyError):
        await mds.client.delete("disk")
    mds.clock.move(2)
    assert await sessions(mds) == []
    response = await refresh(mds, session)
    assert (response.statusCode, response.sessionID) == (ns.kOK, session)
    assert response.protoSession.leaseTime == 20_000_000
    with pytest.raises(BusyError):
        await mds.client.delete("disk")
    mds.clock.move(21)
    await mds.client.delete("disk")
    assert (await refresh(mds, session)).statusCode == ns.kFileNotExists


async def test_refresh_tells_the_length_and_epoch_of_now(mds):
    await mds.client.create_volume("disk", GIB)
    session = await open_disk(mds)
    await mds.client.resize("disk", 2 * GIB)
    await raise_epoch(mds.client, "disk")
    response = await refresh(mds, session)
    assert (response.fileInfo.length, response.fileInfo.epoch) == (2 * GIB, 1)


async def test_refreshed_session_lives_on(mds):
    await mds.client.create_volume("disk", GIB)
    session = await open_disk(mds)
    for _ in range(5):
        mds.clock.move(15)
        assert (await refresh(mds, session)).statusCode == ns.kOK
    [listed] = await sessions(mds)
    assert (listed.volume, listed.session_id) == ("/disk", session)
    assert listed.expires_in_ms == 20_000


async def test_renewals_are_not_stored_and_yet_outlive_a_restart(mds):
    await mds.client.create_volume("disk", GIB)
    session = await open_disk(mds)
    await refresh(mds, session)
    revision = mds.server.store.history.last.revision
    for _ in range(5):
        mds.clock.move(15)
        await refresh(mds, session)
    assert mds.server.store.history.last.revision == revision
    await mds.restart()
    mds.clock.move(19)
    with pytest.raises(BusyError):
        await mds.client.delete("disk")
    assert (await refresh(mds, session)).statusCode == ns.kOK


async def test_session_is_revived_for_a_day_after_its_last_renewal(mds):
    """Not after its opening: the others were only in memory."""
    await mds.client.create_volume("disk", GIB)
    session = await open_disk(mds)
    for _ in range(4):
        mds.clock.move(leases.STALE_KEPT_US / 1e6 / 2)
        await sweep(mds)
        assert (await refresh(mds, session)).statusCode == ns.kOK


async def test_unknown_and_closed_sessions_are_refused(mds):
    await mds.client.create_volume("disk", GIB)
    session = await open_disk(mds)
    assert await close(mds, session) == ns.kOK
    for unknown in (session, "made up", "x" * 5000):
        assert await close(mds, unknown) == ns.kSessionNotExist
        response = await refresh(mds, unknown)
        assert (response.statusCode, response.sessionID) == (ns.kSessionNotExist, unknown)


async def test_client_without_a_session_id_has_one_by_its_address(mds):
    await mds.client.create_volume("disk", GIB)
    response = await refresh(mds, "", clientIP="192.0.2.1", clientPort=9000)
    assert (response.statusCode, response.sessionID) == (ns.kOK, "")
    [listed] = await sessions(mds)
    assert listed.client == "192.0.2.1:9000"
    await refresh(mds, "", clientIP="192.0.2.1", clientPort=9000)
    assert len(await sessions(mds)) == 1
    assert await close(mds, "", clientIP="192.0.2.1", clientPort=9000) == ns.kOK
    assert await sessions(mds) == []
    assert await close(mds, "", clientIP="192.0.2.1", clientPort=9000) == ns.kOK


async def test_sessions_outlive_a_restart_and_do_not_run_out_during_it(mds):
    await mds.client.create_volume("disk", GIB)
    session = await open_disk(mds)
    await mds.stop()
    mds.clock.move(3600)
    await mds.start()
    with pytest.raises(BusyError):
        await mds.client.delete("disk")
    assert (await refresh(mds, session)).statusCode == ns.kOK
    mds.clock.move(21)
    await mds.client.delete("disk")


async def test_session_that_ran_out_before_a_restart_holds_nothing_after_it(mds):
    await mds.client.create_volume("disk", GIB)
    session = await open_disk(mds)
    mds.clock.move(21)
    await sweep(mds)
    await mds.restart()
    assert await sessions(mds) == []
    assert (await refresh(mds, session)).statusCode == ns.kOK, "but it is still revived"


async def test_sessions_long_dead_are_forgotten(mds, monkeypatch):
    monkeypatch.setattr(leases, "SWEEP_STEP", 1)
    await mds.client.create_volume("disk", GIB)
    opened = [await open_disk(mds) for _ in range(3)]
    mds.clock.move(21)
    await sweep(mds)
    mds.clock.move(leases.STALE_KEPT_US / 1e6 + 21)
    await sweep(mds)
    for session in opened:
        assert (await refresh(mds, session)).statusCode == ns.kSessionNotExist


async def test_lease_of_the_configuration_is_told(mds):
    await mds.restart(lease_s=7.5)
    await mds.client.create_volume("disk", GIB)
    response = await mds.call(ns.OpenFileRequest(fileName="/disk"), ns.OpenFileResponse)
    assert response.protoSession.leaseTime == 7_500_000


async def test_number_of_sessions_is_bounded_and_dead_ones_make_room(mds, monkeypatch):
    monkeypatch.setattr(leases, "SESSIONS_PER_FILE_MAX", 3)
    await mds.client.create_volume("disk", GIB)
    for _ in range(3):
        await open_disk(mds)
    response = await mds.call(ns.OpenFileRequest(fileName="/disk"), ns.OpenFileResponse)
    assert response.statusCode == ns.kFileOccupied
    mds.clock.move(21)
    await open_disk(mds)
    assert len(await sessions(mds)) == 1


async def test_folders_and_missing_volumes_are_not_opened(mds):
    await mds.client.create_folder("a")
    for path, status in (("/a", ns.kNotSupported), ("/no", ns.kFileNotExists)):
        for request, kind in (
            (ns.OpenFileRequest(fileName=path), ns.OpenFileResponse),
            (ns.CloseFileRequest(fileName=path, sessionID="x"), ns.CloseFileResponse),
            (ns.ReFreshSessionRequest(fileName=path, sessionID="x"), ns.ReFreshSessionResponse),
        ):
            assert (await mds.call(request, kind)).statusCode == status


@pytest.mark.parametrize("seconds", [3600, -50 * 365 * 86400])
async def test_clock_that_is_set_changes_no_lease(mds, seconds):
    await mds.client.create_volume("disk", GIB)
    session = await open_disk(mds)
    mds.clock.set_back(seconds)
    await sweep(mds)
    with pytest.raises(BusyError):
        await mds.client.delete("disk")
    assert (await refresh(mds, session)).statusCode == ns.kOK
    mds.clock.move(19)
    [listed] = await sessions(mds)
    assert listed.expires_in_ms == 1000
    mds.clock.move(2)
    await mds.client.delete("disk")


async def test_restart_after_the_clock_was_set_gives_a_whole_lease(mds):
    await mds.client.create_volume("disk", GIB)
    await open_disk(mds)
    for seconds in (400 * 86400, -50 * 365 * 86400):
        mds.clock.set_back(seconds)
        await mds.restart()
        [listed] = await sessions(mds)
        assert listed.expires_in_ms == 20_000


async def test_restart_with_a_shorter_lease_keeps_to_the_one_that_was_told(mds):
    await mds.client.create_volume("disk", GIB)
    await open_disk(mds)
    await mds.restart(lease_s=1)
    mds.clock.move(15)
    with pytest.raises(BusyError):
        await mds.client.delete("disk")


async def test_client_that_closes_without_its_session_id_frees_the_volume(mds):
    """As CurveBS's does, which refreshes with the id and may close by another connection."""
    await mds.client.create_volume("disk", GIB)
    one = {"clientIP": "192.0.2.1", "clientPort": 9000}
    session, second = await open_disk(mds), await open_disk(mds)
    await refresh(mds, session, **one)
    await refresh(mds, second, **one)
    assert await close(mds, "", clientIP="192.0.2.1", clientPort=9001) == ns.kOK
    with pytest.raises(BusyError):
        await mds.client.delete("disk")
    assert await close(mds, "", **one) == ns.kOK
    assert (await refresh(mds, second, **one)).statusCode == ns.kOK, "it has it open twice"
    with pytest.raises(BusyError):
        await mds.client.delete("disk")
    assert await close(mds, "", **one) == ns.kOK
    await mds.client.delete("disk")


async def test_client_that_closes_before_its_first_refresh_frees_the_volume(mds):
    await mds.client.create_volume("disk", GIB)
    await open_disk(mds)
    assert await close(mds, "", clientIP="192.0.2.1", clientPort=9000) == ns.kOK
    await mds.client.delete("disk")


# Who writes


async def open_to_write(mds):
    request = ns.OpenFileRequest(fileName="/disk", numbered=True)
    return (await mds.call(request, ns.OpenFileResponse)).protoSession.sessionID


async def take_over(mds, session):
    request = ns.IncreaseFileEpochRequest(fileName="/disk", sessionID=session, numbered=True)
    response = await mds.call(request, ns.IncreaseFileEpochResponse)
    return response.statusCode, response.fileInfo.epoch


async def test_volume_is_taken_over_in_the_order_of_openings(mds):
    await mds.client.create_volume("disk", GIB)
    first, second, third = [await open_to_write(mds) for _ in range(3)]
    assert (await refresh(mds, first)).fileInfo.epoch == 0, "opening alone disturbs nobody"
    status, epoch = await take_over(mds, second)
    assert (status, epoch) == (ns.kOK, 2)
    assert await take_over(mds, second) == (ns.kOK, 2), "the answer was lost"
    assert (await take_over(mds, first))[0] == ns.kEpochTooOld
    assert await take_over(mds, third) == (ns.kOK, 3)
    assert (await take_over(mds, second))[0] == ns.kEpochTooOld
    await refresh(mds, first, numbered=True)
    assert await take_over(mds, first) == (ns.kOK, 4), "it was opened anew"


async def test_clients_that_come_back_go_on_unless_somebody_else_has_written(mds):
    async def write(opening, since=None):
        request = ns.IncreaseFileEpochRequest(
            fileName="/disk", sessionID=await open_to_write(mds), numbered=True, opening=opening
        )
        if since is not None:
            request.since = since
        response = await mds.call(request, ns.IncreaseFileEpochResponse)
        return response.statusCode, response.fileInfo.epoch, list(response.fileInfo.writers)

    await mds.client.create_volume("disk", GIB)
    _, first, writers = await write(11)
    assert writers == [11]
    status, second, writers = await write(12, since=first)
    assert (status, writers) == (ns.kOK, [11, 12])
    assert (await write(13, since=first))[0] == ns.kEpochTooOld
    assert (await write(14))[2] == [14], "who is new takes it over for good"
    assert (await write(15, since=second))[0] == ns.kEpochTooOld
    _, epoch, _ = await write(20)
    for opening in range(21, 40):
        _, epoch, writers = await write(opening, since=epoch)
    assert writers == list(range(32, 40)), "as many as clients have room for"
    await raise_epoch(mds.client, "disk")
    look = ns.GetFileInfoRequest(fileName="/disk")
    assert (await mds.call(look, ns.GetFileInfoResponse)).fileInfo.writers == [0]


async def test_who_opens_a_volume_anew_to_go_on_at_once_is_refused_likewise(mds):
    await mds.client.create_volume("disk", GIB)
    request = ns.IncreaseFileEpochRequest(
        fileName="/disk", sessionID=await open_disk(mds), opening=1, since=0
    )
    for _ in range(2):  # the answer was lost
        response = await mds.call(request, ns.IncreaseFileEpochResponse)
        assert (response.statusCode, response.fileInfo.epoch) == (ns.kOK, 1)
    request.sessionID = await open_disk(mds)
    refused = await mds.call(request, ns.IncreaseFileEpochResponse)
    assert refused.statusCode == ns.kEpochTooOld


async def test_raised_epoch_is_beyond_all_openings(mds):
    await mds.client.create_volume("disk", GIB)
    sessions = [await open_to_write(mds) for _ in range(3)]
    assert await raise_epoch(mds.client, "disk") == 4
    for session in sessions:
        assert (await take_over(mds, session))[0] == ns.kEpochTooOld


async def test_number_ends_with_its_session(mds):
    await mds.client.create_volume("disk", GIB)
    session = await open_to_write(mds)
    assert await close(mds, session) == ns.kOK
    assert (await take_over(mds, session))[0] == ns.kSessionNotExist


async def test_segment_is_not_given_back_under_a_reader(mds):
    await mds.add_chunkserver()
    await mds.client.create_volume("disk", GIB)
    writer = await open_to_write(mds)
    _, epoch = await take_over(mds, writer)
    allocate = ns.GetOrAllocateSegmentRequest(fileName="/disk", offset=0, allocateIfNotExist=True)
    assert (await mds.call(allocate, ns.GetOrAllocateSegmentResponse)).statusCode == ns.kOK
    reader = await open_disk(mds)
    mds.clock.move(21)  # it may read on without a lease
    request = ns.DeAllocateSegmentRequest(fileName="/disk", offset=0, epoch=epoch, sessionID=writer)
    refused = await mds.call(request, ns.DeAllocateSegmentResponse)
    assert refused.statusCode == ns.kFileOccupied
    assert await close(mds, reader) == ns.kOK
    assert (await mds.call(request, ns.DeAllocateSegmentResponse)).statusCode == ns.kOK


async def test_only_writer_is_not_refused_by_its_own_repeated_request(mds):
    await mds.client.create_volume("disk", GIB)

    async def open_as(digit, **fields):
        process = ns.ClientProcess(program="test")
        request = ns.OpenFileRequest(fileName="/disk", sessionID=digit * 32, process=process)
        request.MergeFrom(ns.OpenFileRequest(**fields))
        return (await mds.call(request, ns.OpenFileResponse)).statusCode

    only = {"onlyWriter": True, "watches": True}
    assert await open_as("0") == ns.kOK
    assert [await open_as(digit, **only) for digit in "112x"] == [
        ns.kOK, ns.kOK, ns.kFileOccupied, ns.kParaError
    ]  # fmt: skip
    assert await close(mds, "1" * 32) == ns.kOK
    assert await open_as("3", numbered=True, watches=True) == ns.kOK  # may write later
    assert await open_as("2", **only) == ns.kFileOccupied


async def open_as_gateway(mds):
    await mds.client.create_volume("disk", GIB)
    request = ns.OpenFileRequest(fileName="/disk", process=ns.ClientProcess(gateway="g1"))
    return (await mds.call(request, ns.OpenFileResponse)).protoSession.sessionID


async def is_silent_after(mds, seconds):
    mds.clock.move(seconds)
    [holder] = (await mds.client.call(ns.FindFileMountPointRequest(fileName="/disk"))).clientInfo
    return holder.silent


async def test_gateway_is_silent_after_9_seconds_without_a_renewal(mds):
    await open_as_gateway(mds)
    assert not await is_silent_after(mds, 8.9)
    assert await is_silent_after(mds, 0.2)


async def test_gateway_has_6_seconds_to_reach_a_new_leader_however_long_the_outage_was(mds):
    await open_as_gateway(mds)
    await mds.stop()
    mds.clock.move(3600)
    await mds.start()
    assert not await is_silent_after(mds, 5.9)
    assert await is_silent_after(mds, 0.2)


@pytest.mark.parametrize("call", ["refresh", "watch"])
async def test_gateway_that_has_reached_a_new_leader_has_9_seconds_again(mds, call):
    session = await open_as_gateway(mds)
    await mds.restart()
    if call == "refresh":
        await refresh(mds, session)
    else:  # it is answered at once, and renews nothing
        watch = ns.WatchFileRequest(fileName="/disk", sessionID=session, seqNum=0)
        assert not (await mds.client.call(watch)).leaseTime
    assert not await is_silent_after(mds, 8.9)
    assert await is_silent_after(mds, 0.2)
