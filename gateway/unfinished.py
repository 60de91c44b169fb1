# SPDX-License-Identifier: BSD-3-Clause
"""Tells from a volume's record whether an operation has yet to create or rewrite the volume.

The MDS and its clients share these functions. See docs/internals/decisions/0064-unfinished.md.
"""

import re
import secrets

from gateway import held
from gateway.proto import moves_pb2 as mv
from gateway.proto import nameserver2_pb2 as ns

IMPORT, RESTORE, LAZY_RESTORE = "import", "restore", "lazy restore"
MOVE, REPLICATION, CLONE = "move", "replication", "clone"
ROLLBACK, RECOVERY = "rollback", "recovery"
BACKUP_SOURCE = "backup "
"""With a backup's ID, the parent or the rewrite's source of a volume that is being restored."""
PART = ".part-"
"""In the name of a snapshot with which a transfer records its progress."""
REPLICAS = "/replicas"
"""The directory of the volumes that transfers from other clusters overwrite."""
_TEMPORARY = re.compile(r"export-tmp-[0-9a-f]{12}")


def mark_of(info: ns.FileInfo) -> ns.Unfinished | None:
    """The stored mark, if it is valid.

    An MDS of an earlier release keeps the mark when it gives the complete volume its final name.
    """
    name = info.originalFullPathName.rpartition("/")[2] or info.fileName
    if info.fileType == ns.INODE_SNAPSHOT_PAGEFILE:
        name = name.rpartition("@")[0]
    return info.unfinished if info.unfinished.operation and info.unfinished.name == name else None


def operation_of(info: ns.FileInfo) -> str:
    """The operation that is running or was interrupted. It is "" for a complete volume."""
    if (mark := mark_of(info)) is not None:
        return mark.operation
    if info.move and mv.MoveRecord.FromString(info.move).source_id:
        return MOVE
    if info.clone and not info.complete and info.cloneSource[:1] not in ("", "/"):
        return LAZY_RESTORE  # the parent is a backup, not a snapshot
    return CLONE if info.fileStatus == ns.kFileCloning else ""  # by the tools of CurveBS


def is_reserved(info: ns.FileInfo) -> bool:
    """A lazily restored volume is meant to be used, and CurveBS's tools guard their own clones."""
    return operation_of(info) not in ("", LAZY_RESTORE, CLONE)


def explain(path: str, operation: str) -> str:
    """The reason for refusing to use the volume, and what to do."""
    if operation == MOVE:
        return (
            f"{path} is unfinished: it belongs to the incomplete copy of a volume that is being "
            "moved; use that volume instead"
        )
    return (
        f"{path} is unfinished: its {operation} is running or was interrupted; let the {operation} "
        f"complete, or give it up with: copygate volume delete {path}"
    )


def rewrite_of(info: ns.FileInfo) -> str:
    """The running or interrupted operation that replaces the volume's content in place, or "".

    RECOVERY stands for any that a held volume may have undergone.
    """
    if info.held:
        return RECOVERY
    return (info.rewrite.operation or ROLLBACK) if info.partialRollback else ""


def is_progress_snapshot(path: str) -> bool:
    """Whether a transfer has taken this snapshot of a replica halfway."""
    name = path.rpartition("@")[2]
    return path.startswith(f"{REPLICAS}/") and name.startswith("replica-") and PART in name


def temporary_name() -> str:
    """A new name for a snapshot that the MDS deletes when its reader has gone."""
    return f"export-tmp-{secrets.token_hex(6)}"


def is_temporary(name: str) -> bool:
    """Whether a snapshot has its name from `temporary_name`."""
    return bool(_TEMPORARY.fullmatch(name))


def explain_rewrite(path: str, info: ns.FileInfo) -> str:
    """Why the volume or snapshot is a mix of two states, and what to do. "" if it is not."""
    if info.fileType == ns.INODE_SNAPSHOT_PAGEFILE and is_progress_snapshot(path):
        return f"{path} holds only part of a transfer; use a snapshot from: copygate replicas"
    if (operation := rewrite_of(info)) in ("", RECOVERY):
        return ""
    state = "rolled back" if operation == ROLLBACK else "overwritten"
    return (
        f"{path} is partially {state}: its {operation} is running or was interrupted; "
        f"{rewrite_remedy(path, info)}"
    )


def undo_remedy(path: str, newest: str) -> str:
    """How to undo an interrupted rollback or restore. No snapshot can be taken of a marked volume,
    so the state that it saved is the newest. Whether it saved one is not recorded."""
    return (
        "to return to the newest snapshot, in which a rollback or restore saves the previous "
        f"state by default, run: copygate snapshot rollback {path}@{newest}"
    )


def restore_command(path: str, backup: str) -> str:
    """The command that resumes a restore in place."""
    return f"copygate backup restore TARGET {backup} {path} --in-place"


def rewrite_remedy(
    path: str, info: ns.FileInfo, *, newest: str = "", can_resume: bool = True
) -> str:
    """How to resume an interrupted rewrite, or to accept its result. `newest` is the name of the
    snapshot that may undo a rollback or restore."""
    if info.held:
        return held.remedy(path, info.held)
    if (operation := rewrite_of(info)) == ROLLBACK:
        name = info.rewrite.source.rpartition("@")[2] or "SNAPSHOT"
        resume = f"copygate snapshot rollback {path}@{name}"
    elif operation == RESTORE:
        resume = restore_command(path, info.rewrite.source.removeprefix(BACKUP_SOURCE))
    elif operation == REPLICATION:
        resume = "copygate replicate, in the source cluster"
    else:
        resume = f"copygate import IMAGE {path} --overwrite"
    return (
        (f"to resume it, run: {resume}; " if can_resume else "")
        + (f"{undo_remedy(path, newest)}; " if newest else "")
        + f"to keep the content as it is, run: copygate volume accept {path}"
    )
