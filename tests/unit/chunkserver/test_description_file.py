# SPDX-License-Identifier: BSD-3-Clause
"""The scrub learns from the descriptions which snapshots a volume has."""

from contextlib import closing

from gateway.chunkserver.description_file import DescriptionFile
from gateway.mds.store import Space, u64
from gateway.mds.store.seal import seal
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st


def _page(snapshots, **fields):
    page = cl.FollowDescriptionsResponse(**fields)
    for field in page.reached.DESCRIPTOR.fields:
        if field.is_required:
            setattr(page.reached, field.name, field.default_value)
    for file_id, number, deleting in snapshots:
        record = st.SnapshotRecord(
            number=number, name="s", length=0, created_us=0, uuid=b"", token=0, deleting=deleting
        )
        key = u64(file_id) + u64(number)
        value = seal(Space.SNAPSHOTS, key, record.SerializeToString())
        page.records.add(name=bytes([Space.SNAPSHOTS]) + key, value=value)
    return page


def test_only_a_complete_copy_names_the_snapshots_that_exist(tmp_path):
    snapshots = [(7, 300, False), (7, 2, False), (7, 5, True), (6, 3, False), (8, 1, False)]
    with closing(DescriptionFile(tmp_path)) as file:
        assert file.snapshots(7) is None
        file.store(_page(snapshots, complete=True))
        assert (file.snapshots(7), file.snapshots(9)) == ([2, 300], [])
        file.store(_page([], reset=True))
        assert file.snapshots(7) is None
