# SPDX-License-Identifier: BSD-3-Clause
"""A store that is older than what its chunkservers have heard: it serves nobody and harms
nothing."""

import asyncio
import sqlite3

import pytest
from support.mds_requests import raise_epoch
from support.waiting import LIMIT_S

from gateway.base.session import Session
from gateway.client.mds import MdsClient
from gateway.errors import NotFitError
from gateway.proto import cluster_pb2 as cl
from gateway.proto import nameserver2_pb2 as ns
from gateway.volumes import namespace

GIB = 1 << 30


def copy(source, target):
    """As a backup is made."""
    with sqlite3.connect(source) as one, sqlite3.connect(target) as other:
        one.backup(other)
    one.close()
    other.close()


@pytest.fixture
async def backed_up(mds, beat):
    """A server with a chunkserver and a volume, of which there is a backup. ``heard`` is what the
    chunkserver heard last."""
    await mds.add_chunkserver()
    await mds.client.create_volume("disk", GIB)
    await mds.client.heartbeat(beat())
    mds.right = mds.config.store
    mds.backup = mds.right.with_name("backup.db")
    copy(mds.right, mds.backup)
    return mds


async def heartbeat(mds, beat, heard=None, **changes):
    response = await mds.client.heartbeat(beat(mds_mark=heard, **changes))
    return response.mds_mark


async def assert_serves_nobody(mds, beat, heard):
    for request in (
        mds.client.create_volume("new", GIB),
        mds.client.delete("disk"),
        raise_epoch(mds.client, "disk"),
        mds.client.list_exports(),
        mds.add_chunkserver(7),
        mds.client.retire_chunkserver(1),
        mds.client.reclaim_done(cl.ReclaimDoneRequest(chunkserver_id=1)),
        heartbeat(mds, beat, heard),
    ):
        with pytest.raises(NotFitError, match=r"older than its chunkservers.*copygate mds recover"):
            await request
    opening = ns.OpenFileRequest(fileName="/disk")
    with pytest.raises(Exception, match="older than its chunkservers"):
        await mds.call(opening, ns.OpenFileResponse)
    assert "older than" in (await mds.client.status()).not_fit
    with pytest.raises(NotFitError):
        await mds.client.list("/")


async def test_a_restored_backup_serves_nobody_and_the_right_one_does_again(backed_up, beat):
    mds = backed_up
    await raise_epoch(mds.client, "disk")
    heard = await heartbeat(mds, beat)
    await mds.restart(store=mds.backup)
    with pytest.raises(NotFitError):
        await heartbeat(mds, beat, heard)
    await assert_serves_nobody(mds, beat, heard)
    await mds.restart(heartbeat_interval_s=0.01)  # each request waits for three intervals
    await assert_serves_nobody(mds, beat, heard)
    await mds.restart(store=mds.right)
    assert (await heartbeat(mds, beat, heard)).revision >= heard.revision
    await mds.client.create_volume("new", GIB)
    assert not (await mds.client.status()).not_fit


async def test_recovery_begins_for_a_client_with_several_addresses(backed_up, beat):
    """Such a client first asks for the root directory, to find a server that answers."""
    mds = backed_up
    await raise_epoch(mds.client, "disk")
    heard = await heartbeat(mds, beat)
    await mds.restart(store=mds.backup)
    with pytest.raises(NotFitError):
        await heartbeat(mds, beat, heard)
    async with MdsClient(f"{mds.server.grpc_address},unix:{mds.backup}.none") as client:
        assert not (await client.recover_metadata()).finished


async def test_old_recycle_bin_does_not_make_a_purge_report_a_missing_volume(backed_up, beat):
    mds = backed_up
    await mds.client.delete("disk")
    (deleted,) = await mds.client.list_deleted()
    heard = await heartbeat(mds, beat)
    await mds.restart(store=mds.backup)
    with pytest.raises(NotFitError):
        await heartbeat(mds, beat, heard)

    def purge():
        with Session(mds.server.address, mds.server.grpc_address, mds.client.owner) as session:
            session.client._now_us = mds.clock.now_us
            namespace.purge(session, "/disk", deleted.id)

    with pytest.raises(NotFitError):
        await asyncio.to_thread(purge)


