# SPDX-License-Identifier: BSD-3-Clause
"""IO activity, from the IO core through the MDS to the library."""

import json
import os
import select
import signal
import subprocess

import copygate
import pytest
from support.secured import SecuredStack
from support.tools import COPYGATE
from support.waiting import wait_until

from gateway.library.connection import Connection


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


def test_top_sorts_the_volumes_and_shows_a_user_only_its_own(tmp_path):
    def top(*options):
        return json.loads(stack.copygate("top", "--json", *options).stdout)

    def is_measured():
        with admin.volumes.open("small", "r+b") as small, admin.volumes.open("big", "r+b") as big:
            for _ in range(20):
                small.write(b"x" * 4096)
            big.write(b"x" * (1 << 20))
        # The load of a closed volume is shown for five seconds.
        found[:] = top(), top("--sort", "Bandwidth"), user.volume_load()
        return [*map(len, found)] == [2, 2, 1]

    found = []
    with SecuredStack(tmp_path) as stack:
        admin = Connection(stack.session)
        for name in ("small", "big"):
            admin.volumes.create(name, "64M")
        grpc, identity = f"127.0.0.1:{stack.grpc_port}", stack.user("other", read=["big"])
        with copygate.connect(stack.mds_address, mds_grpc=grpc, identity=identity) as user:
            wait_until(is_measured)
    by_iops, by_bandwidth, (own,) = found
    assert [one["volume"] for one in by_iops] == ["/small", "/big"]
    assert [one["volume"] for one in by_bandwidth] == ["/big", "/small"]
    assert by_iops[0]["write_bandwidth"] == pytest.approx(4096 * by_iops[0]["iops"], rel=0.01)
    assert (own.volume, own.read_latency_us) == ("/big", None)
    assert own.latency_us == own.write_latency_us > 0


def test_top_refreshes_in_a_terminal_and_outlasts_an_outage(stack):
    def shows(text):
        if select.select([screen], [], [], 0)[0]:
            output.extend(os.read(screen, 1 << 16))
        return text.encode() in output

    stack.create_volume("busy", "64M")
    (screen, terminal), output = os.openpty(), bytearray()
    grpc = f"127.0.0.1:{stack.grpc_port}"
    argv = [COPYGATE, "--mds", stack.mds_address, "--mds-grpc", grpc, "top"]
    argv = ["env", "--default-signal=INT", *argv]  # a background job inherits an ignored SIGINT
    with subprocess.Popen(argv, stdout=terminal, stderr=terminal, env=stack.env) as top:
        try:
            wait_until(lambda: shows("no volume is open"))
            stack.mds.stop()
            wait_until(lambda: shows("trying again"))
            stack.mds.start()
            with copygate.connect(stack.mds_address, mds_grpc=grpc) as cg, cg.volumes.open("busy"):
                wait_until(lambda: shows("/busy"))
        finally:
            top.send_signal(signal.SIGINT)
    os.close(screen)
    os.close(terminal)
    assert top.returncode == 130
