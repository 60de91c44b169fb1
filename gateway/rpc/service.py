# SPDX-License-Identifier: BSD-3-Clause
"""Services as tables of methods, independent of the transport that serves them."""

from collections.abc import Awaitable, Callable, Container, Iterable
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING

from google.protobuf.descriptor import Descriptor, FieldDescriptor, ServiceDescriptor
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from gateway.errors import ProtocolError
from gateway.rpc.endpoint import written

# A dataclass would resolve a lazy import.
if TYPE_CHECKING:
    from gateway.proto.web_pb2 import LoginRecord
    from gateway.security.identity import Principal

AS_USER = "as_user."
"""Precedes the service's name in a gRPC call that a web server makes for a user. An older MDS
refuses that name; it would ignore the metadata alone, and apply the web server's own rights."""
LOGIN_KEY = "copygate-login-bin"
"""In the metadata of such a call: the secret of the user's login."""


@dataclass(frozen=True, slots=True)
class Peer:
    """Who called: an address to show and record. A unix socket's peer has no ip."""

    ip: str = ""
    port: int = 0
    transport: str = ""
    tls: bool = False
    principal: Principal | None = None
    """From the caller's verified certificate. None: it presented none."""
    connection: object = field(default=None, compare=False, repr=False)
    """Over TCP with an Acceptor: the same object for all calls of one connection."""
    secret: bytes | None = field(default=None, repr=False)
    """See LOGIN_KEY."""
    login: LoginRecord | None = field(default=None, compare=False)
    """The login that has this secret, once it has been verified."""

    def __str__(self) -> str:
        return written(self.ip, self.port) if self.ip else self.transport or "local"


@dataclass(frozen=True, slots=True)
class Reply:
    """A response message; ``detail`` is a sentence for people when the message reports an error.
    CurveBS's messages have no room for it: gRPC carries it as metadata, baidu_std as the error_text
    of a call that succeeded, which other clients do not look at."""

    message: Message
    attachment: bytes = b""
    detail: str = ""


Handler = Callable[[Message, bytes, Peer], Awaitable[Reply]]
"""Takes the request, its attachment and the caller."""


@dataclass(frozen=True, slots=True)
class Method:
    service: str
    name: str
    request: type[Message]
    response: type[Message]
    handler: Handler = field(compare=False)
    waits: bool = False
    """Its small requests may wait for something to happen, and do not count as being worked on."""
    refuse: Callable[[], object] = field(default=lambda: None, compare=False)
    """Raises what the handler would whatever it is asked, so that no request is parsed for that."""


class RpcError(Exception):
    """A handler's way to fail the call itself (not to answer with a status in the message)."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code
        self.text = text


def methods_of(
    descriptor: ServiceDescriptor,
    handler_for: Callable[[str], Handler],
    *,
    waits: Container[str] = (),
) -> list[Method]:
    """A .proto file's service as methods; ``handler_for`` maps a method's name to its handler,
    ``waits`` has the names of those that wait."""
    return [
        Method(
            service=descriptor.full_name,
            name=method.name,
            request=GetMessageClass(method.input_type),
            response=GetMessageClass(method.output_type),
            handler=handler_for(method.name),
            waits=method.name in waits,
        )
        for method in descriptor.methods
    ]


@lru_cache(maxsize=256)
def _string_fields(descriptor: Descriptor) -> tuple[str, ...]:
    return tuple(
        f.name
        for f in descriptor.fields
        if f.type == FieldDescriptor.TYPE_STRING and not f.is_repeated
    )


def decode_message[M: Message](message_type: type[M], data: bytes) -> M:
    """Parses ``data`` strictly: no missing required field, no string that is not UTF-8.

    Raises ProtocolError. (The runtime itself accepts both in proto2.)
    """
    message = message_type()
    try:
        message.ParseFromString(data)
    except DecodeError as error:
        raise ProtocolError("not a valid message", context={"type": _name(message_type)}) from error
    if not message.IsInitialized():
        raise ProtocolError("a required field is missing", context={"type": _name(message_type)})
    for name in _string_fields(message.DESCRIPTOR):
        if isinstance(getattr(message, name), bytes):
            raise ProtocolError(
                "a string field is not valid UTF-8",
                context={"type": _name(message_type), "field": name},
            )
    return message


def index_methods(methods: Iterable[Method]) -> dict[tuple[str, str], Method]:
    """By service and method; the service also without its package, as brpc accepts it."""
    table: dict[tuple[str, str], Method] = {}
    for method in methods:
        table[(method.service, method.name)] = method
        table[(method.service.rpartition(".")[2], method.name)] = method
    return table


def _name(message_type: type[Message]) -> str:
    return str(message_type.DESCRIPTOR.full_name)
