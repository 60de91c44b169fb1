# SPDX-License-Identifier: BSD-3-Clause
"""Runs an iSCSI gateway in the caller's event loop."""

import asyncio
import contextlib
import logging
import os
import socket
from collections.abc import AsyncIterator
from pathlib import Path

from gateway.base.session import Session
from gateway.client._capabilities import Capability, learn
from gateway.daemon.run_folder import named_folder
from gateway.errors import (
    ConfigError,
    CopygateError,
    InvalidArgumentError,
    UnsupportedError,
    reason_of,
)
from gateway.security.identity import find, replace_file
from gateway.textfile import PASSWORD_VARIABLE, read_text
lazy from gateway.base.renewal import keep_renewed, renew_if_due
lazy from gateway.client.mds import MdsClient
lazy from gateway.daemon import background
lazy from gateway.daemon.metrics import Page, reached
lazy from gateway.iscsi import records, rules
lazy from gateway.iscsi.gateway import Gateway
lazy from gateway.iscsi.records import Access
lazy from gateway.iscsi.rules import check_gateway
lazy from gateway.rpc.endpoint import Endpoint

log = logging.getLogger("gateway.iscsi")

NAME_FILE = "gateway-name"
STATE = Path("/var/lib/copygate-iscsi")
MACHINE_ID = Path("/etc/machine-id")


def name_file() -> Path:
    """Where `iscsi serve` keeps its name. A clone of the machine must not take the same name, so
    the file is named after the machine ID."""
    if given := named_folder() or os.environ.get("STATE_DIRECTORY", "").split(":")[0]:
        folder = Path(given)
    elif os.geteuid() == 0:
        folder = STATE
    else:
        home = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")  # noqa: PTH111 - never raises
        folder = Path(home) / STATE.name
    try:
        return folder / f"{NAME_FILE}.{MACHINE_ID.read_text().strip()}"
    except OSError:
        return folder / NAME_FILE


def default_gateway() -> str:
    """The name of this machine's gateway."""
    with contextlib.suppress(ConfigError, InvalidArgumentError):
        return _read_name(name_file())
    return socket.gethostname()


def _read_name(path: Path) -> str:
    return check_gateway(read_text(path, "the gateway's name").strip())


def keep_name(path: Path) -> str:
    """The gateway name in the file. The first call stores the host name there.

    The export records name their gateways, so a gateway with a new name would serve nothing.
    """
    if os.path.exists(path):  # noqa: PTH110 - never raises
        try:
            return _read_name(path)
        except InvalidArgumentError as error:
            error.hint = f"write the name that `copygate iscsi list` shows to {path}"
            raise
    name = check_gateway(socket.gethostname())
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(path, f"{name}\n".encode(), 0o644)
    except OSError as error:
        log.warning(
            "cannot store the gateway's name in %s: %s; if the host is renamed, use --gateway %s",
            path, reason_of(error), name,
        )  # fmt: skip
    return name


def access_of(app: Session, gateway: str, timeout: str | None = None) -> Access:
    """How the gateway's modules reach the store."""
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
    password = await asyncio.to_thread(app.root_password)
    found, address = Capability.SERVICES, await asyncio.to_thread(app.find_server)
    try:
        async with MdsClient(address, timeout_s=2, identity=access.identity) as probe:
            found = await learn(probe)
    except UnsupportedError:
        raise
    except CopygateError:
        pass  # the gateway waits for an MDS that is down
    found.require(Capability.SERVICES, "iSCSI exports")
    async with contextlib.AsyncExitStack() as stack:
        client = await stack.enter_async_context(
            MdsClient(
                app.grpc_address, owner=app.owner, root_password=password, identity=access.identity
            )
        )
        if identity := find(access.identity):
            await renew_if_due(identity, app.grpc_address)  # it may not be valid yet
            task = background.start(keep_renewed(identity, app.grpc_address), "certificate renewal")
            stack.push_async_callback(background.stop, task)
        made = Gateway(client, access, folder, page, reached(metrics))
        await made.start()
        stack.push_async_callback(made.stop)
        yield made
