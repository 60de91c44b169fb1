# SPDX-License-Identifier: BSD-3-Clause
"""Keeps a session's certificate valid during an operation that can outlast it."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING

from gateway.api.loop import wait
from gateway.daemon import background
from gateway.security.identity import find

if TYPE_CHECKING:
    import asyncio

    from gateway.api.session import Session
    from gateway.security.identity import Identity


@contextlib.contextmanager
def renewing(session: Session) -> Iterator[None]:
    """Renews the session's identity, if it has one, in the background."""
    identity = find(session.identity)
    if identity is None:
        yield
        return
    task = wait(_start(identity, session.grpc_address))
    try:
        yield
    finally:
        wait(background.stop(task))


async def _start(identity: Identity, address: str) -> asyncio.Task[None]:
    from gateway.security import renewal  # noqa: PLC0415 - imports gRPC and cryptography

    await renewal.renew_if_due(identity, address)  # a short operation would cancel the task first
    return background.start(renewal.keep_renewed(identity, address), "certificate renewal")
