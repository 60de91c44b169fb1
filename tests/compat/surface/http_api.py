# SPDX-License-Identifier: BSD-3-Clause
"""Facts about the HTTP API, from its OpenAPI description.

A request may accept more types and require fewer fields than before. A response must keep the
types of its fields, and a field that was always present must not become optional.
"""

import json


def facts(description):
    """The operations with their parameters, request fields and response fields."""
    for path, operations in _resolve(description["paths"], description).items():
        for method, operation in operations.items():
            yield from _operation(f"api {method.upper()} {path}:", operation)


def _resolve(node, description):
    """Replaces each reference with its schema."""
    if isinstance(node, list):
        return [_resolve(item, description) for item in node]
    if not isinstance(node, dict):
        return node
    if "$ref" in node:
        node = description["components"]["schemas"][node["$ref"].rpartition("/")[2]]
    return {key: _resolve(value, description) for key, value in node.items()}


def _operation(subject, operation):
    yield f"{subject} id = {operation['operationId']}"
    inputs = {f"{one['in']}.{one['name']}": one for one in operation.get("parameters", ())}
    if body := operation.get("requestBody"):
        inputs["body"] = body | body["content"]["application/json"]
    yield _requires(subject, (name for name, one in inputs.items() if one.get("required")))
    for name, one in inputs.items():
        yield from _request(f"{subject} {name}", one["schema"])
    for status, response in operation["responses"].items():
        root = "api error: $" if status == "default" else f"{subject} {status} $"
        yield from _response(root, response["content"]["application/json"]["schema"])


def _requires(subject, names):
    return " ".join([subject, "requires =", *sorted(names)])


def _request(subject, schema):
    if schema.get("default") is not None:
        yield f"{subject} default = {json.dumps(schema['default'])}"
    for variant in schema.get("anyOf", [schema]):
        for accepted in _values(variant) or [variant.get("type", "any")]:
            yield f"{subject} accepts {accepted}"
        if "properties" in variant:
            yield _requires(subject, variant.get("required", ()))
        for suffix, member in _members(variant):
            yield from _request(subject + suffix, member)


def _response(subject, schema):
    variants = schema.get("anyOf", [schema])
    types = [variant.get("type", "any") for variant in variants]
    yield f"{subject} : {' or '.join(sorted(set(types)))}"
    for number, variant in enumerate(variants, 1):
        # Without the number, one kind of object would hide that another has lost a field.
        name = f"{subject}({number})" if types.count("object") > 1 else subject
        yield from (f"{name} has {value}" for value in _values(variant))
        yield from (f"{name}.{key} is always present" for key in variant.get("required", ()))
        for suffix, member in _members(variant):
            yield from _response(name + suffix, member)


def _values(schema):
    values = [schema["const"]] if "const" in schema else schema.get("enum", ())
    return [json.dumps(value) for value in values]


def _members(schema):
    """The schemas inside an object or array, each with the suffix of its path."""
    yield from ((f".{key}", one) for key, one in schema.get("properties", {}).items())
    yield from ((f"[{index}]", one) for index, one in enumerate(schema.get("prefixItems", ())))
    for key, suffix in (("items", "[]"), ("additionalProperties", ".*")):
        if isinstance(schema.get(key), dict):
            yield suffix, schema[key]
