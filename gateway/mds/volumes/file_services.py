# SPDX-License-Identifier: BSD-3-Clause
"""What the MDS knows of file metadata services: their reports, and the leaders' registrations."""

import contextlib
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from google.protobuf.message import DecodeError

from gateway.mds.store import Space, Transaction, get_record, u64
from gateway.mds.store.refusal import RefusalError
from gateway.mds.store.seal import DamagedRecordError
from gateway.mds.volumes import tree
from gateway.proto import attributes_pb2 as at
from gateway.proto import fs_pb2
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto.daemons_pb2 import FileServiceReport, FileServiceStatus
from gateway.volumes.attributes import FS_DEFAULT, FS_PLACEMENT, FS_SERVICE

DIRECTORY = "filesystems"
SILENCE_MS = 8000
"""A running service reports every two seconds."""
FORGET_MS = 86_400_000
SERVICES_MAX = 256

Leaders = Mapping[str, fs_pb2.Registration]
"""By the name of their service."""


def registered(txn: Transaction) -> Leaders:
    """The services that the cluster's file systems depend on."""
    with contextlib.suppress(DamagedRecordError, DecodeError):
        if (info := _directory(txn)) is not None and tree.entries(txn, info.id):
            found = _registrations(txn, info.id)
            # Placements are complete only if the default service keeps them, and others need them.
            used = _placed(txn, info.id) if found.keys() - {FS_DEFAULT} else {FS_DEFAULT}
            return {
                name: one
                for name, one in found.items()
                if one.addresses and (name in used or not one.name)
            }
    return {}


def check_change(txn: Transaction, request: at.SetAttributesRequest) -> None:
    """A service of an earlier version keeps no placements, so it would repeat the names of file
    systems. It cannot run while other services have any."""
    if request.fileName != f"/{DIRECTORY}" or (info := _directory(txn)) is None:
        return
    for change in (one for one in request.change if one.HasField("value")):
        with contextlib.suppress(DamagedRecordError, DecodeError):
            if change.key == FS_SERVICE:
                is_old = not fs_pb2.Registration.FromString(change.value).name
                is_refused = is_old and bool(_placed(txn, info.id) - {FS_DEFAULT})
            elif change.key.startswith(FS_PLACEMENT):
                default = _registrations(txn, info.id).get(FS_DEFAULT)
                is_named = fs_pb2.Placement.FromString(change.value).service not in ("", FS_DEFAULT)
                is_refused = is_named and default is not None and not default.name
            else:
                continue
            if is_refused:
                raise RefusalError(
                    ns.kNotSupported,
                    "the default file metadata service is too old to run beside named services; "
                    "upgrade and start it",
                )


def _directory(txn: Transaction) -> ns.FileInfo | None:
    return get_record(txn, Space.FILES, tree.file_key(tree.ROOT_ID, DIRECTORY), ns.FileInfo)


def _values(txn: Transaction, directory_id: int, prefix: str) -> Iterator[bytes]:
    found = txn.scan(Space.ATTRIBUTES, u64(directory_id) + prefix.encode(), skip_damaged=True)
    return (value for _, value in found if value)


def _registrations(txn: Transaction, directory_id: int) -> Leaders:
    found = map(fs_pb2.Registration.FromString, _values(txn, directory_id, FS_SERVICE))
    return {one.name or FS_DEFAULT: one for one in found}


def _placed(txn: Transaction, directory_id: int) -> set[str]:
    found = _values(txn, directory_id, FS_PLACEMENT)
    return {fs_pb2.Placement.FromString(value).service for value in found} - {""}


class _Heard(NamedTuple):
    at_ms: int
    report: FileServiceReport


class FileServices:
    """Used on the event loop. A new leader of the MDS begins without reports."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._started_ms = now_ms()
        self._heard: dict[tuple[str, str], _Heard] = {}

    def note(self, report: FileServiceReport) -> None:
        """A report replaces that of the same data directory, or the same host and address."""
        host = report.installation.host
        self._heard = {
            key: heard
            for key, heard in list(self._heard.items())[-SERVICES_MAX:]
            if key[0] != host or (key[1] != report.data and heard.report.address != report.address)
        }
        self._heard[host, report.data] = _Heard(self._now_ms(), report)

    def describe(self, leaders: Leaders) -> list[FileServiceStatus]:
        """The services that run, have failed or are needed. `leaders` is from `registered`."""
        now_ms, found = self._now_ms(), []
        addresses = {name: leader.addresses[-1] for name, leader in leaders.items()}
        for at_ms, report in self._heard.values():
            is_needed = report.address == addresses.get(report.name)
            is_online = not report.stopped and now_ms - at_ms < SILENCE_MS
            has_failed = (report.problem or not report.stopped) and now_ms - at_ms < FORGET_MS
            if is_online or is_needed or (has_failed and (leaders or report.problem)):
                found.append(FileServiceStatus(report=report, online=is_online, needed=is_needed))
        for name in leaders.keys() - {one.report.name for one in found if one.needed}:
            leader, is_early = leaders[name], now_ms - self._started_ms < SILENCE_MS
            report = FileServiceReport(
                name=name, address=addresses[name], metrics=leader.metrics, open=leader.open
            )
            found.append(FileServiceStatus(report=report, needed=True, unknown=is_early))
        return sorted(found, key=lambda one: (one.report.name, one.report.address))
