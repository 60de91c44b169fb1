# SPDX-License-Identifier: BSD-3-Clause
"""Facts about the metrics that appear only with FUSE, etcd or RDMA.

The scenario's cluster has none of the three, so this reads the code that writes them.
"""

import re
from collections.abc import Iterator
from pathlib import Path

_FAMILY = r"(Counter|Gauge)MetricFamily\("
_TABLE = re.compile(rf"for name, text, value in \((.*?)\):\s+families.append\({_FAMILY}", re.S)


def facts(source: Path) -> Iterator[str]:
    """The facts of the tree `source`."""
    mount = (source / "gateway/fs/client/metrics.py").read_text()
    [prefix] = re.findall(r'_PREFIX = "(\w+)"', mount)
    yield from _tables(mount, prefix)
    for kind, name in re.findall(_FAMILY + r'f"\{_PREFIX\}(\w+)"', mount):
        yield from _family(prefix + name, kind)

    service = (source / "gateway/fs/service/metrics.py").read_text()
    [prefix] = re.findall(r'f"(\w+)\{name\}", text, value\)', service)
    yield from _tables(service, prefix)

    rdma = (source / "csrc/rpc/rdma.c").read_text()
    for name in re.findall(r'(?:rdma_write_metric\(out, prefix, "|"%srdma_)(\w+)"', rdma):
        kind = "Counter" if name.endswith("_total") else "Gauge"
        for prefix in ("copygate_chunkserver_rdma_", "copygate_client_rdma_"):
            yield from _family(prefix + name.removesuffix("_total"), kind)


def _tables(code: str, prefix: str) -> Iterator[str]:
    for rows, kind in _TABLE.findall(code):
        for name in re.findall(r'^\s+\("(\w+)",', rows, re.M):
            yield from _family(prefix + name, kind)


def _family(name: str, kind: str) -> Iterator[str]:
    sample = name + "_total" * (kind == "Counter")
    yield from (f"metric {sample}", f"metric {sample} type = {kind.lower()}")
