# SPDX-License-Identifier: BSD-3-Clause
"""Errors as the gRPC status codes that the CSI specification names."""

from grpc import StatusCode

from gateway import errors
from gateway.errors import CopygateError


class PreconditionError(CopygateError):
    """The volume is in a state that does not allow the call."""


class RangeError(CopygateError):
    """No possible size is within the requested range."""


class AbortedError(CopygateError):
    """The caller has to start again."""


_CODES: dict[type[Exception], StatusCode] = {
    PreconditionError: StatusCode.FAILED_PRECONDITION,
    RangeError: StatusCode.OUT_OF_RANGE,
    AbortedError: StatusCode.ABORTED,
    errors.InvalidArgumentError: StatusCode.INVALID_ARGUMENT,
    errors.NotFoundError: StatusCode.NOT_FOUND,
    errors.ExistsError: StatusCode.ALREADY_EXISTS,
    errors.AccessError: StatusCode.PERMISSION_DENIED,
    errors.NoSpaceError: StatusCode.RESOURCE_EXHAUSTED,
    errors.FencedError: StatusCode.FAILED_PRECONDITION,
    errors.UnsupportedError: StatusCode.FAILED_PRECONDITION,
    errors.BusyError: StatusCode.ABORTED,
    errors.UnavailableError: StatusCode.UNAVAILABLE,
    errors.StorageError: StatusCode.UNAVAILABLE,
}
_MAY_CONTINUE = {StatusCode.ABORTED, StatusCode.UNAVAILABLE, StatusCode.RESOURCE_EXHAUSTED}
MESSAGE_MAX = 2000


def code_of(error: Exception) -> StatusCode:
    """The status code for an error."""
    known = (_CODES[kind] for kind in type(error).__mro__ if kind in _CODES)
    return next(known, StatusCode.INTERNAL)


def message_of(error: Exception) -> str:
    """The status message, with the error's hint."""
    hint = error.hint if isinstance(error, CopygateError) else ""
    return "; ".join(filter(None, (errors.reason_of(error), hint)))[:MESSAGE_MAX]


def is_final(error: Exception) -> bool:
    """Whether Kubernetes concludes from the error that the call has left nothing behind."""
    return code_of(error) not in _MAY_CONTINUE
