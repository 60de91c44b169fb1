# SPDX-License-Identifier: BSD-3-Clause
"""The clients' volumes and their contents. As a program, with an MDS and the clients' names, it
creates them. In the test's process, gRPC's threads would be in another network namespace."""

import dataclasses
import hashlib
import sys

import copygate

from chaos.availability.table import FAULTS

ORIGIN = "origin"
BLOCK, _SEGMENT = 4096, 1 << 30


def volume_name(client, kind):
    return {"volume": client, "clone": f"{client}-clone", "snapshot": f"{ORIGIN}@{client}"}[kind]


@dataclasses.dataclass(frozen=True)
class Places:
    """Each fault has segments that no gateway has used before. Segment 0 is in constant use."""

    cold: int
    hole: int
    fresh: int

    @property
    def trimmed(self):
        return self.cold + BLOCK


PLACES = {
    fault: Places(*((3 * number + step) * _SEGMENT for step in (1, 2, 3)))
    for number, fault in enumerate(FAULTS)
}


def content(*words):
    return hashlib.sha256(repr(words).encode()).digest() * (BLOCK // 32)


def _create(mds, clients):
    with copygate.connect(mds) as cluster:
        for name in (ORIGIN, *clients):
            cluster.volumes.create(name, (3 * len(FAULTS) + 1) * _SEGMENT)
            with cluster.volumes.open(name, "r+b") as disk:
                for offset in (0, *(places.cold for places in PLACES.values())):
                    disk.seek(offset)
                    disk.write(2 * content(name, offset))
        for name in clients:
            cluster.snapshots.create(volume_name(name, "snapshot"))
            cluster.clones.create(volume_name(name, "snapshot"), volume_name(name, "clone"))


if __name__ == "__main__":
    _create(sys.argv[1], sys.argv[2:])
