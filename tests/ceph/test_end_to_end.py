# SPDX-License-Identifier: BSD-3-Clause
"""One command serves an existing Ceph image over NBD and iSCSI."""

import random

from support.ceph import POOL, USER
from support.libnbd import close, connect
from support.process import free_address
from support.tools import RUN_FOLDER, run, same
from support.up import Up

MIB = 1 << 20


def test_image_is_served_over_nbd_and_iscsi_without_a_chunkserver(ceph, tmp_path):
    expected = bytearray(random.Random(1).randbytes(8 * MIB))
    ceph.rbd("import", "-", "existing", stdin=bytes(expected))
    options = ("--no-chunkserver", "--iscsi", "--run-dir", str(RUN_FOLDER / "ceph"))
    with Up(tmp_path, *options, volumes=()) as up:
        up.copygate("status", "--check")
        up.copygate("volume", "link", "disk", f"rbd:{POOL}/existing", "--ceph-user", USER)

        handle = connect(up.ready["nbd_of_name"].replace("NAME", "disk"))
        assert same(handle.pread(8 * MIB, 0), expected)
        handle.pwrite(b"n" * 5000, 4 * MIB - 777)
        expected[4 * MIB - 777 : 4 * MIB + 4223] = b"n" * 5000
        handle.trim(8192, MIB)
        expected[MIB : MIB + 8192] = bytes(8192)
        close(handle)

        portal = free_address()
        up.copygate("iscsi", "export", "disk", "--portal", portal, "--run-dir", RUN_FOLDER / "ceph")
        url = f"iscsi://{portal}/iqn.2026-11.io.copygate:disk/1"
        run("qemu-io", "-f", "raw", "-c", "read -P 110 4M 4k", "-c", "write -P 105 6M 1M", url)
        expected[6 * MIB : 7 * MIB] = b"i" * MIB
        up.copygate("status", "--check")
        assert up.daemon.stop() == 0

    ceph.rbd("export", "existing", tmp_path / "exported")
    assert same((tmp_path / "exported").read_bytes(), expected)
