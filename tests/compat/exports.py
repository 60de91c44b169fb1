# SPDX-License-Identifier: BSD-3-Clause
"""iSCSI exports of a volume and of a linked Ceph image. A stored archive depends on them."""

import contextlib

import pytest
from support import scsi
from support.ceph import POOL, USER, Ceph
from support.iscsi_service import PREFIX, Iscsi
from support.libiscsi import IscsiError, Session
from support.process import free_address
from support.tools import run
from support.waiting import wait_until

from gateway.api.exports import Exports

POOL_FILE = "ceph-pool"
FSID = "c0b16a7e-0000-4000-8000-000000000001"
BLOCK_SIZES = {"exported": 4096, "linked": 512}
LUN, KEY = 3, 0xC0FFEE
HOLDER, OTHER, STRANGER = (f"iqn.2026-11.test:{name}" for name in ("holder", "other", "stranger"))
CHAP, MUTUAL = ("initiator", "first-secret"), ("target", "second-secret")
DATA = bytes(range(256)) * 16


def _ceph(stack):
    """A link names its Ceph cluster, pool and image by their IDs."""
    ceph = Ceph(stack.folder / "ceph")
    ceph.fsid = FSID
    stack.env["CEPH_CONF"] = str(ceph.conf)
    return ceph


def _export(stack, volume, **settings):
    """Returns the new portal."""
    portal = free_address()
    Exports(stack.session, stack.sockets).create(volume, gateway="g1", portals=[portal], **settings)
    return portal


@contextlib.contextmanager
def _gateway(stack):
    with contextlib.closing(Iscsi(stack, "g1")) as gateway:
        gateway.daemon.start()
        wait_until(
            lambda: all(gateway.state_of(volume) == "serving" for volume in BLOCK_SIZES),
            "the targets",
            interval=0.1,
        )
        yield


def _log_in(portal, volume, **changes):
    options = {"initiator": HOLDER, "chap": CHAP, "mutual": MUTUAL} | changes
    session = Session(portal, f"{PREFIX}:{volume}", lun=LUN, **options)
    session.clear_attentions()
    return session


def _identity(session):
    """The serial number, the designators, and the number and size of the blocks."""
    commands = (scsi.inquiry(0x80), scsi.inquiry(0x83), scsi.read_capacity10())
    return [session.good(command, in_length=255).hex() for command in commands]


def _write_and_reserve(portal, volume):
    with _log_in(portal, volume) as session:
        session.good(scsi.write10(1, len(DATA) // BLOCK_SIZES[volume]), DATA)
        register = scsi.persistent_out(scsi.REGISTER)
        session.good(register, scsi.reserve_parameters(0, KEY, aptpl=True))
        reserve = scsi.persistent_out(scsi.RESERVE, scsi.WRITE_EXCLUSIVE)
        session.good(reserve, scsi.reserve_parameters(KEY))
        return {"portal": portal, "identity": _identity(session)}


def write(stack):
    """Saves Ceph's objects in POOL_FILE. Returns what `serving` and `compare` need, by volume."""
    settings = {"lun": LUN, "acl": [HOLDER, OTHER], "chap": CHAP, "mutual_chap": MUTUAL}
    stack.create_volume("exported", "1M")
    with _ceph(stack) as ceph:
        image = f"rbd:{POOL}/{ceph.create_image('1M')}"
        stack.copygate("volume", "link", "linked", image, "--ceph-user", USER)
        portals = {
            volume: _export(stack, volume, block_size=size, **settings)
            for volume, size in BLOCK_SIZES.items()
        }
        with _gateway(stack):
            stored = {volume: _write_and_reserve(portals[volume], volume) for volume in portals}
        run("rados", "--pool", POOL, "export", stack.folder / POOL_FILE, env=ceph.env)
    return stored


@contextlib.contextmanager
def serving(stack, stored):
    """Starts Ceph and the gateway. Yields new portals, because the stored ports may be in use."""
    listed = Exports(stack.session, stack.sockets).list().exports
    assert {one.gateways[0].portals for one in listed} == {(s["portal"],) for s in stored.values()}
    portals = {volume: _export(stack, volume) for volume in stored}
    with _ceph(stack) as ceph:
        run("rados", "--pool", POOL, "import", stack.folder / POOL_FILE, env=ceph.env)
        with _gateway(stack):
            yield portals


def compare(portal, volume, stored):
    """Checks what `write` has left, and overwrites the data."""
    for refused in ({"initiator": STRANGER}, {"chap": None, "mutual": None}):
        with pytest.raises(IscsiError):
            _log_in(portal, volume, **refused)
    blocks = len(DATA) // BLOCK_SIZES[volume]
    with _log_in(portal, volume) as holder, _log_in(portal, volume, initiator=OTHER) as other:
        assert _identity(holder) == stored["identity"]
        assert holder.good(scsi.read10(1, blocks), in_length=len(DATA)) == DATA
        reservation = other.good(scsi.persistent_in(scsi.READ_RESERVATION), in_length=8192)
        assert scsi.reservation_of(reservation) == (KEY, scsi.WRITE_EXCLUSIVE)
        holder.good(scsi.write10(1, blocks), DATA[::-1])
        assert other.execute(scsi.write10(1, blocks), DATA).status == scsi.RESERVATION_CONFLICT
        assert other.good(scsi.read10(1, blocks), in_length=len(DATA)) == DATA[::-1]
