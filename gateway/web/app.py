# SPDX-License-Identifier: BSD-3-Clause
"""Assembles the pages and the API, and answers their errors."""

import functools
import json
import logging
from importlib.metadata import version
from pathlib import Path
from typing import Any

from fastapi import FastAPI, Request, Response
from fastapi.exceptions import RequestValidationError
from starlette.exceptions import HTTPException
from starlette.middleware.gzip import GZipMiddleware
from starlette.staticfiles import StaticFiles
from starlette.types import ASGIApp

from gateway.base.results import to_json
from gateway.errors import CopygateError, InvalidArgumentError
from gateway.web import (
    account,
    api_backups,
    api_cluster,
    api_exports,
    api_volumes,
    audit,
    backup_pages,
    connect_pages,
    login,
    pages,
)
from gateway.web.attempts import WINDOW_S
from gateway.web.checks import Checks
from gateway.web.failures import Error, Failure, HttpError, internal_error, status_of
from gateway.web.render import render
from gateway.web.routes import without_empty_parameters
from gateway.web.site import Site, User

API = "/api/v1"
_HEADERS = {401: {"WWW-Authenticate": "Bearer"}, 429: {"Retry-After": str(WINDOW_S)}}


def create_app(site: Site) -> ASGIApp:
    app = FastAPI(
        title="Copygate",
        version=version("copygate"),
        servers=[{"url": site.settings.url}],
        openapi_url=None,
        redirect_slashes=False,
    )
    app.state.site = site
    for module in (api_cluster, api_volumes, api_exports, api_backups, account, audit):
        app.include_router(module.router, prefix=API)
    for router in (
        login.router,
        account.pages,
        audit.pages,
        pages.router,
        connect_pages.router,
        backup_pages.router,
    ):
        app.include_router(router, include_in_schema=False)

    @app.get(f"{API}/openapi.json", include_in_schema=False)
    def describe(_user: User) -> dict[str, Any]:
        return app.openapi()

    app.mount("/static", StaticFiles(directory=Path(__file__).with_name("static")))
    for kind in (CopygateError, RequestValidationError, HTTPException, Exception):
        app.add_exception_handler(kind, _answer_error)
    return Checks(GZipMiddleware(without_empty_parameters(app), compresslevel=6), site.settings)


def _convert(error: Exception) -> CopygateError:
    if isinstance(error, HTTPException):
        return HttpError(error.status_code, error.detail.lower())
    if isinstance(error, RequestValidationError):  # without the values, which may be secrets
        faults = (f"{'.'.join(map(str, one['loc'][:2]))}: {one['msg']}" for one in error.errors())
        hint = "a body must be JSON, with the header Content-Type: application/json"
        return HttpError(400, "; ".join(faults), hint if isinstance(error.body, bytes) else "")
    return error if isinstance(error, CopygateError) else internal_error()


@functools.lru_cache(maxsize=1)  # open pages repeat their requests
def _log_withheld(text: str) -> None:
    logging.getLogger("gateway.web").warning("cannot check a login: %s", text)


def _for_stranger(error: CopygateError) -> CopygateError:
    """The errors of the cluster name its addresses, users and files."""
    if isinstance(error, HttpError | InvalidArgumentError):
        return error
    _log_withheld(str(error))
    vague = HttpError(
        status_of(error),
        "the metadata server cannot be reached or used",
        "for the reason, see `copygate status` or the web server's log",
    )
    vague.exit_code = error.exit_code
    return vague


async def _answer_error(request: Request, raised: Exception) -> Response:
    error = _convert(raised)
    if not hasattr(request.state, "user"):
        error = _for_stranger(error)
    status = status_of(error)
    if request.method == "GET" and not request.scope["path"].startswith("/api/"):
        response = render(request, "login" if status == 401 else "error", error=error, code=status)
    else:
        found, fields = Error.of(error), request.headers.get("copygate-form")
        found = found if fields is None else found.for_form(fields.split())
        body = json.dumps(to_json(Failure(found)))
        response = Response(body, media_type="application/json")
    response.status_code = status
    response.headers.update(getattr(raised, "headers", None) or _HEADERS.get(status, {}))
    return response
