# SPDX-License-Identifier: BSD-3-Clause
"""The loads that are compared in paired turns, and their targets."""

import dataclasses

import pairs
from block_loads import ALONE, NBDKIT, OURS, TGTD, Load, Results, median
from targets import Target

CEPH = "Ceph RBD"
RELEASE = "2a18b7a1"

ISCSI, ENGINE, PLUGIN = "against-ceph-iscsi", "against-ceph-engine", "against-nbdkit"
DEPLOYED_ISCSI, DEPLOYED_ENGINE = DEPLOYED = "deployed-iscsi", "deployed-engine"
AGED_ENGINE = "aged-against-release"
AGAINST_RELEASE, BESIDE, BESIDE_THREE = "against-release", "beside", "beside-three"
TABLES = {
    ISCSI: "iSCSI, 3 replicas, TLS",
    ENGINE: "fio engine, 3 replicas, TLS",
    DEPLOYED_ISCSI: "iSCSI, 1 of 3 replicas local, TLS",
    DEPLOYED_ENGINE: "fio engine, 1 of 3 replicas local, TLS",
    PLUGIN: "nbdkit's Python plugin, 1 replica",
    AGAINST_RELEASE: "iSCSI, 3 replicas, TLS",
    AGED_ENGINE: "fio engine, 3 replicas, TLS",
    BESIDE: "NBD, 1 replica",
    BESIDE_THREE: "NBD, 3 replicas",
}

SNAPSHOTS, AGED = "with snapshots", "uncached, aged"
_CYCLE_S = 30
"""A chunkserver begins a checkpoint at least this often. Large writes cause one each 128 MiB."""


def _shape(rw: str, kib: int, depth: int, seconds: float, condition: str = "") -> Load:
    cached = rw not in ("write", "randwrite") and "uncached" not in condition
    return Load("", rw, kib, depth, seconds, (), (), condition, cached=cached)


# In the order of a run: reads see the layout of a fresh volume, and snapshots age it last.
_SHAPES = {
    "uncached-1m-8": _shape("read", 1024, 8, 0, "uncached"),  # one pass
    "uncached-4k-32": _shape("randread", 4, 32, 3, "uncached"),
    "read-1m-8": _shape("read", 1024, 8, 3),
    "read-1m-1": _shape("read", 1024, 1, 3),
    "read-4k-32": _shape("randread", 4, 32, 3),
    "read-4k-1": _shape("randread", 4, 1, 3),
    "write-1m-8": _shape("write", 1024, 8, 8),
    "write-1m-1": _shape("write", 1024, 1, 8),
    "write-4k-32": _shape("randwrite", 4, 32, _CYCLE_S),
    "write-4k-1": _shape("randwrite", 4, 1, _CYCLE_S),
    "mixed-8k-16": _shape("randrw", 8, 16, _CYCLE_S, SNAPSHOTS),
}
_LARGE_READS = ("uncached-1m-8", "read-1m-8", "read-1m-1")
_WITH_TGTD = ("read-1m-8", "read-4k-32", "write-1m-8")


@dataclasses.dataclass(frozen=True)
class Neighbour:
    """A load on other volumes of the same disk."""

    load: Load
    volumes: int = 1
    per_second: int | None = None


def _beside(part: str, own: Load, other: Neighbour, condition: str) -> tuple[Load, Neighbour]:
    return dataclasses.replace(own, table=part, against=(ALONE,), condition=condition), other


_WRITER, _READER = _shape("randwrite", 4, 1, 5), _shape("randread", 4, 1, 5, "uncached")
_BUSY, _BUSY_4K = _shape("randwrite", 64, 32, 5), _shape("randwrite", 4, 32, 5)
_LARGE_WRITES = "beside 64 KiB writes at depth 32"
_BESIDE = {
    "quiet": _beside(BESIDE, _WRITER, Neighbour(_BUSY), _LARGE_WRITES),
    "busy": _beside(BESIDE, _BUSY, Neighbour(_WRITER), "beside 4 KiB writes at depth 1"),
    "seldom": _beside(BESIDE, _BUSY, Neighbour(_WRITER, 1, 20), "beside 20 writes a second"),
    "reader": _beside(BESIDE, _READER, Neighbour(_BUSY), _LARGE_WRITES),
    "busy-reader": _beside(BESIDE, _BUSY, Neighbour(_READER), "beside 4 KiB reads at depth 1"),
    "seldom-reader": _beside(BESIDE, _BUSY, Neighbour(_READER, 1, 20), "beside 20 reads a second"),
    "quiet-4k": _beside(BESIDE, _WRITER, Neighbour(_BUSY_4K), "beside 4 KiB writes at depth 32"),
    "busy-4k": _beside(BESIDE, _BUSY_4K, Neighbour(_WRITER), "beside 4 KiB writes at depth 1"),
    "quiet-many": _beside(BESIDE, _WRITER, Neighbour(_BUSY, 3), "beside three busy volumes"),
    "three-reader": _beside(BESIDE_THREE, _READER, Neighbour(_BUSY), _LARGE_WRITES),
    "three-busy": _beside(BESIDE_THREE, _BUSY, Neighbour(_READER), "beside 4 KiB reads at depth 1"),
}
NEIGHBOURS = {f"{BESIDE}-{name}": other for name, (_, other) in _BESIDE.items()}


