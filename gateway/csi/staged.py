# SPDX-License-Identifier: BSD-3-Clause
"""The records of the volumes on a node. Like the devices, they last until the node restarts."""

import hashlib
from pathlib import Path

from gateway import filestat
from gateway.proto.csi_records_pb2 import StagedRecord


class StagedVolumes:
    """One file for each volume, in a directory that the caller holds."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def get(self, volume_id: str) -> StagedRecord | None:
        try:
            return StagedRecord.FromString(self._file(volume_id).read_bytes())
        except FileNotFoundError:
            return None

    def all(self) -> list[StagedRecord]:
        files = filestat.matching(self._directory, "*.volume")
        return [StagedRecord.FromString(file.read_bytes()) for file in files]

    def put(self, record: StagedRecord) -> None:
        file = self._file(record.volume_id)
        file.with_suffix(".new").write_bytes(record.SerializeToString())
        file.with_suffix(".new").replace(file)

    def remove(self, volume_id: str) -> None:
        self._file(volume_id).unlink(missing_ok=True)

    def _file(self, volume_id: str) -> Path:
        return self._directory / f"{hashlib.sha256(volume_id.encode()).hexdigest()[:32]}.volume"
