# SPDX-License-Identifier: BSD-3-Clause
"""Simultaneous writers, Ctrl-C, cancellation and fork in the Python library."""

import contextlib
import io
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import copygate
import pytest
from support.stack import Stack, hanging
from support.waiting import LIMIT_S

from gateway.core import Client
from gateway.volumes import writing

MIB = 1 << 20
DATA = bytes(range(256)) * (4 * MIB // 256)


@pytest.fixture(scope="module")
def stack(tmp_path_factory):
    with Stack(tmp_path_factory.mktemp("interruptions"), mds_options=("--copysets", "2")) as made:
        yield made


@pytest.fixture
def cg(stack):
    with copygate.connect(stack.mds_address, mds_grpc=f"127.0.0.1:{stack.grpc_port}") as connection:
        yield connection


def fill(cg, name):
    cg.volumes.create(name, len(DATA))
    with cg.volumes.open(name, "r+b") as file:
        file.write(DATA)


def clients(cg, name):
    return cg.volumes.details(name).clients


@contextlib.contextmanager
def signalled(handler=signal.default_int_handler, after_s=0.3):
    """Runs a signal handler in this thread after a moment."""
    previous = signal.signal(signal.SIGUSR1, handler)
    timer = threading.Timer(after_s, signal.pthread_kill, (threading.get_ident(), signal.SIGUSR1))
    timer.start()
    try:
        yield
    finally:
        timer.join()
        signal.signal(signal.SIGUSR1, previous)


def test_one_of_simultaneous_writers_gets_the_volume(cg, monkeypatch):
    cg.volumes.create("race", MIB)
    before, after, check = threading.Barrier(4), threading.Barrier(4), writing.refuse_in_use
    waited = threading.local()

    def check_together(*arguments, **options):
        check(*arguments, **options)
        if not hasattr(waited, "once"):
            waited.once = before.wait(LIMIT_S)

    def use(_):
        try:
            file = cg.volumes.open("race", "r+b")
        except copygate.BusyError:
            return 0
        finally:
            after.wait(LIMIT_S)
        with file:
            return file.write(b"x")

    monkeypatch.setattr(writing, "refuse_in_use", check_together)
    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(use, range(4))) == [0, 0, 0, 1]
    assert not clients(cg, "race")


def test_reader_blocks_no_writer_and_a_writer_blocks_all(stack, cg):
    fill(cg, "read")
    cg.snapshots.create("read@s")
    bench = ("bench", "read", "--rw", "write", "--destroy-data", "--runtime", "0.05", "--ramp", "0")
    writers = (
        lambda: cg.volumes.open("read", "r+b").close(),
        lambda: cg.snapshots.rollback("read@s", keep_current=False),
        lambda: cg.images.import_image(io.BytesIO(DATA), "read", overwrite=True),
    )
    with cg.volumes.open("read"):
        for write in writers:
            write()
    with cg.volumes.open("read", "r+b") as file:
        for write in writers:
            with pytest.raises(copygate.BusyError):
                write()
        stack.copygate(*bench, status=5)
        file.write(b"not fenced")
        stack.copygate(*bench, "--take-over")
        cg.volumes.open("read", "r+b").close()  # the fenced client blocks nobody


def test_interrupted_write_under_a_limit_leaves_the_file_usable(cg):
    fill(cg, "limited")
    cg.limits.set("limited", write_bandwidth="64K")
    with cg.volumes.open("limited", "r+b") as file:
        file.write(bytes(MIB))
        with pytest.raises(KeyboardInterrupt), signalled():
            file.write(bytes(MIB))
        assert file.read() == DATA[MIB:]
    assert not clients(cg, "limited")


