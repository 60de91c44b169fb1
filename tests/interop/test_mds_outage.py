# SPDX-License-Identifier: BSD-3-Clause
"""What open volumes serve while the only MDS is down, and that a fenced writer serves nothing."""

import contextlib
import sys
import time
from pathlib import Path

import pytest
from chaos import history, linear
from chaos.client import FENCED
from support import isolation, scsi
from support.iscsi import Lun
from support.libnbd import close, connect, nbd, unix_uri
from support.process import Daemon, free_port, says
from support.raw_iscsi import RawSession
from support.segment_map import await_map
from support.stack import SHORT_LEASE_S, hanging
from support.waiting import wait_until

from gateway import core
from gateway.mds.config import LEASE_MAX_S

MIB, GIB = 1 << 20, 1 << 30
OLD, NEW, ZEROS = b"o" * 4096, b"n" * 4096, bytes(4096)
LEASE_S = 2
NEVER = "3600"
COLD, HOLE = 38 * GIB, 39 * GIB


def _metrics(port):
    return {"COPYGATE_METRICS": f"127.0.0.1:{port}"}


def _fill(stack, name="disk", segments=(0, 38)):
    stack.create_volume(name, "40G")
    with core.Client(stack.mds_address) as client, client.open_volume(name) as volume:
        for index in segments:
            volume.pwrite(OLD, index * GIB)


def _nbd_writers(stack, *names):
    """Returns a function that connects to a server that writes the volumes and has their maps."""
    gateway, port = stack.gateway_daemon("ALL"), free_port()
    gateway.daemon.argv.remove("ALL")
    gateway.daemon.environment.update(_metrics(port))
    gateway.daemon.start()

    def join(name):
        return connect(unix_uri(gateway.socket, name))

    handles = [join(name) for name in names]
    for name, handle in zip(names, handles, strict=True):
        handle.pwrite(NEW, 4096)
        await_map(port, name)
    return join, *handles


def _complete(handle, cookies):
    waiting = set(cookies)

    def done():
        while handle.aio_in_flight() and handle.poll(10):
            pass
        waiting.difference_update([c for c in waiting if handle.aio_command_completed(c)])
        return not waiting

    wait_until(done, "the requests")


def _send(handle, data, offsets):
    buffer = nbd.Buffer.from_bytearray(bytearray(data))
    cookies = [handle.aio_pwrite(buffer, offset) for offset in offsets]
    while handle.aio_get_direction() & nbd.AIO_DIRECTION_WRITE and handle.poll(200):
        pass
    return cookies


def test_writer_needs_the_mds_only_to_allocate(stack):
    stack.restart_mds(lease_s=LEASE_S)
    _fill(stack, segments=range(0, 40, 2))  # more than the first page of the map
    stack.copygate("snapshot", "create", "disk@base")
    stack.copygate("clone", "disk@base", "clone")
    _, disk, clone = _nbd_writers(stack, "disk", "clone")
    stack.mds.kill()
    time.sleep(LEASE_S)
    first_writes = {handle: _send(handle, NEW, [HOLE + 4096]) for handle in (disk, clone)}
    first_writes[clone] += _send(clone, NEW, [COLD + 4096])
    for handle in (disk, clone):
        for index in range(40):
            assert handle.pread(4096, index * GIB) == (ZEROS if index % 2 else OLD)
        assert handle.pread(4096, COLD + 32 * MIB) == ZEROS
        handle.trim(GIB, GIB)
        handle.zero(4096, HOLE)
    disk.pwrite(NEW, COLD)
    disk.trim(4096, 2 * GIB)
    assert (disk.pread(4096, COLD), disk.pread(4096, 2 * GIB)) == (NEW, ZEROS)
    assert (disk.aio_in_flight(), clone.aio_in_flight()) == (1, 2)
    stack.mds.start()
    for handle, cookies in first_writes.items():
        _complete(handle, cookies)
        assert handle.pread(8192, HOLE) == ZEROS + NEW
    assert clone.pread(8192, COLD) == OLD + NEW

    with hanging(stack.chunkserver):
        assert disk.pread(4096, GIB) == ZEROS  # the MDS confirms it
    close(disk)
    close(clone)


