# SPDX-License-Identifier: BSD-3-Clause
"""Copygate's Python API. Start with ``copygate.connect()``; see `copygate manual python-api`."""

from gateway.library.public import *  # noqa: F403
from gateway.library.public import __all__ as __all__
