# SPDX-License-Identifier: BSD-3-Clause
"""Checks the rooms of the chunkserver and of the metadata server
(docs/internals/architecture.md): `make lint` runs it.

A folder uses only those that stand before it, and no file is long. In C its headers declare what
its own files define, and nobody else looks into its state.h.
"""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Iterator
from pathlib import Path

LINES_MAX = 500


def levels(rooms: str) -> dict[str, int]:
    """Which line each room stands in."""
    return {room: level for level, line in enumerate(rooms.splitlines()) for room in line.split()}


# In order. Those in one line stand beside each other, and do not use each other.
MDS = Path("gateway/mds")
MDS_LEVEL = levels("""
    store
    copysets
    schedulers volumes
    shared security
    rebuild
    config
    doors
    status upgrade metrics targets
    pools daemons
    heartbeat operators
    housekeeping election
    service
    term
    server client
""")

ROOT = Path("csrc/chunkserver")  # "." among its rooms
LEVEL = levels("""
    wal
    log
    copyset peers
    chunks
    checkpoint
    ops
    scrub
    store
    recovery
    service
    .
""")

# The store of a disk is one struct, which its rooms share.
SHARED_STATE = "copyset/state.h"

INCLUDE = re.compile(r'^#include "chunkserver/([^"]+)"', re.MULTILINE)
FUNCTION = (
    r"^(?!static|typedef|return)[a-z][\w *]*?[ *](\w+)"  # type and name
    r"\((?:[^;{}()]|\([^()]*\))*\)"  # parameters, callbacks among them
)
DECLARED = re.compile(FUNCTION + ";", re.MULTILINE)
DEFINED = re.compile(FUNCTION + r" \{", re.MULTILINE)


def room_of(path: Path) -> str:
    """The folder of a file below ROOT, "." for ROOT itself."""
    return path.parent.relative_to(ROOT).as_posix()


def check_includes(path: Path, text: str) -> list[str]:
    """What is wrong with the headers that a file uses."""
    room, wrong = room_of(path), []
    for name in INCLUDE.findall(text):
        used = room_of(ROOT / name)
        if used == room:
            continue
        if LEVEL[used] >= LEVEL[room]:
            wrong.append(f"{path} uses {name}, which does not stand before it: note and post")
        if name.endswith("state.h") and name != SHARED_STATE:
            wrong.append(f"{path} looks into {name}: use what {used}/ declares for others")
    return wrong


def modules(text: str) -> Iterator[str]:
    """All that a Python file imports, also where only a function needs it."""
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.ImportFrom):
            yield from (f"{node.module}.{name.name}" for name in node.names)
        elif isinstance(node, ast.Import):
            yield from (name.name for name in node.names)


def check_mds(texts: dict[Path, str]) -> list[str]:
    """What is wrong with the files of the metadata server, a line each."""
    wrong = []
    for path, text in texts.items():
        room = path.relative_to(MDS).with_suffix("").parts[0]
        if room == "__init__":
            continue
        if room not in MDS_LEVEL:
            wrong.append(f"{path}: {room} has no place in MDS_LEVEL")
            continue
        for name in modules(text):
            if not name.startswith("gateway.mds."):
                continue
            used = name.split(".")[2]
            if used != room and MDS_LEVEL.get(used, len(texts)) >= MDS_LEVEL[room]:
                wrong.append(f"{path} uses {name}, which does not stand before it")
    return wrong


def check(texts: dict[Path, str]) -> list[str]:
    """What is wrong with the files of the chunkserver, a line each."""
    wrong = [
        f"{path}: its folder has no place in LEVEL" for path in texts if room_of(path) not in LEVEL
    ]
    if wrong:
        return wrong
    sources = {path: text for path, text in texts.items() if path.suffix == ".c"}
    home = {name: room_of(path) for path, text in sources.items() for name in DEFINED.findall(text)}
    for path, text in texts.items():
        wrong += check_includes(path, text)
        for name in DECLARED.findall(text) if path.suffix == ".h" else []:
            if home.get(name, room_of(path)) != room_of(path):
                wrong.append(f"{path} declares {name}: {home[name]}/ defines it, and has to")
    return wrong


def main() -> int:
    """Prints what is wrong; returns 1 if anything is, or if there is nothing to check."""
    wrong = []
    for root, pattern, check_all in ((ROOT, "*.[ch]", check), (MDS, "*.py", check_mds)):
        texts = {path: path.read_text() for path in sorted(root.rglob(pattern))}
        if not texts:
            wrong.append(f"there is no {root}: run this in the repository's root")
        wrong += check_all(texts)
        wrong += [
            f"{path} has more than {LINES_MAX} lines: take an idea out of it"
            for path, text in texts.items()
            if text.count("\n") > LINES_MAX
        ]
    for line in wrong:
        print(line)
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
