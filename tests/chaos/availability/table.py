# SPDX-License-Identifier: BSD-3-Clause
"""What hosts can do during each failure. docs/guarantees.md prints this table."""

from dataclasses import dataclass

FAULTS = ("restarted", "killed", "frozen", "cut off")
COLUMNS = {
    "cold": "Read cold data",
    "hole": "Read a hole",
    "clone": "Read a clone",
    "snapshot": "Read a snapshot",
    "overwrite": "Overwrite",
    "allocate": "First write",
    "trim": "Trim",
    "login": "New login",
}
ALL = frozenset(COLUMNS)


@dataclass(frozen=True)
class Layout:
    title: str
    machines: int
    """Each has an MDS and a chunkserver. With several, each also has a member of etcd."""
    gateways: int
    has_witness: bool = False
    """It is a further member of etcd. Each machine then has three disks, and a further host
    uses a floating address."""


SINGLE = Layout("One MDS, one replica, one gateway", machines=1, gateways=1)
PAIR = Layout("One MDS, one replica, two gateways", machines=1, gateways=2)
THREE = Layout("Three machines, two gateways", machines=3, gateways=2)
TWO = Layout(
    "Two machines and a witness, two gateways, with MPIO or a floating address",
    machines=2,
    gateways=2,
    has_witness=True,
)


@dataclass(frozen=True)
class Row:
    layout: Layout
    part: str
    status: str
    """The state that `copygate status` prints, or "fails" without MDS."""
    waits: frozenset = frozenset()
    """The columns that wait until the part returns. The others continue."""
    faults: tuple = FAULTS


_WITHOUT_MDS = frozenset({"snapshot", "allocate"})
ROWS = {
    "single-mds": Row(SINGLE, "MDS", "fails", _WITHOUT_MDS),
    "single-chunkserver": Row(SINGLE, "chunkserver", "unavailable", ALL - {"hole", "login"}),
    "single-gateway": Row(SINGLE, "gateway", "degraded", ALL),
    "single-machine": Row(SINGLE, "machine", "fails", ALL),
    "pair-mds": Row(PAIR, "MDS", "fails", _WITHOUT_MDS),
    "pair-gateway": Row(PAIR, "gateway", "degraded"),
    "three-mds": Row(THREE, "MDS", "degraded"),
    "three-etcd": Row(THREE, "etcd member", "degraded"),
    "three-chunkserver": Row(THREE, "chunkserver", "degraded"),
    "three-gateway": Row(THREE, "gateway", "degraded"),
    "three-machine": Row(THREE, "machine", "degraded"),
    "two-machine": Row(TWO, "machine", "degraded"),
    "two-link": Row(TWO, "link", "degraded", faults=("cut off",)),
    "two-witness": Row(TWO, "witness", "degraded"),
}


def markdown():
    """The table as the manual has it."""
    lines = [["Failed part", *COLUMNS.values(), "`status`"], ["---"] * (len(COLUMNS) + 2)]
    layout = None
    for row in ROWS.values():
        if row.layout != layout:
            layout = row.layout
            lines.append([f"**{layout.title}**", *[""] * (len(COLUMNS) + 1)])
        cells = ["waits" if column in row.waits else "continues" for column in COLUMNS]
        lines.append([row.part, *cells, row.status])
    return "".join(f"|{'|'.join(line)}|\n" for line in lines)
