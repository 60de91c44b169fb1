# SPDX-License-Identifier: BSD-3-Clause
"""Facts about RPC methods and protobuf messages, on the wire and in the metadata store."""

import importlib
import pkgutil
from collections.abc import Iterator
from typing import Any

from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto

import gateway.proto


def facts() -> Iterator[str]:
    """The facts of the installed protobuf modules."""
    for module in pkgutil.iter_modules(gateway.proto.__path__):
        if not module.name.endswith("_pb2"):
            continue
        descriptor = importlib.import_module(f"gateway.proto.{module.name}").DESCRIPTOR
        file = FileDescriptorProto.FromString(descriptor.serialized_pb)
        yield from _types(file.package, file.message_type, file.enum_type)
        for service in file.service:
            for method in service.method:
                request = "stream " * method.client_streaming + method.input_type[1:]
                response = "stream " * method.server_streaming + method.output_type[1:]
                yield f"rpc {file.package}.{service.name}.{method.name} = {request} -> {response}"


def _types(scope: str, messages: Any, enums: Any) -> Iterator[str]:
    for enum in enums:
        yield from (f"proto {scope}.{enum.name}.{v.name} = {v.number}" for v in enum.value)
    for message in messages:
        name = f"{scope}.{message.name}"
        required = sorted(f.name for f in message.field if f.label == f.LABEL_REQUIRED)
        yield f"proto {name} requires = {' '.join(required)}".rstrip()
        for field in message.field:
            kind = field.type_name[1:] or FieldDescriptorProto.Type.Name(field.type)[5:].lower()
            repeated = "repeated " * (field.label == field.LABEL_REPEATED)
            default = f" default {field.default_value}" * field.HasField("default_value")
            yield f"proto {name}.{field.name} = {field.number} {repeated}{kind}{default}"
        yield from _types(name, message.nested_type, message.enum_type)
