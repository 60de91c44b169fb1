# SPDX-License-Identifier: BSD-3-Clause
"""For which copysets the engine answers in a takeover, and what it does to relieve a full disk."""

import contextlib
import errno

import pytest
from support.chunk_caller import CHUNKS, Caller
from support.waiting import wait_until

from gateway.chunkserver.engine import Chunkserver
from gateway.proto import chunk_pb2

VOLUME = 10


@pytest.fixture
def start(tmp_path):
    """Starts chunkservers that know each other. Their IDs count from 1."""
    servers = []

    def start_one():
        (folder := tmp_path / str(len(servers))).mkdir()
        servers.append(Chunkserver(str(folder), "127.0.0.1:0", wal_bytes=16 << 20))
        for server in servers:
            for number, other in enumerate(servers, 1):
                server.set_peer(number, other.address)
        return servers[-1]

    yield start_one
    for server in servers:
        server.stop()


def replica(server, copyset):
    return next(one for one in server.copysets() if (one.pool, one.copyset) == (1, copyset))


def answers(server, epoch=0):
    """By copyset of pool 1: how many chunkservers must answer. The epoch 0 makes it a probe."""
    request = chunk_pb2.UpdateEpochRequest(
        fileId=VOLUME, epoch=epoch, logicPoolId=1, probe=not epoch
    )
    with Caller(server.address) as caller:
        reply = caller.call(CHUNKS, "UpdateEpoch", request.SerializeToString())
    assert reply.error == 0, reply.text
    response = chunk_pb2.UpdateEpochResponse.FromString(reply.message)
    assert response.listed
    return {one.copysetId: one.needed for one in response.copysets}


def test_only_copysets_of_the_pool_that_have_the_epoch_confirm_it(start):
    server = start()
    server.add_copyset(1, 1, member=1, founders=[1])
    server.add_copyset(1, 2, member=1, founders=[1, 2, 3])  # it never gets a leader
    server.add_copyset(2, 3, member=1, founders=[1])
    wait_until(lambda: sum(one.ready for one in server.copysets()) == 2)
    assert wait_until(lambda: answers(server, epoch=5)) == {1: 1}
    assert wait_until(lambda: answers(server)) == {1: 1}


def test_probe_needs_a_majority_of_voters(start):
    first, second = start(), start()
    for number, server in enumerate((first, second), 1):
        server.add_copyset(1, 1, member=number, founders=[1, 2, 3])
    first.add_copyset(1, 2, member=1, founders=[1])
    second.add_copyset(1, 2, member=2)

    def has_learner():
        with contextlib.suppress(OSError):  # too early, or already done
            first.change_members(1, 2, "add-learner", 2)
        return len(replica(second, 2).members) == 2

    wait_until(has_learner)
    wait_until(lambda: answers(first) == {1: 2, 2: 1})
    assert wait_until(lambda: 1 in (found := answers(second)) and found) == {1: 2}


def test_silenced_replica_retires_and_fails_the_probe(start):
    server = start()
    for copyset in (1, 2):
        server.add_copyset(1, copyset, member=1, founders=[1])
    wait_until(lambda: len(answers(server)) == 2)
    with pytest.raises(OSError, check=lambda error: error.errno == errno.ENOENT):
        server.silence(1, 1, 2)
    server.silence(1, 1, 1)
    assert replica(server, 1).role == "retired"
    assert answers(server) == {2: 1}


def test_held_back_space_is_no_room(start):
    server = start()
    server.hold_back(1 << 60)
    assert server.stats().room_bytes == 0
    server.hold_back(0)
    assert server.stats().room_bytes > 0
