# SPDX-License-Identifier: BSD-3-Clause
"""The library's errors as HTTP statuses and JSON."""

from dataclasses import dataclass, field, replace
from typing import Any

from gateway import errors
from gateway.base.results import NOT_IN_JSON
from gateway.web.wording import for_page

_STATUS: dict[type, int] = {
    errors.ConfigError: 400,
    errors.InvalidArgumentError: 400,
    errors.AccessError: 403,
    errors.NotFoundError: 404,
    errors.ExistsError: 409,
    errors.BusyError: 409,
    errors.FencedError: 409,
    errors.UnsupportedError: 501,
    errors.UnavailableError: 503,
    errors.DeadlineError: 504,
    errors.NoSpaceError: 507,
}
_EXIT_CODES = {401: 6, 403: 6, 404: 3, 429: 6, 500: 1}


class HttpError(errors.CopygateError):
    """A refusal by the web server itself."""

    def __init__(self, status: int, message: str, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.status = status
        self.exit_code = _EXIT_CODES.get(status, 2)


@dataclass(frozen=True)
class Error:
    """What went wrong. `exit_code` is that of the equivalent command."""

    message: str
    context: dict[str, Any]
    hint: str
    exit_code: int
    text: str = field(metadata=NOT_IN_JSON)
    """The message with its context."""

    @classmethod
    def of(cls, error: errors.CopygateError) -> Error:
        context = {
            key: value if isinstance(value, int | float | None) else str(value)
            for key, value in error.context.items()
        }
        hint = "\n".join(filter(None, [error.hint, *getattr(error, "__notes__", ())]))
        return cls(error.message, context, hint, error.exit_code, str(error))

    def for_form(self, fields: list[str]) -> Error:
        """As a form of the page with these fields shows it."""
        return replace(self, message=for_page(self.text, fields), hint=for_page(self.hint, fields))


@dataclass(frozen=True)
class Failure:
    """The body of every response with a status of 400 or above."""

    error: Error


def internal_error() -> HttpError:
    return HttpError(500, "internal error", "this is a bug in copygate; see the web server's log")


def status_of(error: errors.CopygateError) -> int:
    if isinstance(error, HttpError):
        return error.status
    return next((_STATUS[kind] for kind in type(error).__mro__ if kind in _STATUS), 500)
