# SPDX-License-Identifier: BSD-3-Clause
"""Shared claims, which are file systems: their IDs and arguments, and the routing of calls."""

import re
from collections.abc import Callable, Mapping
from typing import Any

from gateway.csi import arguments
from gateway.csi.arguments import Mode
from gateway.errors import InvalidArgumentError
from gateway.proto import csi_pb2 as csi
from gateway.units import parse_period

PREFIX = "fs://"
"""A volume ID is this and the name of the file system. No path of a volume begins with it."""

_FLAGS = ("ro", "rw", "noexec", "nosuid", "nodev", "noatime")
_CACHE = re.compile(r"cache-seconds=(60|[0-5]?[0-9](\.[0-9]+)?)")


class Router:
    """A service that passes each call to one of two others.

    A call about a shared claim goes to `shared`. So does one without a volume ID, if `shared` has
    the method; it then calls `block` itself.
    """

    def __init__(self, block: object, shared: object) -> None:
        self._block = block
        self._shared = shared

    def __getattr__(self, method: str) -> Callable[[Any], Any]:
        block = getattr(self._block, method)
        shared = getattr(self._shared, method, block)

        def call(request: Any) -> Any:
            if is_shared(getattr(request, "volume_id", PREFIX)):
                return shared(request)
            return block(request)

        return call


def is_shared(volume_id: str) -> bool:
    return volume_id.startswith(PREFIX)


def name_of(volume_id: str) -> str:
    return volume_id.removeprefix(PREFIX)


def is_selected(given: Mapping[str, str]) -> bool:
    """Whether a StorageClass with these parameters has shared claims."""
    if given.get("type", "shared") != "shared":
        raise InvalidArgumentError(
            f"unknown type {given['type'][:64]!r}",
            hint="use `type: shared`, or omit the parameter for block volumes",
        )
    return "type" in given


def parameters(given: Mapping[str, str]) -> dict[str, str]:
    """The pool and the seconds of the trash, from the parameters of a StorageClass."""
    if unknown := arguments.own_parameters(given).keys() - {"type", "pool", "trash"}:
        raise InvalidArgumentError(
            f"unknown parameter {min(unknown)[:64]!r}",
            hint="with `type: shared`, the parameters are pool and trash",
        )
    trash = given.get("trash", "none")
    seconds = 0 if trash in ("none", "0") else parse_period(trash)
    return {"pool": given.get("pool", "").strip(), "trash": str(seconds)}


def check_capability(capability: csi.VolumeCapability) -> None:
    """Ignores the file system type, because the provisioner sends its default for every class."""
    if not capability.HasField("mount"):
        raise InvalidArgumentError(
            "a shared claim cannot be a raw device", hint="use `volumeMode: Filesystem`"
        )
    if capability.access_mode.mode not in filter(None, Mode.Mode.values()):
        raise InvalidArgumentError("the capability has no known access mode")
    for flag in arguments.mount_flags(capability):
        if flag not in _FLAGS and not _CACHE.fullmatch(flag):
            raise InvalidArgumentError(
                f"invalid mount option {flag.partition('=')[0][:64]!r} for a shared claim",
                hint=f"the options are {', '.join(_FLAGS)} and cache-seconds=N (0 to 60)",
            )


def is_read_only(capability: csi.VolumeCapability) -> bool:
    return arguments.only_reads(capability) or "ro" in arguments.mount_flags(capability)


def cache_s(capability: csi.VolumeCapability) -> float:
    found = filter(None, map(_CACHE.fullmatch, reversed(arguments.mount_flags(capability))))
    return next((float(match[1]) for match in found), 1.0)
