# SPDX-License-Identifier: BSD-3-Clause
"""Protects the iSCSI hosts of a volume from its other writers (decision 111).

The gateways list the hosts in the volume's shared state.
"""

from google.protobuf.message import DecodeError

from gateway.mds.store import Space, Transaction, get_record, put_record, u64
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import epochs, exported, tree
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.proto.iscsi_pb2 import Host, LunState


class InUseError(RefusalError):
    """A host is logged in, or may be about to log in again."""


def _parse(data: bytes) -> LunState:
    try:
        return LunState.FromString(data)
    except DecodeError:  # any client of the volume may store bytes of its own
        return LunState()


def _read(txn: Transaction, file_id: int) -> tuple[st.SharedStateRecord, LunState] | None:
    """None if no gateway has stored a state."""
    record = get_record(txn, Space.SHARED_STATES, u64(file_id), st.SharedStateRecord)
    state = _parse(record.state if record is not None else b"")
    return (record, state) if record is not None and state.HasField("hosts") else None


def _write(txn: Transaction, file_id: int, record: st.SharedStateRecord, state: LunState) -> None:
    record.revision += 1
    record.state, record.token = state.SerializePartialToString(), 0
    put_record(txn, Space.SHARED_STATES, u64(file_id), record)


def _is_exported(txn: Transaction, file_id: int) -> bool:
    return (lun := exported.lun_of(txn, file_id)) is not None and not lun.read_only


def note_arrivals(
    txn: Transaction, info: ns.FileInfo, record: st.SharedStateRecord, state: bytes
) -> None:
    """Gives a new host its place in the open order, before `state` replaces that of `record`."""
    before, after = ({one.name for one in _parse(s).hosts.hosts} for s in (record.state, state))
    if after - before and info.lastOpening > info.epoch:
        record.host_opening = epochs.number(txn, info)


def refuse_takeover(txn: Transaction, info: ns.FileInfo, number: int) -> None:
    """Raises InUseError. Refuses (kEpochTooOld) an open `number` from before a host's arrival."""
    if found := _read(txn, info.id):
        hosts = found[1].hosts
        present = (one for one in hosts.hosts if one.presence != Host.GONE)
        user = next((one for one in present if one.generation >= hosts.generation), None)
        if user is not None and _is_exported(txn, info.id):
            raise InUseError(
                ns.kUsedByHost, f"{tree.full_path(txn, info)} is in use by the host {user.name}"
            )
        if 0 < number < found[0].host_opening:
            raise RefusalError(
                ns.kEpochTooOld, f"an iSCSI host has used {tree.full_path(txn, info)} meanwhile"
            )


def refuse_sharing(txn: Transaction, info: ns.FileInfo) -> None:
    """Refuses (kUsedByHost) a writer that would not fence the gateway. A host can log in at any
    time, and neither would notice the other."""
    if _is_exported(txn, info.id):
        raise RefusalError(ns.kUsedByHost, f"{tree.full_path(txn, info)} is exported over iSCSI")


def outdate(txn: Transaction, file_id: int) -> None:
    """The volume changes behind the hosts' caches. Gateways refuse them until they log out."""
    if found := _read(txn, file_id):
        found[1].hosts.generation += 1
        _write(txn, file_id, *found)


def outdated(txn: Transaction, file_id: int) -> set[str]:
    """The hosts that are refused until they log out."""
    hosts = (found[1] if (found := _read(txn, file_id)) else LunState()).hosts
    return {one.name for one in hosts.hosts if one.generation < hosts.generation}


def forget_outdated(txn: Transaction, file_id: int) -> None:
    """Admits the outdated hosts again that have no session. Some hosts never log out."""
    if found := _read(txn, file_id):
        hosts = found[1].hosts
        for index, one in reversed([*enumerate(hosts.hosts)]):
            if one.generation < hosts.generation and one.presence != Host.LOGGED_IN:
                del hosts.hosts[index]
        _write(txn, file_id, *found)
