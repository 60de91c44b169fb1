# SPDX-License-Identifier: BSD-3-Clause
"""Refuses changes to a volume that a client has open, or may have."""

from gateway.mds.store import Transaction
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import leases
from gateway.mds.volumes.tree import Found, full_path
from gateway.proto import nameserver2_pb2 as ns


def refuse_awaited(txn: Transaction, info: ns.FileInfo, clock: leases.Clock) -> None:
    """Refuses (kFileOccupied) while clients whose sessions a recovery has lost may return."""
    if (left_us := clock.awaited.get(info.id, 0) - clock.now_us) > 0:
        raise RefusalError(
            ns.kFileOccupied,
            "the metadata server has just been recovered and may not know all clients of "
            f"{full_path(txn, info)} yet; try again in {-(-left_us // 1_000_000)} s",
        )


def refuse_open(txn: Transaction, found: Found, clock: leases.Clock) -> None:
    """Refuses (kFileOccupied) while someone has the volume open, or may have."""
    refuse_awaited(txn, found.info, clock)
    holders = [r for r in leases.of_file(txn, found.info.id) if leases.is_live(r, clock)]
    if holders:
        left_s = max(leases.remaining_us(r, clock) for r in holders) / 1e6
        raise RefusalError(
            ns.kFileOccupied,
            f"{found.path} is open at {', '.join(sorted({r.client for r in holders})[:4])}; close "
            f"it first (if the client has crashed, its lease expires in {left_s:.0f} s)",
        )
