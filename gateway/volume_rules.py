# SPDX-License-Identifier: BSD-3-Clause
"""Which operation each state of a volume permits. An operation without a row is refused.

gateway/mds/volumes/states.py applies the table in each operation's transaction. Clients use it only
with a metadata server that has no table. See docs/internals/decisions/0073-volume-rules.md.
"""

import re
from collections.abc import Iterator, Mapping
from enum import Enum

from gateway import held, unfinished
from gateway.proto import nameserver2_pb2 as ns

INCONSISTENT = "cannot take a consistent snapshot"
"""Begins the refusal of a snapshot whose writers could not be paused in time."""
AWAITS_DELETION = "still being deleted"
"""In a refusal that ends by itself, when a deletion in the background is complete."""
_FILE_SYSTEM_DATA = re.compile(r"/filesystems/[\w.-]+/data-\w{8}(-stage-\w{8})?")
_FILE_SYSTEM_BYTES = 1 << 50


class State(Enum):
    """The columns of the table, in order. A volume or snapshot can be in several states."""

    LINKED = "linked"
    UNFINISHED = "unfinished"
    MOVE_COPY = "copy of a move"
    HELD = "held"
    REWRITING = "being rewritten"
    RESTORING = "being restored"
    REPLICA = "replica"
    EXPORTED = "exported"
    SNAPSHOT_EXPORTED = "snapshot exported"
    PROTECTED = "protected"
    CLONED = "cloned"
    MOVING = "moving"
    FILE_SYSTEM_DATA = "file system's data"


class Operation(Enum):
    """The rows of the table. Clients send the names; the manual shows the values."""

    OPEN = "Open: NBD, attach, iSCSI, CSI, export to a file"
    OPEN_NO_LINKS = "Open, by a client that does not support links"
    INSPECT = "Open to measure or flatten"
    TAKE_OVER = "Write, except as a file system's mount"
    LOCATE = "Locate, allocate or free chunks"
    REWRITE = "Rewrite in place"
    FORCE_REWRITE = "The same with `--take-over`; resume or accept a rewrite"
    ROLLBACK = "Roll back, which also rewrites in place"
    RESIZE = "Resize"
    RENAME = "Rename"
    REPLACE = "Replace with another volume"
    CHANGE_OWNER = "Change the owner"
    SET_BLOCK_SIZE = "Set the block size without its export"
    CONFIGURE = "Set limits, reservations or a link's writer"
    DELETE = "Delete to the recycle bin"
    UNDELETE = "Recover from the recycle bin"
    PURGE = "Delete permanently, or expire"
    SNAPSHOT = "Create a snapshot, also by group or schedule"
    SCHEDULE = "Set a snapshot schedule"
    PROTECT = "Protect, unprotect or query a snapshot"
    DELETE_SNAPSHOT = "Delete a snapshot"
    CLONE = "Clone a snapshot"
    FLATTEN = "Flatten"
    EXPORT = "Export over iSCSI"
    BACKUP = "Back up"
    REPLICATE = "Replicate"
    RECEIVE = "Receive a transfer"
    MOVE = "Begin a move"
    CONTINUE_MOVE = "Copy data for a move"
    FINISH_MOVE = "Finish a move"
    CANCEL_MOVE = "Cancel a move"
    CSI = "Manage with the CSI driver"
    FILE_SYSTEM = "Hold a shared file system"


type Status = ns.StatusCode.ValueType
YES, BUSY, NO, OLD = ns.kOK, ns.kFileOccupied, ns.kNotSupported, ns.kClientVersionNotMatch
WAIT, KEPT, USED = ns.kFileUnderSnapShot, ns.kSnapshotFileProtected, ns.kDeleteFileBeingCloned
Op = Operation

