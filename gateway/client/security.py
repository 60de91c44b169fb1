# SPDX-License-Identifier: BSD-3-Clause
"""A client of the MDS's SecurityService."""

from collections.abc import Iterable, Sequence
from typing import Self

from google.protobuf.message import Message

from gateway.client.servers import Servers
from gateway.proto import security_pb2 as sec
from gateway.security.identity import Identity


class SecurityClient:
    """Use as an asynchronous context manager. `address` and the errors are as in MdsClient."""

    def __init__(self, address: str, identity: Identity | None, timeout_s: float = 10.0) -> None:
        self.address = address
        self._servers = Servers(self.address, timeout_s, identity=identity)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        await self._servers.close()

    async def call[M: Message](self, method: str, request: Message, response_type: type[M]) -> M:
        """Calls a method of security.proto."""
        name = f"/{sec.DESCRIPTOR.package}.SecurityService/{method}"
        return (await self._servers.call(name, request, response_type))[0]

    async def get_access(self, credential_ids: Iterable[int]) -> Sequence[sec.UserRecord]:
        """The enabled users that have these credentials, with their roles and scopes."""
        request = sec.GetAccessRequest(credential_ids=credential_ids)
        return (await self.call("GetAccess", request, sec.ListUsersResponse)).users
