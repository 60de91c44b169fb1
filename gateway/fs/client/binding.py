# SPDX-License-Identifier: BSD-3-Clause
"""Loads the binding of libfuse, which only mounts need."""

import importlib

from gateway.errors import UnsupportedError


def load() -> None:
    """Afterwards gateway.fs.client.lowlevel can be imported. Raises UnsupportedError."""
    try:
        importlib.import_module("gateway.fs.client.lowlevel")
    except ModuleNotFoundError as error:
        raise UnsupportedError(
            "this installation was built without libfuse, and cannot mount",
            hint="install the packages fuse3 and libfuse3-dev, and then install copygate again",
        ) from error
    except ImportError as error:
        raise UnsupportedError(
            f"mounting needs libfuse: {error}", hint="install the package fuse3"
        ) from error
