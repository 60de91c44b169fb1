# SPDX-License-Identifier: BSD-3-Clause
"""Removes the export of a volume that a transfer marks as superseded.

The MDS does this itself, because the identity of a transfer may take snapshots but not unexport.
"""

from __future__ import annotations

import logging

from gateway.mds.shared import exports
from gateway.mds.store import Transaction
from gateway.mds.volumes import exported, snapshots, tree
from gateway.mds.volumes.rules import Caller
from gateway.proto import export_pb2 as ex
from gateway.rpc.curvebs import ROOT_OWNER

log = logging.getLogger(__name__)


def withdraw(txn: Transaction, caller: Caller, snapshot: str) -> None:
    """Unexports the volume of the requested mark. The other LUNs of its target stay."""
    path = snapshots.split(txn, snapshot, caller)[0]
    found = tree.find_open_to_io(txn, path, caller)
    if (iqn := exported.exporting(txn, found.info.id).get(found.path)) is None:
        return
    root = Caller(ROOT_OWNER)  # the target may belong to another owner than the volume
    entry = exports.lookup(txn, root, iqn)
    luns = entry.record.luns
    del luns[[exported.path_of(lun) for lun in luns].index(found.path)]
    if luns:
        request = ex.PutExportRequest(record=entry.record, expected_revision=entry.revision)
        exports.put(txn, root, request)
    else:
        exports.delete(txn, root, iqn, entry.revision)
    log.warning("%s is superseded by a volume at another site; unexported from %s", found.path, iqn)
