# SPDX-License-Identifier: BSD-3-Clause
from gateway.chunkserver.engine_api import Engine

def set_log(level: str) -> None: ...
def Chunkserver(  # noqa: N802 - a class, whose methods are written down once
    folder: str,
    listen: str,
    *,
    advertise: str | None = None,
    wal_bytes: int = 0,
    memory_bytes: int = 0,
    chunk_cache_bytes: int = 0,
    inflight_max: int = 0,
    reserve_bytes: int = 0,
    scrub_rate: int = 0,
    scrub_period_s: int = 0,
    copy_rate: int = 0,
    backlog: str = "auto",
    fair_admission: bool = True,
    backend: str = "auto",
    silent: bool = False,
    identity: str | None = None,
) -> Engine: ...
