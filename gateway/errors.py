# SPDX-License-Identifier: BSD-3-Clause
"""The one family of exceptions of Copygate.

Every error that a user can meet says what failed, where (``context``) and what to do (``hint``);
the command line prints the three and exits with ``exit_code``.
"""

from collections.abc import Mapping

# How keys of an error's context are printed. The keys themselves are part of the JSON interface.
_LABELS = {
    "by": "used by",
    "folder": "directory",
    "is": "length",
    "it said": "last message",
    "known": "supported",
    "most": "limit",
    "ours": "local cluster",
}


class CopygateError(Exception):
    """Something failed in a way that the caller can report.

    ``message`` is one sentence without a full stop; ``context`` names the things involved (volume,
    server, file); ``hint`` says what would mend it, or is empty. ``details`` are added to
    ``context`` for programs (and so to JSON errors), and are left out of the printed text.
    """

    exit_code = 1

    def __init__(
        self,
        message: str,
        *,
        context: Mapping[str, object] | None = None,
        hint: str = "",
        details: Mapping[str, object] | None = None,
    ) -> None:
        super().__init__(message)
        self.message = message
        self.context: dict[str, object] = {**(context or {}), **(details or {})}
        self._unprinted = frozenset(details or ())
        self.hint = hint

    def __str__(self) -> str:
        text = self.message
        printed = [
            f"{_LABELS.get(k, k)}: {v}" for k, v in self.context.items() if k not in self._unprinted
        ]
        if printed:
            text += " (" + ", ".join(printed) + ")"
        return text


class ConfigError(CopygateError):
    """An option, a configuration file or an environment variable is wrong."""

    exit_code = 2


class InvalidArgumentError(CopygateError):
    """A name, size, owner or other value is not acceptable."""

    exit_code = 2


class NotFoundError(CopygateError):
    """The volume, folder or session does not exist."""

    exit_code = 3


class ExistsError(CopygateError):
    """The name is taken."""

    exit_code = 4


class BusyError(CopygateError):
    """Someone else uses it: an open volume, a locked store, a bound address."""

    exit_code = 5


class AccessError(CopygateError):
    """The owner or the signature does not match."""

    exit_code = 6


class FencedError(CopygateError):
    """Another client took the volume over: its epoch is newer than ours."""

    exit_code = 7


class UnavailableError(CopygateError):
    """A server does not answer."""

    exit_code = 8


class NotFitError(UnavailableError):
    """The metadata server does not serve, because its data may be older than the chunkservers'."""


class DeadlineError(UnavailableError):
    """A server did not answer in time; the change may or may not have been made."""


class OperationCancelledError(CopygateError):
    """The caller set the operation's ``cancel`` event."""

    exit_code = 130


class NoSpaceError(CopygateError):
    """No chunkserver can take more data."""

    exit_code = 9


class StorageError(CopygateError):
    """The metadata store or a disk failed."""

    exit_code = 10


class OutdatedError(CopygateError):
    """A chunkserver's folder is an old copy, or one of two that were the same: it lacks what was
    acknowledged since."""

    exit_code = 12


class ForeignError(CopygateError):
    """A chunkserver's folder and the MDS belong to different clusters."""

    exit_code = 13


class ProtocolError(CopygateError):
    """The peer sent something that is not the protocol, or answered what it may not answer."""

    exit_code = 11


class UnsupportedError(ProtocolError):
    """The server is of a kind, or a version, that does not have this."""


def reason_of(error: Exception) -> str:
    """The text of an error for a message or a log line, without Python's ``[Errno N]``."""
    if isinstance(error, OSError) and error.strerror:
        return f"{error.filename}: {error.strerror}" if error.filename else error.strerror
    if isinstance(error, TimeoutError):
        return "timed out"
    return str(error)
