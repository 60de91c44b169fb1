# SPDX-License-Identifier: BSD-3-Clause
"""What all requests share, and the user who sends one."""

import contextlib
import hashlib
import socket
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Annotated

from fastapi import Depends, Request
from fastapi.security import HTTPAuthorizationCredentials, HTTPBearer

from gateway.api.exports import Exports
from gateway.api.logins import Login, Logins
from gateway.base.session import Session
from gateway.errors import UnavailableError
from gateway.library.connection import Connection
from gateway.proto.web_pb2 import WebServersRequest
from gateway.volumes import namespace
from gateway.volumes.names import volume_path
from gateway.web.attempts import LOGIN_HINT, Attempts
from gateway.web.backup_target import BackupTarget
from gateway.web.failures import HttpError
from gateway.web.jobs import Jobs
from gateway.web.settings import Settings

SECRET_MAX = 128
SLOW_MAX = 20
"""Half of the threads that serve requests."""


class Site:
    """`session` has the web server's own rights. Requests use that of their `Caller`."""

    def __init__(self, session: Session, settings: Settings) -> None:
        self.session = session
        self.settings = settings
        self.attempts = Attempts()
        self.jobs = Jobs()
        self._cluster_id: int | None = None
        job, backups = settings.backup_job, settings.backups
        self.backups = BackupTarget(job, backups) if job and backups else None
        self._slow = threading.Semaphore(SLOW_MAX)

    @contextlib.contextmanager
    def slow_request(self) -> Iterator[None]:
        """For a wait on other servers than the MDS. Their outage must not stall the overview."""
        if not self._slow.acquire(blocking=False):
            raise UnavailableError("too many requests are waiting", hint="try again")
        try:
            yield
        finally:
            self._slow.release()

    def announce(self, *, stopping: bool = False) -> None:
        """Tells the MDS this server's URL, and learns which cluster it serves."""
        request = WebServersRequest(url=self.settings.url, stopping=stopping)
        self._cluster_id = self.session.call(request).cluster

    def cookie(self) -> str:
        """Each cluster has its own name, because browsers share cookies between ports."""
        if self._cluster_id is None:
            self.announce()
        return _cookie_name(f"{self._cluster_id} {self.settings.is_https} {self.settings.prefix}")

    def cluster_name(self) -> str:
        """With the start of the cluster's UUID, because host names need not be unique."""
        name = self.settings.cluster_name or socket.gethostname()
        return f"{name} ({self._cluster_id >> 32:08x})" if self._cluster_id else name

    def address_of(self, request: Request) -> str:
        """Of X-Forwarded-For, only the last entry is the proxy's own."""
        if self.settings.behind_proxy and (added := request.headers.getlist("x-forwarded-for")):
            return added[-1].rpartition(",")[2].strip()[:64]
        return request.client.host if request.client else ""


@dataclass(frozen=True)
class Caller:
    """The MDS checks each call of `session` and `cluster` against the login."""

    site: Site
    login: Login
    session: Session
    cluster: Connection

    @property
    def is_admin(self) -> bool:
        return "admin" in self.login.roles

    def check_id(self, name: str, if_id: int | None) -> None:
        """Raises NotFoundError if the name has passed from the volume that the caller saw."""
        if if_id is not None:
            namespace.check_id(namespace.find(self.session, name), volume_path(name), if_id)

    @property
    def has_all_volumes(self) -> bool:
        return self.is_admin or "gateway" in self.login.roles

    @property
    def is_observer(self) -> bool:
        return self.is_admin or "monitor" in self.login.roles


def _cookie_name(text: str) -> str:
    return "copygate_" + hashlib.sha256(text.encode()).hexdigest()[:8]


def site_of(request: Request) -> Site:
    site: Site = request.app.state.site
    return site


_BEARER = HTTPBearer(auto_error=False, description="From `copygate web token create`.")
Bearer = Annotated[HTTPAuthorizationCredentials | None, Depends(_BEARER)]


def authenticate(request: Request, bearer: Bearer) -> Caller:
    """Raises HttpError with the status 401 if the request has no valid login."""
    site = site_of(request)
    secret, cookies = bearer.credentials if bearer else None, request.cookies
    if cookies and not bearer:
        secret = cookies.get(site.cookie())
    if not secret or len(secret) > SECRET_MAX:
        raise HttpError(401, "not logged in", LOGIN_HINT)
    with site.attempts.verifying(site.address_of(request), secret):
        login = Logins(site.session.acting_as(secret, site.session.owner)).current()
    session = site.session.acting_as(secret, login.owner)
    caller = request.state.user = Caller(site, login, session, Connection(session))
    caller.cluster.exports = Exports(session, site.settings.run_dir)
    return caller


User = Annotated[Caller, Depends(authenticate)]
