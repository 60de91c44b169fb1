# SPDX-License-Identifier: BSD-3-Clause
"""Writes to one copyset of a chunkserver that is away, until the logs of its other members have
dropped what that chunkserver lacks."""

import argparse
import os
from concurrent.futures import ThreadPoolExecutor

from gateway.api.volumes import Volumes
from gateway.base.session import Session
from gateway.units import parse_size

VOLUME = "filler"
_PIECE = 32 << 10  # larger writes may bypass the log
_CHUNK, _SEGMENT = 16 << 20, 1 << 30
_THREADS = 8


def _overrun(session: Session, chunkserver: int, length: int) -> None:
    def has_replica(offset: int) -> bool:
        copyset = Volumes(session).locate(VOLUME, offset).copyset
        return copyset is not None and any(m.chunkserver == chunkserver for m in copyset.members)

    data = os.urandom(_PIECE)
    with session.core() as client, client.open_volume(VOLUME) as volume:
        volume.pwrite(data, 0)  # allocates the segment
        start = next(filter(has_replica, range(0, _SEGMENT, _CHUNK)), 0)
        offsets = [start + i % _THREADS * _PIECE for i in range(length // _PIECE)]
        with ThreadPoolExecutor(_THREADS) as pool:
            list(pool.map(lambda offset: volume.pwrite(data, offset), offsets))


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    for option in ("--mds", "--mds-grpc", "--chunkserver", "--wal-size"):
        parser.add_argument(option, required=True)
    given = parser.parse_args()
    with Session(given.mds, given.mds_grpc) as opened:
        _overrun(opened, int(given.chunkserver), parse_size(given.wal_size))