async def test_starts_that_reach_nobody_leave_the_store_as_new_as_it_was(backed_up, beat):
    """With a volume open: nothing is written before it is known whether the store may be used."""
    mds = backed_up
    request = ns.OpenFileRequest(fileName="/disk")
    assert (await mds.call(request, ns.OpenFileResponse)).statusCode == ns.kOK
    heard = await heartbeat(mds, beat)
    for _ in range(3):
        await mds.restart()
    assert (await heartbeat(mds, beat, heard)) == heard


async def change(mds, times):
    """As much as nobody but the server itself does before it may be used."""
    for _ in range(times):
        await mds.server.store.run(lambda txn: txn.put(1, b"x", b""))


async def test_starts_that_change_something_and_reach_nobody_do_not_make_the_store_old(
    backed_up, beat
):
    """The damage that a start has repaired, say."""
    mds = backed_up
    heard = await heartbeat(mds, beat)
    for _ in range(3):
        await mds.restart()
        await change(mds, 2)
    await mds.restart()
    later = await heartbeat(mds, beat, heard)
    assert later.revision >= heard.revision
    await mds.client.create_volume("new", GIB)
    assert (await heartbeat(mds, beat, later)).revision > later.revision


async def test_an_old_store_is_recognised_however_much_changes_before_anybody_reports(
    backed_up, beat
):
    mds = backed_up
    await raise_epoch(mds.client, "disk")
    heard = await heartbeat(mds, beat)
    await mds.restart(store=mds.backup)
    await change(mds, 5)
    await mds.restart()
    with pytest.raises(NotFitError, match=r"older than its chunkservers"):
        await heartbeat(mds, beat, heard)


async def test_an_old_store_that_has_gone_on_by_itself_is_recognised(backed_up, beat):
    mds = backed_up
    await raise_epoch(mds.client, "disk")
    heard = await heartbeat(mds, beat)
    await mds.restart(store=mds.backup)
    await heartbeat(mds, beat)  # of one that has heard nothing
    await change(mds, 5)  # more than was lost
    assert mds.server.store.history.last.revision > heard.revision
    with pytest.raises(NotFitError, match=r"a revision \d+ that is not in its history"):
        await heartbeat(mds, beat, heard)


async def test_an_old_store_is_recognised_while_it_is_being_brought_up_to_date(backed_up, beat):
    """Or whoever gives that up would have it served until the next heartbeat."""
    mds = backed_up
    await raise_epoch(mds.client, "disk")
    heard = await heartbeat(mds, beat)
    await mds.restart(store=mds.backup)
    await mds.client.recover_metadata()
    await mds.client.heartbeat(beat(mds_mark=heard))
    mds.clock.move(31)
    await mds.next_sweep()
    with pytest.raises(NotFitError, match=r"older than its chunkservers"):
        await raise_epoch(mds.client, "disk")


async def test_a_running_server_that_was_set_back_notices_it(backed_up, beat):
    heard = await heartbeat(backed_up, beat)
    later = cl.MdsMark(revision=heard.revision + 1, nonce=5)
    with pytest.raises(NotFitError):
        await heartbeat(backed_up, beat, later)
    await assert_serves_nobody(backed_up, beat, later)


async def test_chunks_that_were_never_given_out_tell_it_too(backed_up, beat):
    heard = await heartbeat(backed_up, beat)
    await heartbeat(backed_up, beat, heard, highest_chunk=0)
    with pytest.raises(NotFitError, match="chunk 1, which it has not allocated"):
        await heartbeat(backed_up, beat, heard, highest_chunk=1)


async def test_after_a_start_requests_wait_for_a_chunkserver(backed_up, beat):
    mds = backed_up
    heard = await heartbeat(mds, beat)
    await mds.restart(heartbeat_interval_s=LIMIT_S)  # the server waits for three intervals
    raising = asyncio.create_task(raise_epoch(mds.client, "disk"))
    await asyncio.sleep(0.2)
    assert not raising.done()
    await heartbeat(mds, beat, heard)
    assert await raising == 1
