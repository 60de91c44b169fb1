# SPDX-License-Identifier: BSD-3-Clause
"""What a volume that is linked to a Ceph RBD image cannot do, and what to use instead."""

from __future__ import annotations

from enum import Enum


class Action(Enum):
    """Each value completes a sentence that begins with the volume and "cannot"."""

    RESIZE = "be resized here; use `rbd resize`"
    SNAPSHOT = "have snapshots here; use `rbd snap` or `rbd clone`, and link the result"
    CLONE = "be cloned or flattened here; use `rbd clone` or `rbd flatten`"
    ROLLBACK = "be rolled back here; stop its clients and use `rbd snap rollback`"
    BACKUP = "be backed up here; use `rbd export` or `rbd export-diff` on a snapshot"
    REPLACE = "be replaced; unlink it first, or overwrite its data with `copygate import`"
    REPLICATE = "take part in replication; use `rbd mirror` in snapshot mode"
    MOVE = "move to another pool; use `rbd migration`, or `copygate export` and `import`"
    LOCATE = "have chunks; use `rbd info` and `ceph osd map`"
    CSI = "be used by this CSI driver; use ceph-csi"
    FILE_SYSTEM = "hold a shared file system; use CephFS"


def explain(path: str, image: str, action: Action) -> str:
    """The message that refuses an action. `image` is RbdLink.name."""
    return f"{path} is linked to rbd:{image} and cannot {action.value}"
