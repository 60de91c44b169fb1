# SPDX-License-Identifier: BSD-3-Clause
"""Explains the refusals of CurveBS's metadata server, which replies with only a status."""

from typing import Any

from gateway.proto import nameserver2_pb2 as ns

_HINTS = {
    ns.kFileLengthNotSupported: "use whole GiB, usually at least 10, within the free space",
    ns.kExtentUnitError: "use a whole number of GiB",
    ns.kFileUnderSnapShot: "delete the volume's snapshot; see: copygate snapshot list VOLUME",
    ns.kOwnerAuthFail: "check --owner, the root password and this machine's clock",
    ns.kFileOccupied: "stop the clients that have it open",
}
_REASONS = {
    ns.kFileExists: "{new} already exists",
    ns.kFileNotExists: "{path} does not exist",
    ns.kDirNotExist: "the directory {path} does not exist",
    ns.kDirNotEmpty: "the directory {path} is not empty",
    ns.kFileOccupied: "{path} is in use",
    ns.kFileUnderSnapShot: "{path} has a snapshot",
}
_REASONS_BY_METHOD = {
    ("CreateFile", ns.kFileNotExists): "the directory {directory} does not exist",
    ("RenameFile", ns.kFileNotExists): "{path} or the directory {directory} does not exist",
    ("RecoverFile", ns.kFileNotExists): "{path} is not in the recycle bin, or {directory} is gone",
}


def explain(method: str, request: Any, status: ns.StatusCode.ValueType) -> tuple[str, str]:
    """The message and the hint."""
    path = getattr(request, "fileName", "") or getattr(request, "oldFileName", "")
    new = getattr(request, "newFileName", "") or path
    reason = _REASONS_BY_METHOD.get((method, status)) or _REASONS.get(status)
    if reason and path:
        message = reason.format(path=path, new=new, directory=new.rpartition("/")[0] or "/")
    else:
        message = f"the metadata server refused {method}" + (f" for {path}" if path else "")
    return message, _HINTS.get(status, "")
