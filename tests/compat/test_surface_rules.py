# SPDX-License-Identifier: BSD-3-Clause
"""The comparison of facts distinguishes compatible growth from a break."""

from pathlib import Path

import pytest
from compat.surface import http_api, listing


@pytest.mark.parametrize(
    ("promised", "observed", "holds"),
    [
        ("python m.f() x default = 1", "python m.f() x default = 2", False),
        ("python m.f() requires = a b", "python m.f() requires = a", True),
        ("python m.f() requires = a", "python m.f() requires = a b", False),
        ("python m.f() requires =", "python m.g() requires =", False),
        ("json up: $.pid : number", "json up: $.pid : null", True),
        ("json up: $.pid : null", "json up: $.pid : number", True),
        ("json up: $.pid : number", "json up: $.pid : string", False),
        ("json up: $.pid : null", "json up: $.process : null", False),
        ("c struct s size = 8", "c struct s size = 16", False),
        ("c struct s size = 8", "c struct s size is passed by the caller", True),
        ("c struct s.a size = 8", "c struct s size is passed by the caller", False),
    ],
)
def test_changed_fact_holds_only_if_compatible(promised: str, observed: str, holds: bool) -> None:
    assert listing.broken({promised}, {observed}) == ([] if holds else [promised])


@pytest.mark.parametrize(
    ("fact", "is_addition"),
    [
        ("cli copygate up: --new takes a value", True),
        ("json x: $.new : null", True),
        ("json x: $.items[].new : number", True),
        ("json x: $.items[].size : null", False),
        ("json x: $.error : object", False),
        ("json x: $.error.text : string", False),
        ("json x: $.warnings[] : string", False),
    ],
)
def test_unlisted_fact_is_addition_unless_it_depends_on_state(fact: str, is_addition: bool) -> None:
    listed = {
        "json x: $ : object",
        "json x: $.error : null",
        "json x: $.items : array",
        "json x: $.items[] : object",
        "json x: $.items[].size : number",
        "json x: $.warnings : array",
    }
    assert listing.unlisted(listed, {fact}) == ([fact] if is_addition else [])


def api_facts(part, fields):
    """`fields` is like "a:string b:integer?", where b is optional."""
    types = dict(field.split(":") for field in fields.split())
    required = [name for name, kind in types.items() if not kind.endswith("?")]
    properties = {
        name: {"anyOf": [{"type": one} for one in kind.rstrip("?").split("|")]}
        for name, kind in types.items()
    }
    content = {"content": {"application/json": {"schema": {"$ref": "#/components/schemas/S"}}}}
    parts = {
        "requestBody": content,
        "responses": {"200": content},
        "parameters": [
            {"in": "query", "name": name, "required": name in required, "schema": schema}
            for name, schema in properties.items()
        ],
    }
    paths = {"/x": {"post": {"operationId": "x", "responses": {}, part: parts[part]}}}
    schemas = {"S": {"type": "object", "properties": properties, "required": required}}
    return set(http_api.facts({"paths": paths, "components": {"schemas": schemas}}))


@pytest.mark.parametrize(
    ("before", "after", "breaks_request", "breaks_response"),
    [
        ("a:string", "a:string b:string?", False, False),
        ("a:string", "a:string b:string", True, False),
        ("a:string b:string?", "a:string", True, True),
        ("a:string?", "a:string", True, False),
        ("a:string", "a:string?", False, True),
        ("a:string", "a:string|null", False, True),
        ("a:string", "a:integer", True, True),
    ],
)
def test_changed_api_field_holds_only_if_compatible(before, after, breaks_request, breaks_response):
    def breaks(part):
        return bool(listing.broken(api_facts(part, before), api_facts(part, after)))

    assert breaks("parameters") == breaks("requestBody") == breaks_request
    assert breaks("responses") == breaks_response


def test_update_keeps_facts_that_disappeared(tmp_path: Path) -> None:
    listing.add({"cli old", "c kept"}, tmp_path)
    listing.add({"cli new"}, tmp_path)
    assert listing.load(tmp_path) == {"c kept", "cli new", "cli old"}
    assert (tmp_path / "cli.txt").read_text() == "cli new\ncli old\n"
