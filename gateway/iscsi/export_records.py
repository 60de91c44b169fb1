# SPDX-License-Identifier: BSD-3-Clause
"""Changes the MDS's records of iSCSI exports."""

from __future__ import annotations

from dataclasses import dataclass

from gateway.api.cluster import Cluster
from gateway.errors import BusyError
from gateway.iscsi import records
from gateway.iscsi.records import Change

# Another client may change a record between reading and writing it.
CHANGE_TRIES = 5


@dataclass(frozen=True, slots=True)
class Recorded:
    """The result of a change. `lun_reused`: the LUN has just passed from another volume."""

    iqn: str
    revision: int
    changed: bool
    lun: int
    lun_reused: bool = False


def put_change(cluster: Cluster, change: Change) -> Recorded:
    """Records a change. A new export takes omitted settings from the volume's last one."""
    wanted = change
    for attempt in range(CHANGE_TRIES):
        revision, entries = cluster.exports()
        shown = [entry.record for entry in entries]
        is_new = records.find(shown, wanted.volume) is None
        former = cluster.former_export(wanted.volume) if is_new else None
        change = wanted if former is None else records.resumed(wanted, former)
        chosen = records.choose(shown, change)
        known = next((entry for entry in entries if entry.record.iqn == chosen.iqn), None)
        full = cluster.export(chosen.iqn) if known is not None else None
        record = full.record if full is not None else chosen
        if full is None and former is not None and former.iqn == record.iqn:
            record = former
            del record.luns[:]
        others = [other for other in shown if other.iqn != record.iqn]
        new = records.changed(record, change, others)
        number = next(lun.lun for lun in new.luns if lun.volume == change.volume)
        if full is not None and new == record:
            return Recorded(record.iqn, revision, changed=False, lun=number)
        automatic = change.lun is None and records.find([record], change.volume) is None
        try:
            done = cluster.change_export(
                new, full.revision if full else 0, change.volume if automatic else None
            )
            number = done.chosen_lun if done.HasField("chosen_lun") else number
            reused = number in done.reused_luns
            return Recorded(record.iqn, done.revision, changed=True, lun=number, lun_reused=reused)
        except BusyError:
            if attempt + 1 == CHANGE_TRIES:
                raise
    raise AssertionError("the loop returns or raises")


def remove_export(cluster: Cluster, path: str, gateway: str | None) -> tuple[str | None, int]:
    """Takes an export back; returns its target's name, None if there was none."""
    for attempt in range(CHANGE_TRIES):
        revision, entries = cluster.exports()
        known = records.find((entry.record for entry in entries), path)
        if known is None:
            for entry in entries:
                if entry.damaged:  # it may have the volume: says how to mend it
                    cluster.export(entry.record.iqn)
            return None, revision
        try:
            full = cluster.export(known.iqn)
            left = records.without(full.record, path, gateway)
            if left is None:
                cluster.delete_export(known.iqn, full.revision)
            else:
                cluster.put_export(left, full.revision)
            return known.iqn, cluster.exports()[0]
        except BusyError:
            if attempt + 1 == CHANGE_TRIES:
                raise
    raise AssertionError("the loop returns or raises")
