# SPDX-License-Identifier: BSD-3-Clause
# ruff: noqa: F401, F811
"""Ceph's daemons restart while a gateway's connection still has a replaced key."""

import contextlib
import shutil
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
from support.ceph import Ceph
from support.libnbd import connect, nbd
from support.process import says
from support.waiting import LIMIT_S, wait_until

from ceph.test_keys import _locks, image, user

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(scope="module")
def ceph(tmp_path_factory):
    with Ceph(tmp_path_factory.mktemp("ceph"), durable=True) as cluster:
        yield cluster
    shutil.rmtree(cluster.folder)


@contextlib.contextmanager
def _old_key_is_refused(ceph, user):
    """Connections with the old key miss the OSD's next start, and hang."""
    user.generate()
    user.tell_ceph()
    for daemon in (ceph.mon, *ceph.osds):
        daemon.kill()
        daemon.start()
    ceph.rbd("ls")
    with ThreadPoolExecutor() as pool:
        try:
            yield pool
        finally:
            user.tell_gateways()


def test_hanging_write_completes_with_the_new_key(stack, ceph, user, image):
    writer = connect(stack.gateway("disk").uri)
    writer.pwrite(b"old", 0)
    with _old_key_is_refused(ceph, user) as pool:
        write = pool.submit(writer.pwrite, b"new", 0)
        assert not wait([write], timeout=5).done
        user.tell_gateways()
        write.result(LIMIT_S)
    assert writer.pread(3, 0) == b"new"


def test_new_key_does_not_revive_a_writer_whose_lock_was_broken(stack, ceph, user, image):
    server = stack.gateway("disk")
    writer = connect(server.uri)
    writer.pwrite(b"old", 0)
    with _old_key_is_refused(ceph, user):
        [lock] = _locks(ceph, image)
        ceph.rbd("lock", "rm", image, lock["id"], lock["locker"])
    wait_until(lambda: says(server.daemon.log, "lock was broken"), "the refusal")
    with pytest.raises(nbd.Error, match="ESHUTDOWN"):
        writer.pwrite(b"new", 0)
