# SPDX-License-Identifier: BSD-3-Clause
"""A replica catches up from a leader of another release, while snapshots come and go."""

import pytest
from compat.releases import BUILD_TIMEOUT_S, CURRENT
from compat.workload import BLOCK, CHUNK, KIB, MIB, Change, Model, apply, changes
from support import deadlines
from support.leaders import lead_from
from support.stack import Stack
from support.waiting import wait_until

from gateway.api import balance
from gateway.api.snapshots import Snapshots

pytestmark = pytest.mark.timeout(BUILD_TIMEOUT_S)

LOG = 16 * MIB
SIZE = 8 * CHUNK
VOLUMES = ("some", "none", "anew")  # by the snapshots that they have after the outage


class Cluster(Stack):
    """One copyset. The third chunkserver runs the build `third`, and the others run `others`."""

    def __init__(self, folder, others, third):
        options = ("--wal-size", str(LOG))
        super().__init__(
            folder, replicas=3, chunkserver_options=options, mds_options=("--copysets", "1")
        )
        for daemon, build in zip(self.chunkservers, (others, others, third), strict=True):
            daemon.argv[0] = str(build.copygate)
        self.session = self.new_session()
        self.snapshots = Snapshots(self.session)
        self.models = {name: Model(SIZE) for name in VOLUMES}

    def change(self, phase):
        for name in VOLUMES:
            requests = changes(name, SIZE, phase)
            apply(self.mds_address, requests)
            self.models[name].apply(requests)

    def take(self, *paths):
        for path in paths:
            self.snapshots.create(path)
            self.models[path] = self.models[path.partition("@")[0]].copy()

    def delete(self, *paths):
        for path in paths:
            self.snapshots.delete(path)
            del self.models[path]
        wait_until(lambda: not any(one.deleting for one in self.snapshots.list()), "pruning")

    def overrun_log(self):
        requests = [Change("filler", "write", 0, 8 * BLOCK, 0)] * (2 * LOG // (32 * KIB))
        apply(self.mds_address, requests)

    def verify_third(self):
        lead_from(self.session, lambda _: 3)
        for name, model in self.models.items():
            model.compare(self.mds_address, name)
        assert self.chunkserver_metric("leaders", 2) == 1


@pytest.mark.parametrize("released", ["leader", "replica"])
def test_state_copy_between_releases_keeps_every_snapshot(
    release, released, data_folder, monkeypatch
):
    monkeypatch.setattr("gateway.api.copysets.TRANSFER_TIMEOUT_S", deadlines.LONG_S)
    builds = (release, CURRENT) if released == "leader" else (CURRENT, release)
    cluster = Cluster(data_folder, *builds)
    with cluster.session, cluster:
        balance.configure(cluster.session, paused=True)
        for name in (*VOLUMES, "filler"):
            cluster.create_volume(name, str(SIZE))
        cluster.change(0)
        cluster.take("some@s0", "none@s0", "anew@s0")
        cluster.change(1)
        cluster.take("some@s1", "some@same")
        cluster.change(2)
        cluster.take("some@s2")
        lead_from(cluster.session, lambda _: 3)  # so it has all of that
        assert cluster.chunkservers[2].stop() == 0

        cluster.change(3)
        cluster.take("some@s3")
        # These free nothing, versions that the third has, and a volume's last older versions.
        cluster.delete("some@same", "some@s2", "none@s0", "anew@s0")
        cluster.take("anew@s3")
        cluster.change(4)
        cluster.overrun_log()
        cluster.chunkservers[2].start()
        cluster.verify_third()
        assert cluster.chunkserver_metric("copied_bytes_total", 2) > 0

        # Wrong version numbers would show in what the next writes and deletions keep.
        cluster.take("none@s4")
        cluster.change(1)
        cluster.delete("some@s0")
        cluster.verify_third()
        assert "bad block" not in cluster.logs()
