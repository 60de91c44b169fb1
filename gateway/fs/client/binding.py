# SPDX-License-Identifier: BSD-3-Clause
"""Imports pyfuse3, which is optional, and sets it up for asyncio."""

from __future__ import annotations

import importlib
import importlib.util
import sys
from pathlib import Path

from gateway.errors import UnsupportedError

SYSTEM_PACKAGES = Path("/usr/lib/python3/dist-packages")
"""Where Debian's python3-pyfuse3 is. A private environment does not look there by itself."""
HINT = "install the packages fuse3 and python3-pyfuse3, or run: pip install 'copygate[fs]'"


def load() -> None:
    """Afterwards `import pyfuse3` works. Raises UnsupportedError."""
    if importlib.util.find_spec("pyfuse3") is None:
        sys.path.append(str(SYSTEM_PACKAGES))
    try:
        is_package = hasattr(importlib.import_module("pyfuse3"), "__path__")  # from version 3.4 on
        importlib.import_module("pyfuse3.asyncio" if is_package else "pyfuse3_asyncio").enable()
    except ImportError as error:
        raise UnsupportedError(f"mounting needs pyfuse3: {error}", hint=HINT) from error
