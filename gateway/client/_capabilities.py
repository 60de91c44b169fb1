# SPDX-License-Identifier: BSD-3-Clause
"""What a metadata server can do beyond the requests that CurveBS answers for every owner."""

from enum import Flag, auto
from typing import TYPE_CHECKING, Any

from gateway.errors import AccessError, UnsupportedError
from gateway.rpc.curvebs import RECYCLE_BIN, ROOT_OWNER

if TYPE_CHECKING:
    from gateway.client.mds import MdsClient

ROOT_HINT = "use --owner root with --root-password-file, or list a directory of your own"


class Capability(Flag):
    """Every Copygate server has all of them."""

    SERVICES = auto()  # those of the package copygate: cluster, exports, moves, security
    SNAPSHOTS = auto()  # named snapshots, and clones of them
    ANY_SIZE = auto()
    SAFE_RENAME = auto()  # a rename does not replace its destination
    SAFE_RECOVERY = auto()  # a recovery by ID also checks the path
    SYSTEM_DIRECTORIES = auto()  # this owner may list / and use the recycle bin

    def require(self, needed: Capability, what: str, hint: str = ROOT_HINT) -> None:
        """Raises UnsupportedError, or AccessError with `hint` if another owner could do it."""
        if needed in self:
            return
        if needed is Capability.SYSTEM_DIRECTORIES:
            raise AccessError(f"CurveBS allows only the owner root to {what}", hint=hint)
        raise UnsupportedError(
            f"the metadata server does not support {what}: it is a CurveBS server",
            hint="see `copygate manual curvebs` for what works with CurveBS",
        )

    def check(self, request: Any, method: str) -> None:
        """Refuses a request that the server cannot serve."""
        if not request.DESCRIPTOR.full_name.startswith("curve.") or method == "CreateLink":
            self.require(Capability.SERVICES, method)
        elif method in _SNAPSHOT_METHODS:
            self.require(Capability.SNAPSHOTS, method)
        elif method == "ListDir" and (name := request.fileName.strip("/")) in ("", RECYCLE_BIN):
            self.require(Capability.SYSTEM_DIRECTORIES, f"list /{name}")


_SNAPSHOT_METHODS = {
    *("CreateSnapShot", "ProtectSnapShot", "UnprotectSnapShot", "ScheduleSnapshots"),
    *("CloneFile", "RestoreFile", "DetachClone"),
}


async def learn(client: MdsClient, data_addresses: str | None = None) -> Capability:
    """Raises UnsupportedError for a release that is too old. See Servers.probe."""
    if await client.probe(data_addresses):
        return ~Capability(0)
    return Capability.SYSTEM_DIRECTORIES if client.owner == ROOT_OWNER else Capability(0)