def test_waiting_nbd_requests_leave_slots_and_memory_to_others(stack):
    _fill(stack)
    _fill(stack, "other")
    join, disk, other = _nbd_writers(stack, "disk", "other")
    large = [join("disk") for _ in range(8)]
    with hanging(stack.mds):
        cookies = {disk: _send(disk, NEW, range(HOLE, HOLE + 300 * 4096, 4096))}
        assert disk.pread(4096, COLD) == OLD
        time.sleep(2)  # the requests for the segment time out
        for handle in large:
            cookies[handle] = _send(handle, NEW * 1024, [GIB] * 8)
        assert other.pread(8 * MIB, COLD)[:4096] == OLD
        other.pwrite(NEW * 2048, 0)
    for handle, waiting in cookies.items():
        _complete(handle, waiting)
    assert disk.pread(300 * 4096, HOLE) == NEW * 300
    for handle in (*large, disk, other):
        close(handle)


def _checked_client(stack, number, writes, wrapper=(), env=None):
    """Uses cells of two segments that do not exist yet. Returns the process and its history."""
    notes, log = stack.folder / f"{number}.history", stack.folder / f"client-{number}.log"
    argv = [*wrapper, sys.executable, "-P", "-m", "chaos.client", "--mds", stack.mds_address]
    argv += ["--volume", "disk", "--layout", f"{GIB}:4,{2 * GIB}:4", "--history", str(notes)]
    argv += ["--client", str(number), "--writes", str(writes), "--think", "5"]
    env = {"PYTHONPATH": str(Path(__file__).parents[1]), **(env or {})}
    daemon = Daemon(f"client-{number}", argv, log, lambda: says(log, "opened"), env=env)
    return daemon.start(), history.Follower(notes)


@pytest.mark.parametrize("lease_s", [LEASE_S, LEASE_MAX_S], ids=["expired", "valid"])
def test_fenced_writer_without_the_mds_reads_no_stale_zeros(stack, lease_s):
    if reason := isolation.missing():
        pytest.skip(reason)
    stack.restart_mds(lease_s=lease_s)
    stack.create_volume("disk", "3G")
    port, first, second = free_port(), [], []

    def await_event(records, follower, event):
        start = time.monotonic_ns()

        def happened():
            records.extend(follower.read())
            return sum(r.event == event and r.time > start for r in records) > 20

        wait_until(happened, "IO")

    with contextlib.ExitStack() as resources:
        host = isolation.Host([stack.mds_port], port, always=[stack.chunkserver_port])
        resources.callback(host.close)
        old, old_notes = _checked_client(stack, 1, 0, host.wrapper, _metrics(port))
        resources.callback(old.kill)
        await_map(port, "disk")
        host.cut()
        time.sleep(LEASE_S if lease_s == LEASE_S else 0)
        await_event(first, old_notes, history.SEEN)
        new, new_notes = _checked_client(stack, 2, 50)
        resources.callback(new.kill)
        await_event(second, new_notes, history.WRITTEN)
        lives = [first + old_notes.read(), second + new_notes.read()]
        assert history.served_after_fence(lives) == []
        assert old.wait() == FENCED
        assert new.stop() == 0
        lives = [lives[0] + old_notes.read(), lives[1] + new_notes.read()]
    assert history.served_after_fence(lives) == []
    assert linear.check(history.operations(lives, fencing=True), None) == []


def _login(target, lun=1, node="a"):
    name = f"iqn.2026-11.test:{node}"
    session = RawSession(target.portal(), target.name, initiator=name, lun=lun, isid=lun)
    session.run(scsi.test_unit_ready())
    return session


