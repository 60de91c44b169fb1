# SPDX-License-Identifier: BSD-3-Clause
"""The caller's own password: its page and its API."""

from fastapi import APIRouter, Request, Response

from gateway.api.logins import Logins, Password
from gateway.web.attempts import checking_password
from gateway.web.render import render
from gateway.web.routes import Body, route
from gateway.web.site import User

router = APIRouter(tags=["Account"])
pages = APIRouter()


class Proof(Body):
    current: str = ""
    """The present password. A browser that has just logged in with a link needs none."""


class NewPassword(Proof):
    password: str


@route(router, "GET /password")
def get_password(user: User) -> Password:
    """Whether the caller's user has a password, and the name to log in with."""
    return Logins(user.session).password()


@route(router, "PUT /password")
def set_password(request: Request, user: User, body: NewPassword) -> Password:
    """As `copygate web password set`. A token can only change a password that it knows."""
    address = user.site.address_of(request)
    with checking_password(403):
        return Logins(user.session).set_password(body.password, body.current, address)


@route(router, "DELETE /password")
def remove_password(request: Request, user: User, body: Proof) -> Password:
    """As `copygate web password remove`."""
    with checking_password(403):
        return Logins(user.session).remove_password(body.current, user.site.address_of(request))


@pages.get("/account")
def account(request: Request, user: User) -> Response:
    return render(request, "account", password=get_password(user))
