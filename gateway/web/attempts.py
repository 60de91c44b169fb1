# SPDX-License-Identifier: BSD-3-Clause
"""Limits the guessing of secrets without locking out those who are logged in."""

import contextlib
import hashlib
import threading
import time
from collections.abc import Callable, Iterator

from gateway.errors import AccessError, UnavailableError
from gateway.mds.security.logins import ENDED, TOO_MANY_ATTEMPTS, WRONG_PASSWORD
from gateway.web.failures import HttpError

ATTEMPTS_MAX = 20
"""Different secrets, so that a program with one revoked token blocks nobody."""
WINDOW_S = 60
REMEMBERED_MAX = 10_000
LOGIN_HINT = "get a link with `copygate web login`, or a token with `copygate web token create`"


@contextlib.contextmanager
def checking_password(status: int) -> Iterator[None]:
    """Surrounds a call with a password, which the MDS limits. `status` is that of a wrong one."""
    try:
        yield
    except AccessError as error:
        link = "log in with a link from `copygate web login`"
        if error.message == TOO_MANY_ATTEMPTS:
            raise HttpError(429, error.message, f"try again in a minute, or {link}") from None
        if error.message == WRONG_PASSWORD:
            message = error.message if status == 401 else "the current password is wrong"
            raise HttpError(status, message, f"to set a new password, {link}") from None
        raise


class Attempts:
    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._window = 0.0
        self._failed: dict[str, set[bytes]] = {}
        self._valid: dict[bytes, None] = {}

    @contextlib.contextmanager
    def verifying(self, address: str, secret: str) -> Iterator[None]:
        """Surrounds the call in which the MDS checks a secret. Raises HttpError."""
        digest = hashlib.sha256(secret.encode()).digest()
        with self._lock:
            if self._clock() - self._window > WINDOW_S or len(self._failed) > REMEMBERED_MAX:
                self._window, self._failed = self._clock(), {}
            failed = self._failed.setdefault(address, set())
            if len(failed) >= ATTEMPTS_MAX and digest not in self._valid:
                raise HttpError(429, "too many failed logins", "try again in a minute")
        try:
            yield
        except AccessError as error:
            if error.message != ENDED:
                raise UnavailableError(f"the MDS refuses the web server: {error.message}") from None
            with self._lock:
                failed.add(digest)
                self._valid.pop(digest, None)
            raise HttpError(401, ENDED, LOGIN_HINT) from None
        with self._lock:
            self._valid[digest] = None
            if len(self._valid) > REMEMBERED_MAX:
                del self._valid[next(iter(self._valid))]
