# SPDX-License-Identifier: BSD-3-Clause
"""Logs a browser in and out."""

from fastapi import APIRouter, Request, Response
from fastapi.responses import JSONResponse

from gateway.api.logins import Logins
from gateway.web.render import render
from gateway.web.routes import Body
from gateway.web.site import Site, User, site_of

router = APIRouter()


class Link(Body):
    link: str
    """The whole link, or only its secret."""


@router.get("/login")
def login_page(request: Request) -> Response:
    return render(request, "login")


@router.post("/login")
def log_in(request: Request, body: Link) -> Response:
    site, secret = site_of(request), body.link.rpartition("#")[2].strip()
    with site.attempts.verifying(site.address_of(request), secret):
        login = Logins(site.session).redeem(secret)
    return _set_cookie(
        site, login.secret or "", int((login.expires - login.created).total_seconds())
    )


@router.post("/logout")
def log_out(user: User) -> Response:
    Logins(user.session).revoke(user.login.id)
    return _set_cookie(user.site, "", 0)


def _set_cookie(site: Site, secret: str, lifetime_s: int) -> Response:
    response = JSONResponse({})
    response.set_cookie(
        site.cookie,
        secret,
        max_age=lifetime_s,
        path=site.settings.prefix or "/",
        secure=site.settings.is_https,
        httponly=True,
        samesite="strict",
    )
    return response
