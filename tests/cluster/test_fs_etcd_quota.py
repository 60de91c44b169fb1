# SPDX-License-Identifier: BSD-3-Clause
"""File systems stop growing before etcd is full."""

import contextlib
import errno
import fcntl
import itertools
import os
import socket
import socketserver
import threading

import pytest
from support.csi import session_of
from support.etcd import Etcd
from support.fs import Shares, needs_fuse, raises_errno, refuses_writes
from support.process import says
from support.waiting import LIMIT_S, wait_until

from gateway.health import health

pytestmark = needs_fuse

QUOTA = 4_000_000


@pytest.fixture
def etcd(tmp_path):
    made = Etcd(tmp_path, 1, f"--quota-backend-bytes={QUOTA}").start()
    yield made
    made.stop()


@pytest.fixture
def shares(stack):
    with Shares(stack, 20 * LIMIT_S) as made:
        yield made


def start(shares, *options):
    service = shares.service("--etcd", *options).start()
    wait_until(lambda: says(service.log, "serving file systems"))
    shares.fs("create", "shared")
    point = shares.mount("shared")
    (point / "keep").write_text("hello")
    return point


def add(path):
    path.touch()
    os.setxattr(path, "user.x", os.urandom(40_000))


def fill(point):
    """Returns how many files have fitted."""
    with raises_errno(errno.ENOSPC):
        for count in itertools.count():
            add(point / str(count))
    return count


def never_overflowed(etcd):
    return not says(etcd.members[0].log, "NOSPACE") and etcd.ctl("put", "a", "b").returncode == 0


def test_growth_is_refused_until_files_are_deleted(shares, etcd):
    point = start(shares, etcd.endpoints[0])
    count = fill(point)
    assert 0.3 * QUOTA < 40_000 * count < 0.6 * QUOTA
    with raises_errno(errno.ENOSPC):
        (point / "more").mkdir()
    wait_until(lambda: refuses_writes(point / "0"), interval=0.2)
    with session_of(shares.stack) as cluster:
        wait_until(lambda: "cannot grow" in "".join(health.status(cluster).faults), interval=0.2)
        assert health.status(cluster).ready
        with (shares.mount("shared") / "keep").open() as file:
            fcntl.lockf(file, fcntl.LOCK_SH)
            assert file.read() == "hello"
        os.truncate(point / "keep", 1)
        for number in range(10):
            (point / str(number)).unlink()
        add(point / "more")  # the trash gives way
        wait_until(lambda: health.status(cluster).healthy, interval=0.2)
        assert 0 < health.status(cluster).file_systems_etcd.used < 0.6 * QUOTA
    assert never_overflowed(etcd)


def test_history_and_trash_do_not_fill_etcd(shares, etcd):
    point = start(shares, etcd.endpoints[0])
    for _ in range(QUOTA // 40_000):
        os.setxattr(point / "keep", "user.x", os.urandom(40_000))
        add(point / "file")
        (point / "file").unlink()
    assert never_overflowed(etcd)


@contextlib.contextmanager
def only_grpc(url):
    """A proxy that refuses /metrics."""

    def pump(source, target):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                target.sendall(data)

    def serve(client, *_):
        if client.recv(3, socket.MSG_PEEK) != b"GET":
            with socket.create_connection(("127.0.0.1", int(url.rpartition(":")[2]))) as server:
                threading.Thread(target=pump, args=(server, client), daemon=True).start()
                pump(client, server)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), serve) as proxy:
        proxy.daemon_threads = True
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{proxy.server_address[1]}"
        proxy.shutdown()


@pytest.mark.parametrize("is_given", [True, False])
def test_quota_is_kept_without_metrics(shares, etcd, is_given):
    with only_grpc(etcd.endpoints[0]) as url, session_of(shares.stack) as cluster:
        point = start(shares, url, "--no-etcd-discovery", *[f"--etcd-quota={QUOTA}"] * is_given)
        wait_until(lambda: health.status(cluster).file_systems_etcd, interval=0.2)
        assert any("--etcd-quota" in text for text in health.status(cluster).warnings) != is_given
        for number in range(fill(point) * 3 // 4):
            (point / str(number)).unlink()
        assert (point / "keep").read_text() == "hello"
        add(point / "more")
        assert never_overflowed(etcd) == is_given