# fmt: off
# ruff: disable[E501]
TABLE: Mapping[Operation, tuple[Status, ...]] = {
    #                     link- unfi- move  held  rewr- rest- rep-  expo- snap. pro-  clo-  mov-  fs
    #                     ed    nish. copy        iting oring lica  rted  exp.  tect. ned   ing   data
    Op.OPEN:             (YES,  BUSY, BUSY, BUSY, BUSY, YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES),
    Op.OPEN_NO_LINKS:    (OLD,  BUSY, BUSY, BUSY, BUSY, YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES),
    Op.INSPECT:          (YES,  BUSY, BUSY, YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES),
    Op.TAKE_OVER:        (YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  BUSY),
    Op.LOCATE:           (NO,   YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES),
    Op.REWRITE:          (YES,  BUSY, BUSY, BUSY, YES,  YES,  YES,  BUSY, YES,  YES,  YES,  YES,  BUSY),
    Op.FORCE_REWRITE:    (YES,  BUSY, BUSY, BUSY, YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES),
    Op.ROLLBACK:         (NO,   BUSY, BUSY, BUSY, YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES),
    Op.RESIZE:           (NO,   BUSY, NO,   YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES),
    Op.RENAME:           (YES,  BUSY, NO,   YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  BUSY),
    Op.REPLACE:          (NO,   YES,  YES,  BUSY, YES,  YES,  YES,  BUSY, BUSY, YES,  USED, BUSY, BUSY),
    Op.CHANGE_OWNER:     (YES,  BUSY, NO,   YES,  YES,  YES,  YES,  BUSY, BUSY, YES,  YES,  YES,  YES),
    Op.SET_BLOCK_SIZE:   (YES,  YES,  YES,  YES,  YES,  YES,  YES,  BUSY, YES,  YES,  YES,  YES,  YES),
    Op.CONFIGURE:        (YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES),
    Op.DELETE:           (YES,  YES,  YES,  YES,  YES,  YES,  YES,  BUSY, BUSY, YES,  USED, BUSY, BUSY),
    Op.UNDELETE:         (YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES),
    Op.PURGE:            (YES,  YES,  YES,  BUSY, YES,  YES,  YES,  BUSY, BUSY, KEPT, USED, BUSY, YES),
    Op.SNAPSHOT:         (NO,   BUSY, NO,   BUSY, BUSY, WAIT, YES,  YES,  YES,  YES,  YES,  YES,  YES),
    Op.SCHEDULE:         (NO,   BUSY, NO,   YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES),
    Op.PROTECT:          (NO,   YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES),
    Op.DELETE_SNAPSHOT:  (NO,   YES,  YES,  YES,  YES,  YES,  YES,  BUSY, YES,  KEPT, USED, YES,  YES),
    Op.CLONE:            (NO,   BUSY, NO,   BUSY, BUSY, YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES),
    Op.FLATTEN:          (NO,   BUSY, NO,   BUSY, YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES),
    Op.EXPORT:           (YES,  BUSY, NO,   BUSY, BUSY, YES,  BUSY, YES,  YES,  YES,  YES,  YES,  BUSY),
    Op.BACKUP:           (NO,   BUSY, BUSY, BUSY, BUSY, YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES),
    Op.REPLICATE:        (NO,   BUSY, BUSY, BUSY, BUSY, YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES),
    Op.RECEIVE:          (NO,   YES,  YES,  BUSY, YES,  YES,  YES,  BUSY, YES,  YES,  YES,  YES,  BUSY),
    Op.MOVE:             (NO,   BUSY, NO,   BUSY, BUSY, BUSY, YES,  YES,  YES,  YES,  USED, YES,  YES),
    Op.CONTINUE_MOVE:    (YES,  YES,  YES,  BUSY, BUSY, YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES),
    Op.FINISH_MOVE:      (YES,  YES,  YES,  BUSY, BUSY, BUSY, YES,  BUSY, BUSY, YES,  USED, YES,  YES),
    Op.CANCEL_MOVE:      (YES,  BUSY, NO,   BUSY, YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES),
    Op.CSI:              (NO,   YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES),
    Op.FILE_SYSTEM:      (NO,   YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES,  YES),
}
# ruff: enable[E501]
# fmt: on

