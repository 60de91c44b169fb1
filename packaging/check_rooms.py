# SPDX-License-Identifier: BSD-3-Clause
"""Checks the layers of the chunkserver and the IO core (docs/internals/architecture.md).

A folder uses only those that stand before it, and no file is long. In C its headers declare what
its own files define, and nobody else looks into its state.h.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path

LINES_MAX = 500
MDS = Path("gateway/mds")
"""Its files have the same limit."""


def levels(rooms: str) -> dict[str, int]:
    """Which line each room stands in."""
    return {room: level for level, line in enumerate(rooms.splitlines()) for room in line.split()}


# In order. Those in one line stand beside each other, and do not use each other.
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

CORE = Path("csrc/volume")
CORE_LEVEL = levels("""
    util
    mds
    loop
    session
    io
    chunks rbd
    .
""")
CORE_INTERFACES = {"claim.h", "home.h", "seen.h"}
"""Like copygate.h, these declare functions of several layers for the front ends."""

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


def check_core(texts: dict[Path, str]) -> list[str]:
    """The headers and functions that files of the IO core use against the order of layers."""
    layers = {path: path.parent.relative_to(CORE).as_posix() for path in texts}
    home = {
        name: layers[path]
        for path, text in texts.items()
        for name in DEFINED.findall(text.replace("CG_API ", ""))
    }
    wrong = []
    for path, text in texts.items():
        own = layers[path]
        if own not in CORE_LEVEL:
            return [f"{path}: its directory has no place in CORE_LEVEL"]
        code = re.sub(r"//.*", "", text)
        used = {name: home[name] for name in re.findall(r"(?<!struct )\b\w+", code) if name in home}
        for header in set(re.findall(r'#include "volume/(.+)"', code)) - CORE_INTERFACES:
            used[header] = Path(header).parent.as_posix()
        wrong += [
            f"{path} uses {name} of {layer}/, which is not a lower layer"
            for name, layer in used.items()
            if layer != own and CORE_LEVEL.get(layer, 0) >= CORE_LEVEL[own]
        ]
    return wrong


def main() -> int:
    """Prints what is wrong; returns 1 if anything is, or if there is nothing to check."""
    wrong = check_core({path: path.read_text() for path in sorted(CORE.rglob("*.[ch]"))})
    for root, pattern in ((ROOT, "*.[ch]"), (MDS, "*.py")):
        texts = {path: path.read_text() for path in sorted(root.rglob(pattern))}
        if not texts:
            wrong.append(f"there is no {root}: run this in the repository's root")
        wrong += check(texts) if root == ROOT else []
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
