# SPDX-License-Identifier: BSD-3-Clause
"""The former location of gateway.api.cluster."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Iterator

from gateway.api.cluster import OVERCOMMIT_MAX, RECYCLE_BIN, Cluster
from gateway.base.session import Session

__all__ = ["OVERCOMMIT_MAX", "RECYCLE_BIN", "Cluster", "connect"]


@contextlib.contextmanager
def connect(app: Session) -> Iterator[Cluster]:
    """Opens a connection of its own to the MDS that the options name."""
    with dataclasses.replace(app) as session:
        yield session.cluster
