# SPDX-License-Identifier: BSD-3-Clause
"""Logs a browser in and out."""

from fastapi import APIRouter, Request, Response
from fastapi.responses import JSONResponse

from gateway.api.logins import Login, Logins
from gateway.web.attempts import checking_password
from gateway.web.failures import HttpError
from gateway.web.render import render
from gateway.web.routes import Body
from gateway.web.site import Bearer, authenticate, site_of

router = APIRouter()


class Link(Body):
    link: str
    """The whole link, or only its secret."""


class Credentials(Body):
    name: str = ""
    password: str = ""


@router.get("/login")
def login_page(request: Request) -> Response:
    return render(request, "login")


@router.post("/login")
def log_in(request: Request, body: Link) -> Response:
    site, secret = site_of(request), body.link.rpartition("#")[2].strip()
    with site.attempts.verifying(site.address_of(request), secret):
        login = Logins(site.session).redeem(secret)
    return _set_cookie(request, login)


@router.post("/login/password")
def log_in_with_password(request: Request, body: Credentials) -> Response:
    site = site_of(request)
    with checking_password(401):
        login = Logins(site.session).log_in(body.name, body.password, site.address_of(request))
    return _set_cookie(request, login)


@router.post("/logout")
def log_out(request: Request, bearer: Bearer) -> Response:
    try:
        user = authenticate(request, bearer)
        Logins(user.session).revoke(user.login.id)
    except HttpError as error:
        if error.status != 401:  # the login has already ended
            raise
    return _set_cookie(request, None)


def _set_cookie(request: Request, login: Login | None) -> Response:
    """Lax lets links from other sites work. No GET changes anything, and Checks guards the rest."""
    site, response = site_of(request), JSONResponse({})
    path = site.settings.prefix or "/"
    response.set_cookie(
        site.cookie(),
        (login and login.secret) or "",
        max_age=int((login.expires - login.created).total_seconds()) if login else 0,
        path=path,
        secure=site.settings.is_https,
        httponly=True,
        samesite="lax",
    )
    return response