def test_io_and_opening_are_interrupted_while_servers_hang(stack, cg):
    fill(cg, "frozen")
    with Client(stack.mds_address) as client:
        volume = client.open_volume("frozen", io_timeout=3600)
        with hanging(stack.chunkserver, stack.mds):
            with pytest.raises(KeyboardInterrupt), signalled():
                volume.pwrite(DATA, 0)
            with pytest.raises(KeyboardInterrupt), signalled():
                client.open_volume("frozen", read_only=True, open_timeout=3600)
        volume.pwrite(b"again", 0)
        assert volume.pread(len(DATA), 0) == b"again" + DATA[5:]


def test_signal_handler_can_close_the_volume_of_the_waiting_call(stack, cg):
    fill(cg, "handler")
    file = cg.volumes.open("handler", "r+b")

    def leave(*_):
        file.close()
        sys.exit()

    with hanging(stack.chunkserver), pytest.raises(SystemExit), signalled(leave):
        file.write(DATA)
    assert not clients(cg, "handler")


@pytest.mark.parametrize("how", ["signal", "event"])
@pytest.mark.parametrize("what", ["import", "rollback", "flatten"])
def test_operation_under_a_limit_ends_and_releases_the_volume(cg, tmp_path, what, how):
    name, cancel = f"{what}-{how}", threading.Event()
    fill(cg, name)
    cg.snapshots.create(f"{name}@s")
    with cg.volumes.open(name, "r+b") as file:
        file.write(DATA[::-1])
    if what == "flatten":
        name = cg.clones.create(f"{name}@s", f"{name}-clone").path
    (tmp_path / "in.raw").write_bytes(DATA)
    cg.limits.set(name, bandwidth="64K")
    run = {
        "import": lambda **k: cg.images.import_image(
            tmp_path / "in.raw", name, overwrite=True, **k
        ),
        "rollback": lambda **k: cg.snapshots.rollback(f"{name}@s", **k),
        "flatten": lambda **k: cg.clones.flatten(name, **k),
    }[what]
    main = threading.get_ident()
    end = cancel.set if how == "event" else lambda: signal.pthread_kill(main, signal.SIGUSR1)
    timer = threading.Timer(0.2, end)

    def start(_):
        if timer.ident is None:
            timer.start()

    previous = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    expected = copygate.OperationCancelledError if how == "event" else KeyboardInterrupt
    try:
        with pytest.raises(expected):
            run(cancel=cancel, progress=start, notice=start)
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert not clients(cg, name)
    cg.limits.set(name, clear=True)
    cg.volumes.accept(name)
    with cg.volumes.open(name) as file:
        same = sum(file.read(MIB) == DATA[:MIB] for _ in range(4)) * MIB
    # The four requests were all waiting, and the limit lets one pass every 16 s.
    assert (cg.volumes.used(name)[f"/{name.lstrip('/')}"] if what == "flatten" else same) <= 2 * MIB


FORKING = """
import os, sys, copygate
connect = lambda: copygate.connect(sys.argv[1], mds_grpc=sys.argv[2])
cluster = connect()
disk = cluster.volumes.open("forked", "r+b")
disk.write(b"a")
if os.fork() == 0:
    for use in (cluster.volumes.list, lambda: disk.write(b"c"), lambda: connect().status()):
        try:
            use()
        except copygate.CopygateError as error:
            print(error)
    if sys.argv[3] == "close":
        disk.close()
        cluster.close()
    sys.exit()
assert os.wait()[1] == 0
disk.write(b"b")
assert len(cluster.volumes.details("forked").clients) == 1
disk.close()
"""


def test_forked_child_gets_errors_and_leaves_the_parent_alone(stack, cg):
    cg.volumes.create("forked", MIB)
    for ending in ("close", "exit"):
        addresses = (stack.mds_address, f"127.0.0.1:{stack.grpc_port}")
        command = [sys.executable, "-P", "-W", "ignore", "-c", FORKING, *addresses, ending]
        done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S, check=False)
        assert (done.returncode, done.stderr) == (0, "")
        assert done.stdout.count("after fork()") == 3
