# SPDX-License-Identifier: BSD-3-Clause
"""What operators told the schedulers."""

from gateway.mds.store import Space, Transaction, get_record, put_record
from gateway.proto import store_pb2 as st


def get(txn: Transaction) -> st.SchedulingRecord:
    """What holds now."""
    return get_record(txn, Space.SCHEDULING, b"", st.SchedulingRecord) or st.SchedulingRecord()


def change(txn: Transaction, *, paused: bool | None, copy_rate: int | None) -> None:
    """None leaves it as it is; a ``copy_rate`` of 0 ends the limit."""
    record = get(txn)
    if paused is not None:
        record.paused = paused
    if copy_rate is not None:
        record.copy_rate = copy_rate
    put_record(txn, Space.SCHEDULING, b"", record)
