# SPDX-License-Identifier: BSD-3-Clause
"""The life of a volume with data in thousands of segments."""

import copygate
import pytest
from support.scale import BLOCK, check_segments, offset_in, write_segments
from support.waiting import wait_until

from gateway.base.session import Session

TOPOLOGY = """
[[pool]]
name = "other"
replicas = 1

[[server]]
name = "node2"
pool = "other"
zone = "a"
"""


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("segments", [100, 5000])
def test_volume_is_backed_up_restored_replicated_rolled_back_moved_and_deleted(
    stack_factory, tmp_path, monkeypatch, segments
):
    here, there = stack_factory(), stack_factory()
    (tmp_path / "topology.toml").write_text(TOPOLOGY)
    here.copygate("topology", "apply", tmp_path / "topology.toml")
    here.add_chunkserver("--server", "node2")
    wait_until(lambda: any(c["copyset"].startswith("2-") for c in here.copysets()), "copysets")
    here.wait_for_leaders()
    grpc = {one.mds_address: f"127.0.0.1:{one.grpc_port}" for one in (here, there)}
    monkeypatch.setattr(Session, "find_server", lambda session: grpc[session.mds])
    with (
        here.new_session() as session,
        there.new_session() as remote,
        copygate.connect(here.mds_address) as cluster,
    ):
        volumes, snapshots = cluster.volumes, cluster.snapshots
        backups = cluster.backups(tmp_path / "backups")
        volumes.create("v", "64T")
        first = dict.fromkeys(range(segments), 1)
        write_segments(session, "v", first)
        assert volumes.details("v").used == segments * BLOCK
        assert backups.create("v").read == segments * BLOCK
        cluster.replication.replicate("v", there.mds_address)
        snapshots.create("v@first")

        changed = [0, segments // 2, segments - 1, 65535]
        second = first | dict.fromkeys(changed, 2)
        write_segments(session, "v", changed, 2)
        shown = []
        ranges = snapshots.diff("v@first", progress=shown.append).ranges
        assert [(r.offset, r.length) for r in ranges] == [(offset_in(s), BLOCK) for s in changed]
        assert shown[0].done < shown[-1].done == shown[-1].total
        backup = backups.create("v")
        assert backup.read == len(changed) * BLOCK
        backups.restore(backup.id, "restored")
        check_segments(session, "restored", second)
        sent = cluster.replication.replicate("v", there.mds_address)
        assert sent.copied == len(changed) * BLOCK
        check_segments(remote, f"{sent.replica}@{sent.state}", second)

        kept = snapshots.rollback("v@first").kept
        check_segments(session, "v", first)
        volumes.move("v", "other")
        assert volumes.get("v").pool == "other"
        check_segments(session, "v", first)
        check_segments(session, kept, second)

        for name in ("v", "restored"):
            volumes.delete(name, permanent=True, with_snapshots=True)
        wait_until(lambda: not volumes.list_deleted(), "the purge", limits=10)
        wait_until(
            lambda: not any(here.folder.glob("chunkserver*/chunks/*/chunk_*")),
            "the deletion of the chunks", limits=10,
        )  # fmt: skip