def _loads(part: str, peer: str, names: tuple[str, ...] = (*_SHAPES,)) -> dict[str, Load]:
    return {
        f"{part}-{name}": dataclasses.replace(
            _SHAPES[name],
            table=part,
            against=(peer, TGTD) if part == ISCSI and name in _WITH_TGTD else (peer,),
        )
        for name in names
    }


LOADS = {
    **{f"{BESIDE}-{name}": load for name, (load, _) in _BESIDE.items()},
    **_loads(PLUGIN, NBDKIT, ("read-4k-32", "write-4k-32", "write-4k-1")),
    **_loads(ENGINE, CEPH),
    **_loads(ISCSI, CEPH),
    **_loads(DEPLOYED_ENGINE, CEPH, _LARGE_READS),
    **_loads(DEPLOYED_ISCSI, CEPH, _LARGE_READS),
    **_loads(AGAINST_RELEASE, RELEASE),
    f"{AGED_ENGINE}-1m-8": dataclasses.replace(
        _shape("read", 1024, 8, 0, AGED), table=AGED_ENGINE, against=(RELEASE,)
    ),
}
PUBLISHED = (
    *(f"{ISCSI}-{name}" for name in _SHAPES),
    # The load with snapshots takes up to half an hour, so it is published for iSCSI alone.
    *(f"{ENGINE}-{name}" for name, load in _SHAPES.items() if load.condition != SNAPSHOTS),
    *(f"{part}-{name}" for part in DEPLOYED for name in _LARGE_READS),
    *(f"{PLUGIN}-{name}" for name in ("read-4k-32", "write-4k-32")),
    *(f"{BESIDE}-{name}" for name in ("quiet", "busy", "seldom", "three-reader")),
)
_GROUPS = {
    "published": PUBLISHED,
    "against-ceph": (ISCSI, ENGINE),
    "deployed": DEPLOYED,
    "neighbours": (BESIDE, BESIDE_THREE),
}
PARTS = (*_GROUPS, *TABLES, *LOADS)

_LOWEST = {
    **{(key, RELEASE): 0.97 for key in LOADS},
    (f"{AGED_ENGINE}-1m-8", RELEASE): 1.7,
    (f"{ENGINE}-uncached-1m-8", CEPH): 1.1,
    (f"{ISCSI}-uncached-1m-8", CEPH): 1.3,
    **{(f"{part}-uncached-1m-8", CEPH): 1.8 for part in DEPLOYED},
    (f"{ENGINE}-read-1m-8", CEPH): 1.0,
    (f"{ISCSI}-read-1m-8", TGTD): 0.5,
    **{(f"{BESIDE}-{n}", ALONE): 0.25 for n in ("quiet", "quiet-4k", "reader", "three-reader")},
    **{(f"{BESIDE}-{n}", ALONE): 0.4 for n in ("busy", "busy-4k")},
    **{(f"{BESIDE}-{n}", ALONE): 0.5 for n in ("busy-reader", "three-busy")},
    **{(f"{BESIDE}-{n}", ALONE): 0.85 for n in ("seldom", "seldom-reader")},
}


def select(only: set[str]) -> list[str]:
    """The loads of the parts `only`. No parts means all."""
    chosen = only.union(*(_GROUPS.get(part, ()) for part in only))
    return [key for key, load in LOADS.items() if not only or chosen & {key, load.table}]


def judge_compared(results: Results) -> list[Target]:
    """One line for each load that was measured, and each contender."""
    targets = []
    for key, runs in results.items():
        load = LOADS[key]
        for name in load.against:
            found = pairs.ratio(runs[OURS], runs[name])
            rates = (pairs.rate(runs[side]) for side in (OURS, name))
            measured = "{:,.0f} to {:,.0f}/s; {:.2f} to {:.2f}".format(*rates, *found.interval)
            what = f"{TABLES[load.table]}, {load.title} / {name}"
            targets.append(Target(what, _LOWEST.get((key, name)), found.value, True, "x", measured))
        if key == f"{DEPLOYED_ENGINE}-uncached-1m-8":
            what = f"{TABLES[load.table]}, {load.title}: bytes on the network for each byte"
            factor = median(runs[OURS], "network_factor")
            targets.append(Target(what, 0.02, factor, False, "x", "on the loopback interface"))
    return targets
