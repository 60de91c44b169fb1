# SPDX-License-Identifier: BSD-3-Clause
"""Lists the volumes that are being restored from a backup."""

from collections.abc import Iterator
from itertools import islice

from gateway.mds.store import Space, Transaction, parse
from gateway.mds.volumes import tree
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

LISTED_MAX = 1000


def incomplete(txn: Transaction) -> Iterator[cl.RestoreStatus]:
    """The volumes that still lack data of their backup, except those in the recycle bin."""
    records = {
        int.from_bytes(key[:8], "big"): parse(st.ParentRecord, value)
        for key, value in txn.scan(Space.PARENTS, skip_damaged=True)
    }
    sources = {i: record.source for i, record in records.items() if record.HasField("source")}
    volumes = {i: sources[r.file_id] for i, r in records.items() if r.file_id in sources}
    for file_id, (path, info) in tree.by_id(txn, islice(volumes, LISTED_MAX)).items():
        if not info.complete and not info.originalFullPathName:
            source = volumes[file_id]
            yield cl.RestoreStatus(volume=path, source=source.name, ip=source.ip, port=source.port)
