"""Secures a metadata server in the test's own process, and calls it as different users."""

import contextlib
import importlib
import json
import pkgutil
import secrets

import pytest
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message_factory import GetMessageClass

import gateway.proto
from gateway.client.mds import MdsClient
from gateway.client.security import SecurityClient
from gateway.client.servers import Servers
from gateway.errors import AccessError, CopygateError
from gateway.mds.security import authority, users
from gateway.proto import security_pb2 as sec
from gateway.rpc import frame, tls
from gateway.rpc.client import BaiduClient, CallError
from gateway.security import certificates
from gateway.security import identity as identities
from support import pki
from support.process import free_address
from support.waiting import LIMIT_S

NOT_OF_THE_MDS = {
    "chunk_pb2",
    "cli2_pb2",
    "csi_pb2",
    "etcd_pb2",
    "fs_pb2",
    "recovery_pb2",
    "ticket_pb2",
}
ON_BAIDU = {"CurveFSService", "TopologyService", "SharedStateService", "JoinService"}


def _methods():
    for found in pkgutil.iter_modules(gateway.proto.__path__):
        if found.name.endswith("_pb2") and found.name not in NOT_OF_THE_MDS:
            module = importlib.import_module(f"gateway.proto.{found.name}")
            for service in module.DESCRIPTOR.services_by_name.values():
                yield from ((method.name, method) for method in service.methods)


METHODS = dict(_methods())


def request_for(name, /, **fields):
    """A request whose other required fields are zero, with the owner alice."""
    message = GetMessageClass(METHODS[name].input_type)(**fields)
    if "owner" in message.DESCRIPTOR.fields_by_name:
        message.owner = message.owner or "alice"
    _fill(message)
    return message


def _fill(message):
    for name in message.FindInitializationErrors():
        field = message.DESCRIPTOR.fields_by_name.get(name)
        if field is not None and field.type == FieldDescriptor.TYPE_MESSAGE:
            getattr(message, name).SetInParent()
            _fill(getattr(message, name))
        elif field is not None:
            setattr(message, name, field.default_value)


class Caller:
    """Calls both ports with one identity, or in plain."""

    def __init__(self, server, identity, context=None):
        self.identity = identity
        self.grpc = Servers(str(server.grpc_addresses[0]), LIMIT_S, identity)
        context = context or (identity and tls.client_context(identity))
        self.baidu = BaiduClient(server.addresses[0], tls=context)
        self._connected = False

    async def call(self, name, port="baidu", /, **fields):
        """Raises AccessError for a refusal on either port."""
        method, request = METHODS[name], request_for(name, **fields)
        service, kind = method.containing_service, GetMessageClass(method.output_type)
        if port == "grpc" or service.name not in ON_BAIDU:
            return (await self.grpc.call(f"/{service.full_name}/{name}", request, kind))[0]
        if not self._connected:
            await self.baidu.connect(LIMIT_S)
            self._connected = True
        try:
            call = self.baidu.call(service.full_name, name, request, kind, timeout_s=LIMIT_S)
            return (await call)[0]
        except CallError as error:
            if error.code == frame.ERPCAUTH:
                raise AccessError(error.text) from error
            raise

    async def refusal(self, name, port="baidu", /, **fields):
        """Why access is refused, or "" if the call reaches its method."""
        try:
            await self.call(name, port, **fields)
        except AccessError as error:
            return error.message
        except CopygateError as error:
            if error.exit_code == 8:  # it did not get through, for another reason
                raise
        return ""

    async def close(self):
        await self.grpc.close()
        await self.baidu.close()


class Gated:
    """`mds` is the fixture of tests/unit/mds. The server's default identity directory starts
    empty. It is not named, because the server would then never be open."""

    def __init__(self, mds, directory, socket):
        self.mds = mds
        self.directory = directory
        self.local_address = f"unix:{socket}"
        self._stack = contextlib.AsyncExitStack()

    async def __aenter__(self):
        patch = self._stack.enter_context(pytest.MonkeyPatch.context())
        patch.setattr(identities, "SYSTEM_DIRECTORY", self.directory / "mds")
        patch.setenv("XDG_CONFIG_HOME", str(self.directory / "config"))
        patch.delenv(identities.VARIABLE, raising=False)
        await self.mds.restart(
            listen=(free_address(),),
            grpc_listen=(free_address(), self.local_address),
            identity=None,
        )
        self.local = MdsClient(
            self.local_address, owner="alice", timeout_s=LIMIT_S, identity="none"
        )
        self.security = SecurityClient(self.local_address, None, LIMIT_S)
        self._stack.push_async_callback(self.local.close)
        self._stack.push_async_callback(self.security.close)
        return self

    async def __aexit__(self, *_):
        await self._stack.aclose()

    @property
    def server(self):
        return self.mds.server

    async def restart(self, **changes):
        """Restarts the server on the same ports."""
        await self.mds.restart(**changes)

    async def initialise(self):
        await self.security.call("InitAuthority", sec.InitAuthorityRequest(), sec.SecurityState)
        record = await self.server.store.run(authority.get)
        self.ticket_key = record.ticket_key
        self.authority = pki.Authority(certificates.Authority(record.certificate, record.key))

    async def allow_plain(self, *lines):
        request = sec.SetPolicyRequest(allow_plain=lines)
        await self.security.call("SetPolicy", request, sec.SecurityState)

    async def change(self, name, **fields):
        request = sec.ChangeUserRequest(name=name, force=True, **fields)
        await self.security.call("ChangeUser", request, sec.UserResponse)

    async def user(self, name, *roles, read=(), write=(), **options):
        """Stores a user and returns its identity. `options` as for pki.Authority.identity."""
        scope = [sec.ScopeEntry(path=path, write=path in write) for path in (*read, *write)]
        number = 1 + secrets.randbits(63)
        record = sec.UserRecord(name=name, roles=roles, scope=scope, credential_id=number)
        await self.server.store.run(lambda txn: users.put(txn, record))
        path = self.directory / name
        return self.authority.identity(path, name, roles, credential_id=number, **options)

    def caller(self, identity=None, context=None):
        made = Caller(self.server, identity, context)
        self._stack.push_async_callback(made.close)
        return made

    def audit(self, event):
        lines = self.mds.config.store.with_name("audit.log").read_text().splitlines()
        return [record for record in map(json.loads, lines) if record["event"] == event]
