# SPDX-License-Identifier: BSD-3-Clause
"""Runs an iSCSI gateway in the caller's event loop."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from typing import TYPE_CHECKING

from gateway.base.session import Session
from gateway.client._capabilities import Capability, learn
from gateway.errors import ConfigError, CopygateError, InvalidArgumentError
from gateway.security.identity import find
from gateway.textfile import PASSWORD_VARIABLE

if TYPE_CHECKING:
    from gateway.daemon.metrics import Page
    from gateway.iscsi.gateway import Gateway
    from gateway.iscsi.records import Access
    from gateway.rpc.endpoint import Endpoint


def default_gateway() -> str:
    """The name of this machine's gateway."""
    return socket.gethostname()


def access_of(app: Session, gateway: str, timeout: str | None = None) -> Access:
    """How the gateway's modules reach the store."""
    from gateway.iscsi import records, rules  # noqa: PLC0415 - imports protobuf

    password = app.root_password_file
    path = str(password.absolute()) if password is not None else None
    found = find(app.identity, "gateway")
    identity = str(found.directory) if found is not None else app.identity
    # The metadata servers alone have commas between them, which are written otherwise for tgtd.
    texts = {
        "--mds": app.mds.replace(",", ""),
        "--owner": app.owner,
        "the password file": path,
        "--identity": identity,
    }
    for name, text in texts.items():
        if text is not None and any(separator in text for separator in records.SEPARATORS):
            raise InvalidArgumentError(
                f"{name} must not contain ',', ';' or '|'",
                context={name: text},
                hint="remove these characters: tgtd and its module use them as separators",
            )
    if app.owner == "root" and path is None and PASSWORD_VARIABLE not in os.environ:
        raise ConfigError(
            "the owner root needs a password",
            hint=f"use --root-password-file or set {PASSWORD_VARIABLE}",
        )
    return records.Access(rules.check_gateway(gateway), app.mds, app.owner, path, timeout, identity)


@contextlib.asynccontextmanager
async def running(
    app: Session, access: Access, folder: Path, page: Page, metrics: Endpoint | None
) -> AsyncIterator[Gateway]:
    """A gateway in this event loop, with its metrics in `page`, which is served at `metrics`; ended
    at the end."""
    from gateway.client.mds import MdsClient  # noqa: PLC0415
    from gateway.daemon import background  # noqa: PLC0415
    from gateway.daemon.metrics import reached  # noqa: PLC0415
    from gateway.iscsi.gateway import Gateway  # noqa: PLC0415

    password = await asyncio.to_thread(app.root_password)
    found, address = Capability.SERVICES, await asyncio.to_thread(app.find_server)
    with contextlib.suppress(CopygateError):  # the gateway waits for an MDS that is down
        async with MdsClient(address, timeout_s=2, identity=access.identity) as probe:
            found = await learn(probe)
    found.require(Capability.SERVICES, "iSCSI exports")
    async with contextlib.AsyncExitStack() as stack:
        client = await stack.enter_async_context(
            MdsClient(
                app.grpc_address, owner=app.owner, root_password=password, identity=access.identity
            )
        )
        if identity := find(access.identity):
            from gateway.base.renewal import keep_renewed, renew_if_due  # noqa: PLC0415

            await renew_if_due(identity, app.grpc_address)  # it may not be valid yet
            task = background.start(keep_renewed(identity, app.grpc_address), "certificate renewal")
            stack.push_async_callback(background.stop, task)
        made = Gateway(client, access, folder, page, reached(metrics))
        await made.start()
        stack.push_async_callback(made.stop)
        yield made
