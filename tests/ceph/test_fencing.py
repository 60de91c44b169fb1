# SPDX-License-Identifier: BSD-3-Clause
"""A linked volume has one writer, and Ceph itself refuses the earlier ones."""

import contextlib
import datetime
import json
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
from support.ceph import USER
from support.process import Daemon, says
from support.stack import hanging
from support.waiting import LIMIT_S, wait_until

from gateway import core, errors

WRITER = """
import sys
from gateway import core, errors
with core.Client(sys.argv[1]) as client, client.open_volume("disk") as volume:
    volume.pwrite(b"old", 0)
    print("writing", flush=True)
    try:
        while True:
            volume.pwrite(b"old", 0)
    except errors.FencedError:
        print("was fenced", flush=True)
"""


@pytest.fixture
def client(stack, ceph):
    stack.create_volume("disk", "16M")
    ceph.ask("osd blocklist clear")
    with core.Client(stack.mds_address) as client:
        yield client


@pytest.fixture
def writer(stack, client):
    log = stack.folder / "writer.log"
    argv = [sys.executable, "-P", "-c", WRITER, stack.mds_address]
    daemon = Daemon("writer", argv, log, lambda: says(log, "\nwriting"), env=stack.env).start()
    yield daemon
    daemon.kill()


def _blocklist_days(ceph):
    entries = ceph.blocklist()
    now = datetime.datetime.now(datetime.UTC)
    return [(datetime.datetime.fromisoformat(end) - now).days for end in entries.values()]


def _locks(stack):
    return json.loads(stack.ceph.rbd("lock", "ls", "--format", "json", stack.images["disk"]))


def _is_fenced(volume):
    try:
        volume.pwrite(b"?", 100)
    except errors.FencedError:
        return True
    return False


@pytest.mark.parametrize("on_write", [False, True])
def test_frozen_writer_is_refused_by_ceph(stack, ceph, client, writer, on_write):
    writer.send_signal(signal.SIGSTOP)
    stack.mds.kill()  # so that no reply tells the writer of the takeover
    stack.mds.start()
    with client.open_volume("disk", on_write=on_write) as volume:
        volume.pwrite(b"new", 0)
    with client.open_volume("disk", read_only=True) as reader, hanging(stack.mds):
        writer.send_signal(signal.SIGCONT)
        wait_until(lambda: says(writer.log, "\nwas fenced"), "fencing")
        assert reader.pread(3, 0) == b"new"
    assert writer.wait() == 0
    [days] = _blocklist_days(ceph)
    assert days > 1000


def test_reader_without_a_lease_waits_because_a_rewrite_may_have_begun(stack, ceph, client):
    stack.restart_mds(lease_s=4)
    with client.open_volume("disk") as volume:
        volume.pwrite(b"old", 0)
    with (
        client.open_volume("disk", read_only=True, io_timeout=LIMIT_S) as reader,
        ThreadPoolExecutor() as pool,
    ):
        with hanging(stack.mds):
            with hanging(*ceph.osds):
                in_flight = pool.submit(reader.pread, 3, 0)
                time.sleep(4.5)
            late = pool.submit(reader.pread, 3, 0)
            assert not wait([in_flight, late], timeout=1).done
        assert in_flight.result() == late.result() == b"old"


def _break_lock_for_an_hour(stack):
    [lock] = _locks(stack)
    stack.ceph.rbd("lock", "rm", stack.images["disk"], lock["id"], lock["locker"])
    stack.ceph.ceph("osd", "blocklist", "add", lock["address"])
    return lock["address"]


def test_short_blocklist_entry_is_replaced(stack, ceph, client, writer):
    with hanging(writer):
        _break_lock_for_an_hour(stack)
        client.open_volume("disk").close()
    assert min(_blocklist_days(ceph)) > 1000


def test_takeover_is_refused_while_a_short_entry_cannot_be_replaced(stack, ceph, client, writer):
    ceph.set_capabilities(USER, mon="profile rbd")
    try:
        with hanging(writer):
            address = _break_lock_for_an_hour(stack)
            with pytest.raises(errors.AccessError, match=f"osd blocklist rm {address}"):
                client.open_volume("disk")
            ceph.ceph("osd", "blocklist", "rm", address)
            client.open_volume("disk").close()
    finally:
        ceph.set_capabilities(USER)
    assert min(_blocklist_days(ceph)) > 1000


def test_clean_close_and_readers_leave_no_lock_or_blocklist_entry(stack, ceph, client):
    for _ in range(3):
        with client.open_volume("disk") as volume:
            volume.pwrite(b"x", 0)
    with client.open_volume("disk", on_write=True) as volume:
        assert not volume.block_status(1, 0)[0].hole
        assert volume.pread(1, 0) == b"x"
        assert not _locks(stack)
    assert not _blocklist_days(ceph)


def test_lock_of_a_dead_foreign_client_is_never_broken(stack, ceph, client):
    argv = ["rbd", "bench", "--io-type=write", "--io-threads=1", "--io-total=1T"]
    other = Daemon(
        "rbd",
        [*argv, stack.images["disk"]],
        stack.folder / "rbd.log",
        lambda: _locks(stack),
        env=ceph.env,
    ).start()
    locks = _locks(stack)
    other.kill()
    with pytest.raises(errors.BusyError, match=locks[0]["address"]):
        client.open_volume("disk")
    assert _locks(stack) == locks
    assert not _blocklist_days(ceph)


def test_blocklisted_writer_can_reopen(stack, ceph, client):
    with client.open_volume("disk") as volume:
        ceph.ceph("osd", "blocklist", "add", _locks(stack)[0]["address"])
        wait_until(lambda: _is_fenced(volume), "fencing")
    with client.open_volume("disk") as volume:
        assert not _is_fenced(volume)


def test_disabling_the_lock_fences_the_writer(stack, ceph, client):
    with client.open_volume("disk") as volume:
        ceph.rbd("feature", "disable", stack.images["disk"], "object-map", "exclusive-lock")
        assert _is_fenced(volume)


def test_one_of_simultaneous_writers_remains(stack, client):
    def open_volume(_):
        with contextlib.suppress(errors.FencedError):
            return client.open_volume("disk", open_timeout=LIMIT_S)

    for _ in range(4):
        with ThreadPoolExecutor() as pool:
            opened = [volume for volume in pool.map(open_volume, range(4)) if volume]
        with hanging(stack.mds):
            assert sum(not _is_fenced(volume) for volume in opened) == 1


def test_takeover_needs_the_monitor_and_succeeds_when_it_returns(ceph, client, writer):
    with client.open_volume("disk", on_write=True, io_timeout=12) as volume:
        with hanging(ceph.mon), pytest.raises(errors.DeadlineError):
            volume.pwrite(b"bad", 3)
        volume.pwrite(b"new", 0)
        assert writer.wait() == 0
        assert volume.pread(6, 0) == b"new\0\0\0"
