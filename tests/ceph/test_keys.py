# SPDX-License-Identifier: BSD-3-Clause
"""A linked volume follows its Ceph user's key."""

import base64
import json
import os
import struct

import pytest
from support.ceph import MON_CAPS, OSD_CAPS, POOL, keyring_entry
from support.libnbd import close, connect
from support.process import says
from support.waiting import wait_until


class User:
    """A Ceph user with a keyring of its own, which the stack's programs use."""

    def __init__(self, stack, ceph):
        self.ceph, self.name = ceph, ceph.create_user()
        self.keyring, self._next = stack.folder / "keyring", stack.folder / "keyring.next"
        self.keyring.write_text((ceph.folder / "keyring").read_text())
        stack.env = stack.env | {"CEPH_ARGS": f"--keyring /nonexistent,{self.keyring}"}

    def generate(self):
        self._next.write_text(keyring_entry(f"client.{self.name}", mon=MON_CAPS, osd=OSD_CAPS))

    def tell_ceph(self):
        self.ceph.ceph("auth", "import", "-i", self._next)

    def tell_gateways(self):
        self.keyring.write_text(self._next.read_text())


@pytest.fixture
def user(stack, ceph):
    return User(stack, ceph)


@pytest.fixture
def image(stack, ceph, user):
    name = ceph.create_image("16M")
    stack.copygate("volume", "link", "disk", f"rbd:{POOL}/{name}", "--ceph-user", user.name)
    return name


def _locks(ceph, image):
    return json.loads(ceph.rbd("lock", "ls", "--format", "json", image))


def _reconnected(server):
    return says(server.daemon.log, "reconnected to Ceph")


def test_replaced_key_costs_no_request(stack, ceph, user, image):
    writing, reading = stack.gateway("disk"), stack.gateway("disk")
    writer = connect(writing.uri)
    writer.pwrite(bytes(8), 0)
    reader, [lock], counter = connect(reading.uri), _locks(ceph, image), iter(range(1, 1 << 62))

    def works_until(condition, what):
        def step():
            data = struct.pack("<Q", next(counter))
            writer.pwrite(data, 0)
            assert reader.pread(8, 0) == data
            return condition()

        wait_until(step, what)

    user.generate()
    user.tell_gateways()
    works_until(lambda: says(writing.daemon.log, "access denied"), "a key that Ceph lacks")
    user.tell_ceph()
    works_until(lambda: _reconnected(writing) and _reconnected(reading), "the new key")
    works_until(lambda: True, "one more write")
    assert lock["address"] in ceph.ceph("osd", "blocklist", "ls")
    reader.pwrite(b"took over", 0)
    for handle in (writer, reader):
        close(handle)
    wait_until(lambda: not _locks(ceph, image), "the release of the lock")


def test_key_type_that_librbd_lacks_is_named(stack, user):
    key = base64.b64encode(struct.pack("<HIIH", 2, 0, 0, 32) + os.urandom(32)).decode()
    user.keyring.write_text(f"[client.{user.name}]\n\tkey = {key}\n")
    link = ("volume", "link", "disk", f"rbd:{POOL}/any", "--ceph-user", user.name)
    refused = stack.copygate(*link, status=None)
    assert refused.returncode
    assert "aes256k" in refused.stderr
