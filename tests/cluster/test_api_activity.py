# SPDX-License-Identifier: BSD-3-Clause
"""IO activity, from the IO core through the MDS to the library."""

import copygate
import pytest
from support.secured import SecuredStack
from support.waiting import wait_until


def test_io_of_open_and_closed_volumes_is_shown_to_every_reader(tmp_path):
    def connect(identity):
        grpc = f"127.0.0.1:{stack.grpc_port}"
        return copygate.connect(stack.mds_address, mds_grpc=grpc, identity=identity)

    def totals(user):
        found = user.activity()
        names = ("read_iops", "write_iops", "read_bandwidth", "write_bandwidth")
        return [found.step_s * sum(getattr(s, name) for s in found.samples) for name in names]

    with SecuredStack(tmp_path) as stack, connect(stack.admin) as admin:
        admin.volumes.create("a", "64M")
        with admin.volumes.open("a", "r+b") as closed:
            for _ in range(30):
                closed.write(b"x" * 8192)
        admin.snapshots.create("a@s")
        # A volume reports with WatchFile, and a snapshot with RefreshSession.
        with admin.volumes.open("a") as volume, admin.volumes.open("a@s") as snapshot:
            for _ in range(50):
                assert volume.read(4096) == snapshot.read(4096)
            expected = pytest.approx([100, 30, 100 * 4096, 30 * 8192], rel=0.005)
            wait_until(lambda: totals(admin) == expected, interval=0.2)
        assert all(s.write_latency_us > 0 for s in admin.activity().samples if s.write_iops)
        for identity in (stack.user("watcher", ["monitor"]), stack.user("other", read=["b"])):
            with connect(identity) as user:
                assert totals(user) == expected