def _read(offset):
    return scsi.read16(offset // 512, 8)


def _write(offset):
    return scsi.write16(offset // 512, 8)


def _await_groups(session, count):
    def known():
        answer = session.run(scsi.report_target_port_groups(), in_length=4096)
        return answer.status == scsi.GOOD and len(scsi.port_groups_of(answer.data)) == count

    wait_until(known, "the port groups")


def _repeat(session, task, cdb, data=b"", in_length=0):
    """Returns the final answer, as an initiator that repeats a command after BUSY."""
    assert session.wait([task])
    answers = [task.answer]

    def final():
        answer = answers.pop() if answers else session.run(cdb, data, in_length=in_length)
        again = answer.status == scsi.BUSY or answer.key == scsi.UNIT_ATTENTION
        return None if again else answer

    return wait_until(final, "an answer")


def test_waiting_commands_cost_no_sessions_and_hold_up_no_others(targets):
    stack, port = targets.stack, free_port()
    stack.restart_mds(lease_s=SHORT_LEASE_S)
    for name in ("disk", "impatient", "golden"):
        _fill(stack, name)

    def start(group, **more):
        own = {"gateway": f"g{group}", "group": str(group), "timeout": NEVER}
        writable = own | ({"standby": "yes"} if group == 2 else {})
        luns = [
            Lun("disk", 1, options=writable),
            Lun("impatient", 2, options=writable | {"timeout": "1"}),
            Lun("golden", 3, options=own | {"read-only": "yes"}),
        ]
        return targets.target(luns, **more)

    other_port = free_port()
    first, second = start(1, env=_metrics(port)), start(2, env=_metrics(other_port))
    with contextlib.ExitStack() as resources:
        grower, impatient, reader = (resources.enter_context(_login(first, n)) for n in (1, 2, 3))
        standby = resources.enter_context(_login(second))
        for session in (grower, impatient, reader):
            _await_groups(session, 2)
        for name in ("disk", "impatient", "golden"):
            await_map(port, name)
        await_map(other_port, "golden")
        stack.mds.kill()
        writes = [grower.submit(_write(HOLE + 4096 * n), NEW) for n in range(300)]
        timed_out = [impatient.submit(_write(HOLE + 4096 * n), NEW) for n in range(150)]
        assert impatient.wait(timed_out)
        assert {task.answer.status for task in timed_out} == {scsi.BUSY}
        wait_until(lambda: reader.run(scsi.test_unit_ready()).key == scsi.NOT_READY, "the pause")
        read = reader.submit(_read(COLD), in_length=4096)
        assert not reader.wait([read], 3)  # a gateway would have closed its sessions by now

        for lun in (1, 2):
            with _login(first, lun, "b") as host:
                for cdb, data, expected in (
                    (_read(COLD), b"", OLD),
                    (_read(HOLE), b"", ZEROS),
                    (_write(COLD), NEW, b""),
                ):
                    length = len(expected)
                    task = host.submit(cdb, data, in_length=length)
                    answer = _repeat(host, task, cdb, data, length)
                    assert (answer.status, answer.data) == (scsi.GOOD, expected)
        assert standby.run(scsi.inquiry(), in_length=255).status == scsi.GOOD
        grower.pump()
        assert writes[0].answer is None

        stack.mds.start()
        assert _repeat(reader, read, _read(COLD), in_length=4096).data == OLD
        assert _repeat(grower, writes[0], _write(HOLE), NEW).status == scsi.GOOD
        assert grower.wait(writes)
        assert grower.run(_read(HOLE), in_length=4096).data == NEW
    assert not any(says(target.log, "closing all sessions") for target in (first, second))


@pytest.mark.parametrize("lost", ["mds", "everything"])
def test_first_write_leaves_a_gateway_whose_peer_can_serve_it(targets, lost):
    if reason := isolation.missing():
        pytest.skip(reason)
    stack, port = targets.stack, free_port()
    _fill(stack)
    ports = [stack.mds_port, stack.chunkserver_port]
    cut = 1 if lost == "mds" else 2
    host = isolation.Host(ports[:cut], port, always=ports[cut:])
    try:
        first = targets.gateway("g1", 1, timeout=NEVER, ports=[port], wrapper=host.wrapper)
        second = targets.gateway("g2", 2, standby=True, timeout=NEVER)
        with _login(first) as stranded, _login(second) as other:
            _await_groups(stranded, 2)
            assert stranded.run(_read(HOLE), in_length=4096).data == ZEROS
            host.cut()
            write = stranded.submit(_write(HOLE), NEW)
            if lost == "mds":  # as the standby's gateway does when the writer has lost the MDS
                groups = scsi.set_groups_list([(scsi.ACTIVE_OPTIMIZED, 2)])
                take_over = scsi.set_target_port_groups(len(groups))
                assert other.run(take_over, groups).status == scsi.GOOD
            assert stranded.wait([write])
            assert write.answer.key == scsi.NOT_READY
            wait_until(lambda: stranded.pump(0.1) or not stranded.connected, "the session's end")
    finally:
        targets.close()
        host.close()
