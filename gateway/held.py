# SPDX-License-Identifier: BSD-3-Clause
"""Why a volume is held: a metadata recovery could not determine something, or it may be outdated.

The MDS and its clients share these texts. See docs/internals/decisions/0074-volume-descriptions.md.
"""

from collections.abc import Collection

FORCED, PROMOTED = "lost_writes", "promotion"
UNKNOWN = {
    "name": "its name",
    "owner": "its owner",
    "size": "its size",
    "striping": "its striping (if it was striped, its data is now at wrong offsets)",
    "block_size": "its logical block size",
    "changes": "whether it was renamed, resized, deleted, unexported or left partly rewritten",
    "identity": "whose data it has (another volume had the same ID, and may have written to it)",
    "snapshots": "its snapshots",
    "parent": "its parent",
    "data": "part of its data",
    FORCED: "which of its acknowledged writes are lost",
    PROMOTED: "what the second site has written since",
}
"""The keys of FileInfo.held, in order."""


def cause(unknown: Collection[str]) -> str:
    """Continues "the volume is held after"."""
    causes = {FORCED: "a recovery from older replicas", PROMOTED: "its replica was promoted"}
    return " and ".join(dict.fromkeys(causes.get(key, "a metadata recovery") for key in unknown))


def describe(unknown: Collection[str]) -> str:
    """A key of a later release stands for itself."""
    return "; ".join(UNKNOWN.get(key, key) for key in unknown)


def remedy(path: str, unknown: Collection[str]) -> str:
    """The command comes first, because the IO core shortens an error."""
    return f"to use it as it is, run: copygate volume accept {path} (unknown: {describe(unknown)})"
