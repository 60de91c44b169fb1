# SPDX-License-Identifier: BSD-3-Clause
"""Turns functions that return the library's results into described API routes."""

import dataclasses
import functools
import inspect
import operator
import re
import types
from collections.abc import Callable, Iterable
from typing import Annotated, Any, Literal, get_args, get_origin, get_type_hints

from fastapi import APIRouter, Depends, Query, Request
from fastapi.responses import JSONResponse
from pydantic import BaseModel, ConfigDict, create_model, model_validator
from starlette.types import ASGIApp, Receive, Scope, Send

from gateway.base.results import to_json
from gateway.errors import InvalidArgumentError
from gateway.web.failures import Failure

PAGE_MAX = 1000
_EMPTY = re.compile(rb"(?!gateway=)\w+=")
"""Omitting a gateway removes more, so `unexport_volume` decides about an empty one."""


class Body(BaseModel):
    model_config = ConfigDict(extra="forbid", strict=True, str_max_length=1024)

    @model_validator(mode="before")
    @classmethod
    def _from_powershell(cls, given: Any) -> Any:
        """It writes large integers with ".0", and generated clients send "" for omitted values."""
        if not isinstance(given, dict):
            return given
        optional = {name for name, field in cls.model_fields.items() if not field.is_required()}
        return {
            key: int(value) if isinstance(value, float) and value.is_integer() else value
            for key, value in given.items()
            if not (key in optional and value in ("", None))
        }


def without_empty_parameters(app: ASGIApp) -> ASGIApp:
    """Treats NAME= in a query as omitted, as `Body` does."""

    async def serve(scope: Scope, receive: Receive, send: Send) -> None:
        parts = (part for part in scope["query_string"].split(b"&") if not _EMPTY.fullmatch(part))
        await app({**scope, "query_string": b"&".join(parts)}, receive, send)

    return serve


@dataclasses.dataclass(frozen=True)
class Page[T]:
    """A part of a list. `total` counts all matching items."""

    items: list[T]
    total: int
    offset: int
    limit: int


@dataclasses.dataclass(frozen=True)
class Selection:
    search: Annotated[str, Query(description="Text to find, in any letter case.")] = ""
    sort: Annotated[str, Query(description='A key; with "-" in front, descending.')] = ""
    offset: Annotated[int, Query(ge=0, lt=1 << 31)] = 0
    limit: Annotated[int, Query(ge=1, le=PAGE_MAX)] = 50

    def page[T](
        self,
        items: Iterable[T],
        describe: Callable[[T], Any] = to_json,
        shown: Callable[[T], Iterable[object]] | None = None,
    ) -> Page[T]:
        """Sorts by a key of the items' JSON. Searches what a row has `shown`, or else its texts."""
        rows = [(describe(item), item) for item in items]
        if key := self.sort.removeprefix("-"):
            if not all(isinstance(row.get(key, ()), str | int | float | None) for row, _ in rows):
                raise InvalidArgumentError(f"this list cannot be sorted by '{key}'")
            rows.sort(key=lambda row: _order(row[0][key]))
        text = self.search.strip().lower()
        found = [
            item
            for row, item in (reversed(rows) if self.sort.startswith("-") else rows)
            if any(
                isinstance(value, str) and text in value.lower()
                for value in (shown(item) if shown else row.values())
            )
        ]
        return Page(found[self.offset :][: self.limit], len(found), self.offset, self.limit)


def _order(value: str | float | None) -> list[str | float]:
    """Null comes first, and the numbers in a text count by their value."""
    if not isinstance(value, str):
        return [] if value is None else [value]
    parts = re.split(r"([0-9]{1,30})", value)
    return [int(part) if at % 2 else part for at, part in enumerate(parts)]


Selected = Annotated[Selection, Depends()]
SeenId = Annotated[
    int | None, Query(ge=1, lt=1 << 63, description="Act only if the volume has this ID.")
]


def route[F: Callable[..., Any]](
    router: APIRouter, request: str, status: int = 200
) -> Callable[[F], F]:
    """Serves a function for "METHOD /path". Pages can still call the function itself."""
    method, path = request.split()

    def register(function: F) -> F:
        signature = inspect.signature(function)
        known = {name for name in signature.parameters if f"{{{name}" not in path} - {
            "user",
            "body",
            "request",
        }
        if "selection" in known:
            known ^= {"selection", *Selection.__annotations__}

        async def check_query(request: Request) -> None:
            if unknown := request.query_params.keys() - known:
                raise InvalidArgumentError(f"unknown parameter '{min(unknown)}'")

        @functools.wraps(function)
        def respond(**arguments: Any) -> JSONResponse:
            return JSONResponse(to_json(function(**arguments)), status)

        router.add_api_route(
            path,
            respond,
            methods=[method],
            status_code=status,
            operation_id=function.__name__,
            dependencies=[Depends(check_query)],
            response_model=_json_type(signature.return_annotation),
            responses={"default": {"model": _json_type(Failure), "description": "An error"}},
        )
        return function

    return register


@functools.cache
def _json_type(kind: Any) -> Any:
    """The type of what `to_json` makes of a value, with its renamed and omitted keys."""
    origin, arguments = get_origin(kind), get_args(kind)
    if origin is types.UnionType:
        return functools.reduce(operator.or_, map(_json_type, arguments))
    if origin not in (None, Literal, Page):
        return origin[tuple(map(_json_type, arguments))]
    record: Any = origin or kind
    if not dataclasses.is_dataclass(record):
        return kind
    name, hints = kind.__name__, get_type_hints(record)
    if origin is Page:
        name, hints["items"] = f"{arguments[0].__name__}Page", hints["items"][arguments]
    fields: dict[str, Any] = {
        key: (_json_type(hints[field.name]), None if field.metadata.get("omit_if_none") else ...)
        for field in dataclasses.fields(record)
        if (key := field.metadata.get("key", field.name)) is not None
    }
    return create_model(name, __doc__=record.__doc__, **fields)