_NO_SNAPSHOTS = "have snapshots here; use `rbd snap` or `rbd clone`, and link the result"
_NO_CLONES = "be cloned or flattened here; use `rbd clone` or `rbd flatten`"
_NO_REPLICATION = "take part in replication; use `rbd mirror` in snapshot mode"
_LINK_ADVICE = {
    Op.OPEN_NO_LINKS: "be used by this client; upgrade the client",
    Op.RESIZE: "be resized here; use `rbd resize`",
    **dict.fromkeys((Op.SNAPSHOT, Op.SCHEDULE, Op.PROTECT, Op.DELETE_SNAPSHOT), _NO_SNAPSHOTS),
    **dict.fromkeys((Op.CLONE, Op.FLATTEN), _NO_CLONES),
    **dict.fromkeys((Op.REPLICATE, Op.RECEIVE), _NO_REPLICATION),
    Op.ROLLBACK: "be rolled back here; stop its clients and use `rbd snap rollback`",
    Op.BACKUP: "be backed up here; use `rbd export` or `rbd export-diff` on a snapshot",
    Op.REPLACE: "be replaced; unlink it first, or overwrite its data with `copygate import`",
    Op.MOVE: "move to another pool; use `rbd migration`, or `copygate export` and `import`",
    Op.LOCATE: "have chunks; use `rbd info` and `ceph osd map`",
    Op.CSI: "be used by this CSI driver; use ceph-csi",
    Op.FILE_SYSTEM: "hold a shared file system; use CephFS",
}


def refusing(operation: Operation) -> Iterator[tuple[State, Status]]:
    """The states that refuse an operation, each with its status. Raises KeyError without a row."""
    cells = zip(State, TABLE[operation], strict=True)
    return ((state, status) for state, status in cells if status != YES)


def rewrite(*, take_over: bool, resumes: bool) -> Operation:
    """The operation of a rewrite in place. No host has a disk to lose while a volume is marked."""
    return Op.FORCE_REWRITE if take_over or resumes else Op.REWRITE


def recorded_reason(state: State, path: str, info: ns.FileInfo, operation: Operation) -> str:
    """Explains a state that the volume's own record shows. Returns "" if it does not show it."""
    creating = unfinished.operation_of(info) if unfinished.is_reserved(info) else ""
    if state is State.LINKED and info.HasField("link"):
        advice = _LINK_ADVICE.get(operation, "be used for this operation")
        return f"{path} is linked to rbd:{info.link.name} and cannot {advice}"
    if creating and state is (State.MOVE_COPY if creating == unfinished.MOVE else State.UNFINISHED):
        return unfinished.explain(path, creating)
    if state is State.HELD and info.held:
        volume = path.rpartition("@")[0] if info.fileType == ns.INODE_SNAPSHOT_PAGEFILE else path
        return f"{volume} is held after {held.cause(info.held)}; {held.remedy(volume, info.held)}"
    if state is State.FILE_SYSTEM_DATA:
        return explain_file_system_data(path, info.length)
    return unfinished.explain_rewrite(path, info) if state is State.REWRITING else ""


def is_file_system_data(path: str, size: int) -> bool:
    """Whether a shared file system has made the volume. It may have lost its metadata since."""
    return size >= _FILE_SYSTEM_BYTES and bool(_FILE_SYSTEM_DATA.fullmatch(path))


def explain_file_system_data(path: str, size: int) -> str:
    """Returns "" for any other volume."""
    if not is_file_system_data(path, size):
        return ""
    return (
        f"{path} holds the files of the file system {path.split('/')[2]}; if that is lost, delete "
        "or rename the volume with --force"
    )


def explain_export(path: str, iqn: str, operation: Operation) -> str:
    """The reason for refusing an operation on an exported volume or snapshot, and what to do."""
    text = f"{path} is exported over iSCSI by {iqn}; unexport it first: copygate iscsi unexport"
    if operation is Op.REWRITE:
        return f"{text} {path}, or disconnect its hosts and use --take-over"
    return f"{text} {path}"
