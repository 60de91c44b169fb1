# SPDX-License-Identifier: BSD-3-Clause
"""Which version this process runs, and whether another has been installed since it started."""

import contextlib
import re
import socket
import sys
from pathlib import Path

from gateway import filestat
from gateway.daemon.child import package_folder
from gateway.proto.daemons_pb2 import Installation

_MARKER = "gateway/__init__.py"


class Installed:
    """The files in the directory `site`, from which the process has imported Copygate.

    The Debian packages keep each version in a directory of its own in `releases`, with a link to
    the installed one. pip replaces the files in place.
    """

    def __init__(self, site: Path, releases: Path) -> None:
        self._current = releases / "active" if site.parent == releases.resolve() else site
        self._identity = _identity(site)
        self.version = _version(site)

    def describe(self) -> Installation:
        """The state now."""
        is_replaced = _identity(self._current) != self._identity
        return Installation(
            version=self.version,
            host=socket.gethostname(),
            replaced_by=_version(self._current) if is_replaced else None,
            knows_grants=True,
            knows_accounts=True,
        )

    def installed_s(self) -> float:
        """When the present files were installed, in seconds since 1970."""
        linked_s = self._current.lstat().st_ctime if filestat.is_symlink(self._current) else 0
        return max(linked_s, (self._current / _MARKER).stat().st_ctime)


def _identity(site: Path) -> tuple[Path, int, int] | None:
    try:
        found = (site / _MARKER).stat()
    except OSError:
        return None
    return site.resolve(), found.st_ino, found.st_mtime_ns


def _version(site: Path) -> str:
    for path in site.glob("copygate-*.dist-info"):
        with contextlib.suppress(OSError):  # it is being replaced
            if found := re.search(r"(?m)^Version: (.+)$", (path / "METADATA").read_text("utf-8")):
                return found[1]
    return "unknown"


THIS = Installed(package_folder().parent, Path(sys.prefix, "releases"))
