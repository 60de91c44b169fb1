# SPDX-License-Identifier: BSD-3-Clause
"""What a recovery reports: its changes, and what it could not determine."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from gateway.held import UNKNOWN, describe
from gateway.mds.volumes.tree import RECYCLE_BIN_ID
from gateway.proto import cluster_pb2 as cl
from gateway.proto import nameserver2_pb2 as ns

LISTED_MAX = 20
LINES_MAX = 1000

LOST = ("name", "owner", "size", "striping", "block_size", "changes")
"""What is unknown of a volume without a description."""

Volumes = Mapping[int, tuple[str, ns.FileInfo]]


@dataclass(slots=True)
class Result:
    """``done`` is in the imperative, so that it is true of a dry run too."""

    done: list[str] = field(default_factory=list)
    unknown: list[str] = field(default_factory=list)
    volumes: dict[int, tuple[str, set[str]]] = field(default_factory=dict)
    """By ID: a volume's path, and the keys of UNKNOWN that apply to it."""
    fenced: set[int] = field(default_factory=set)
    """The volumes whose clients have to open them again."""
    held: set[int] = field(default_factory=set)
    """The volumes that cannot be used until the operator accepts them."""

    def name(self, file_id: int, path: str, *unknown: str) -> None:
        self.volumes.setdefault(file_id, (path, set()))[1].update(unknown)

    def compare(self, before: Volumes, after: Volumes) -> None:
        """Lists what the descriptions have changed."""
        for file_id in sorted(before.keys() | after.keys()):
            if file_id not in after:
                self.done.append(f"{before[file_id][0]}: remove (purged after the backup)")
            elif file_id not in before:
                self.done.append(f"{after[file_id][0]}: add")
            elif before[file_id][1] != after[file_id][1]:
                changes = ", ".join(_differences(before[file_id][1], *after[file_id]))
                self.done.append(f"{before[file_id][0]}: {changes or 'update its record'}")

    def continues(self, earlier: Result) -> None:
        """Includes the result of the previous pass."""
        self.done[:0] = earlier.done
        self.unknown = list(dict.fromkeys(earlier.unknown + self.unknown))
        for file_id, (path, unknown) in earlier.volumes.items():
            self.name(file_id, path, *unknown)

    def response(self) -> cl.RecoverResponse:
        response = cl.RecoverResponse(stage="done", finished=True, done=_limited(self.done))
        lines = []
        for file_id, (path, unknown) in sorted(self.volumes.items()):
            keys = [key for key in UNKNOWN if key in unknown]
            is_held = file_id in self.held
            response.unknown_volumes.add(id=file_id, path=path, unknown=keys, held=is_held)
            lines.append(f"{path or f'volume {file_id}'}: {describe(keys)}")
        response.unknown.extend(_limited(self.unknown))
        response.unknown.extend(_limited(lines, " volumes, which --json lists"))
        return response


def _differences(old: ns.FileInfo, path: str, new: ns.FileInfo) -> Iterator[str]:
    if (old.parentId, old.fileName) != (new.parentId, new.fileName):
        yield "move to the recycle bin" if new.parentId == RECYCLE_BIN_ID else f"rename to {path}"
    if old.length != new.length:
        yield f"resize to {new.length} bytes"
    if old.owner != new.owner:
        yield f"change the owner to {new.owner}"
    if old.newestSnapshot != new.newestSnapshot:
        yield "update the snapshots"
    if new.partialRollback and not old.partialRollback:
        yield "mark as partly rewritten"


def _limited(lines: list[str], what: str = "") -> list[str]:
    more = len(lines) - LINES_MAX
    return [*lines[:LINES_MAX], f"... and {more} more{what}"] if more > 0 else lines


def some(found: Sequence[object]) -> str:
    more = ", ..." if len(found) > LISTED_MAX else ""
    return ", ".join(map(str, found[:LISTED_MAX])) + more
