# SPDX-License-Identifier: BSD-3-Clause
"""Checks the arguments of CSI calls: parameters, capabilities and sizes. Pure functions."""

import re
from collections.abc import Mapping

from google.protobuf.message import Message

from gateway.api.limits import LimitSettings, limit_change
from gateway.csi.status import RangeError
from gateway.errors import InvalidArgumentError
from gateway.proto import csi_pb2 as csi
from gateway.proto.limits_pb2 import LimitChange
from gateway.units import format_size

Mode = csi.VolumeCapability.AccessMode

FILE_SYSTEMS = ("ext4", "xfs")
"""The first one is the default."""
SIZE_DEFAULT = 1 << 30
SIZE_MAX = 1 << 50
SIZE_MIN = {"ext4": 8 << 20, "xfs": 300 << 20}
"""A smaller ext4 would have no journal."""
SIZE_TO_ADD_JOURNAL = 16 << 20
BLOCK = 4096
MIB = 1 << 20

_KUBERNETES = "csi.storage.k8s.io/"
_LIMITS = tuple(LimitSettings.__annotations__)
_PARAMETERS = {name.replace("_", ""): name for name in ("pool", "fs_type", *_LIMITS)}


def require(request: Message, *names: str) -> None:
    """Raises InvalidArgumentError if one of these fields is missing or empty."""
    present = {field.name for field, _ in request.ListFields()}
    for name in names:
        if name not in present:
            raise InvalidArgumentError(f"the field {name} is required")


def own_parameters(given: Mapping[str, str]) -> dict[str, str]:
    """Leaves out the parameters that Kubernetes adds."""
    return {key: value for key, value in given.items() if not key.startswith(_KUBERNETES)}


def parameters(given: Mapping[str, str]) -> dict[str, str]:
    """The parameters of a StorageClass in normal form: readIops becomes read_iops."""
    found: dict[str, str] = {}
    for key, value in own_parameters(given).items():
        name = _PARAMETERS.get(re.sub("[-_]", "", key).lower())
        if name is None:
            known = (re.sub("_(.)", lambda m: m[1].upper(), one) for one in _PARAMETERS.values())
            raise InvalidArgumentError(
                f"unknown parameter {key[:64]!r}", hint=f"the parameters are {', '.join(known)}"
            )
        if name in found or not value.strip():
            raise InvalidArgumentError(f"the parameter {key} needs exactly one value")
        found[name] = _file_system(value) if name == "fs_type" else value.strip()
    limits(found)
    return found


def limits(found: Mapping[str, str]) -> LimitChange:
    """The change that leaves a volume with the limits of these parameters."""
    settings: dict[str, object] = {name: found[name] for name in _LIMITS if name in found}
    if re.fullmatch("[0-9]{1,9}", found.get("burst_seconds", "")):
        settings["burst_seconds"] = int(found["burst_seconds"])
    change = limit_change(settings, clear=True)
    change.asUser = True
    return change


def _file_system(name: str) -> str:
    if name.strip().lower() not in FILE_SYSTEMS:
        raise InvalidArgumentError(
            f"the file system {name[:32]!r} is not supported", hint="use ext4 or xfs"
        )
    return name.strip().lower()


def file_system(capability: csi.VolumeCapability, settings: Mapping[str, str]) -> str:
    """The file system that the caller has chosen, or an empty string."""
    name = capability.mount.fs_type or settings.get("fs_type", "")
    return name and _file_system(name)


def check_capability(capability: csi.VolumeCapability) -> None:
    """Raises InvalidArgumentError for a capability that no volume has."""
    mode = capability.access_mode.mode
    if capability.WhichOneof("access_type") is None:
        raise InvalidArgumentError("the capability has neither of the access types block and mount")
    if mode == Mode.UNKNOWN or mode not in Mode.Mode.values():
        raise InvalidArgumentError("the capability has no known access mode")
    if mode in (Mode.MULTI_NODE_SINGLE_WRITER, Mode.MULTI_NODE_MULTI_WRITER):
        raise InvalidArgumentError(
            "a volume that is written can be used by only one node",
            hint="use the access mode ReadWriteOnce, ReadWriteOncePod or ReadOnlyMany",
        )
    file_system(capability, {})


def only_reads(capability: csi.VolumeCapability) -> bool:
    """Whether the access mode forbids writes."""
    return capability.access_mode.mode in (
        Mode.SINGLE_NODE_READER_ONLY,
        Mode.MULTI_NODE_READER_ONLY,
    )


def mount_flags(capability: csi.VolumeCapability) -> list[str]:
    """The mount options, one in each item. A quoted value, such as an SELinux context, is whole."""
    text = ",".join(capability.mount.mount_flags)
    return [flag.strip() for flag in re.findall(r'(?:[^,"]|"[^"]*")+', text) if flag.strip()]


def same_access(one: csi.VolumeCapability, other: csi.VolumeCapability) -> bool:
    """Ignores the mount options but `ro`. They can be edited while a volume is mounted, and a
    kubelet repeats its calls with the new ones."""

    def access(of: csi.VolumeCapability) -> tuple[object, ...]:
        return of.HasField("block"), of.mount.fs_type, of.access_mode.mode, "ro" in mount_flags(of)

    return access(one) == access(other)


def size(wanted: csi.CapacityRange, least: int = BLOCK, default: int = SIZE_DEFAULT) -> int:
    """A size in the range that is at least `least`: whole MiB if the range allows it."""
    required, limit = wanted.required_bytes, wanted.limit_bytes or SIZE_MAX
    if required < 0 or limit < 0:
        raise InvalidArgumentError("the capacity range has a negative size")
    limit = min(limit, SIZE_MAX)
    needed = required or min(default, limit - limit % BLOCK)
    for unit in (MIB, BLOCK):
        rounded = least if needed <= least else -(-needed // unit) * unit
        if rounded <= limit:
            return rounded
    raise RangeError(
        f"the volume needs {format_size(max(needed, least))} in whole blocks of 4 KiB, but may "
        f"have at most {format_size(limit)}"
    )


def fits(actual: int, wanted: csi.CapacityRange) -> bool:
    """Whether a size is in the range."""
    return wanted.required_bytes <= actual <= (wanted.limit_bytes or actual)
