# SPDX-License-Identifier: BSD-3-Clause
"""Checks each request's host, origin and size, and adds the security headers to each response."""

import asyncio
import re
from urllib.parse import urlsplit

from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from gateway.base.results import to_json
from gateway.web.failures import Error, Failure, HttpError
from gateway.web.settings import Settings

BODY_MAX = 64 << 10
BODY_TIMEOUT_S = 20
TARGET_MAX = 4096
_HEADERS = [
    (
        b"content-security-policy",
        b"default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
        b"connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    (b"x-content-type-options", b"nosniff"),
    (b"referrer-policy", b"same-origin"),
    (b"cross-origin-resource-policy", b"same-origin"),
    (b"cache-control", b"no-store"),
]


class Checks:
    """The outermost ASGI application. It also removes the path prefix, unless a proxy has."""

    def __init__(self, app: ASGIApp, settings: Settings) -> None:
        self._app = app
        self._url = urlsplit(settings.url)
        # The port is not compared, because an SSH tunnel or a proxy changes it.
        self._hosts = {self._url.hostname, settings.listen.host, "localhost", "127.0.0.1", "::1"}
        # With HTTPS, the certificate defeats DNS rebinding, so browsers may use any name.
        self._takes_any_host = settings.tls_cert is not None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                message["headers"] = [*message["headers"], *_HEADERS]
            await send(message)

        async def replay() -> Message:
            return unread.pop() if unread else await receive()

        app, request = self._app, Request(scope, receive)
        unread: list[Message] = []
        try:
            self._check(request)
            unread.append({"type": "http.request", "body": await _read_body(request)})
        except HttpError as error:
            app = JSONResponse(to_json(Failure(Error.of(error))), error.status)
        except ClientDisconnect:
            return
        if f"{scope['path']}/".startswith(f"{self._url.path}/"):
            scope = {**scope, "path": scope["path"].removeprefix(self._url.path) or "/"}
        await app(scope, replay, send_with_headers)

    def _check(self, request: Request) -> None:
        scope, host = request.scope, request.headers.get("host", "").lower()
        if not self._takes_any_host and re.sub(r":\d+$", "", host).strip("[]") not in self._hosts:
            raise HttpError(421, "unknown host name", "start the web server with --url for it")
        if (origin := request.headers.get("origin")) is None:
            # Browsers name the origin of every change.
            is_own = request.method in ("GET", "HEAD") or "cookie" not in request.headers
            is_own |= request.headers.get("authorization", "").lower().startswith("bearer ")
        else:
            is_own = origin in (f"{self._url.scheme}://{name}" for name in (host, self._url.netloc))
        if not is_own:
            raise HttpError(403, "the request is from another origin", "check --url")
        if len(scope["path"]) + len(scope["query_string"]) > TARGET_MAX:
            raise HttpError(414, f"the URL is longer than {TARGET_MAX} characters")
        if not scope["path"].isprintable():  # a route would match "name\n" as "name"
            raise HttpError(400, "the path contains a control character")


async def _read_body(request: Request) -> bytes:
    body = b""
    try:
        async with asyncio.timeout(BODY_TIMEOUT_S):
            async for part in request.stream():
                body += part
                if len(body) > BODY_MAX:
                    raise HttpError(413, f"the request is larger than {BODY_MAX} bytes")
    except TimeoutError:
        raise HttpError(408, "the request did not arrive in time") from None
    return body
