# SPDX-License-Identifier: BSD-3-Clause
"""`copygate iscsi`: what is exported is recorded by the MDS; `serve` runs a gateway's targets."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from gateway.cli.app import (
    SIZE,
    VOLUME,
    App,
    pass_app,
    setup_log,
    table,
    timeout_option,
    volume_path,
)
from gateway.cli.cluster import connect
from gateway.cli.daemons import METRICS, metrics_endpoint
from gateway.cli.iscsi_connect import connect_script
from gateway.cli.iscsi_list import describe, show
from gateway.daemon.folder import exclusive, make_folder
from gateway.daemon.lifecycle import Stopper, run_daemon
from gateway.errors import (
    CopygateError,
    InvalidArgumentError,
    NotFoundError,
    UnavailableError,
)
from gateway.units import format_size

if TYPE_CHECKING:
    from gateway.cli.cluster import Cluster
    from gateway.daemon.metrics import Page
    from gateway.iscsi.records import Access
    from gateway.rpc.endpoint import Endpoint

log = logging.getLogger("gateway.iscsi")

GATEWAY_PATIENCE_S = 3.0


def default_gateway() -> str:
    """The name of this machine's gateway."""
    return socket.gethostname()


@click.group()
def iscsi() -> None:
    """Export volumes over iSCSI.

    The MDS records the exports. Run `copygate iscsi serve` on each gateway to serve the exports
    recorded for that gateway. See docs/iscsi.md.

    \b
    copygate iscsi serve
    copygate iscsi export vol1
    iscsiadm -m discovery -t sendtargets -p 127.0.0.1
    """


iscsi.add_command(connect_script)

_GATEWAY = click.option(
    "--gateway", metavar="NAME",
    help="Name of the gateway (default: the host name).",
)  # fmt: skip
_RUN_DIR = click.option(
    "--run-dir", type=click.Path(path_type=Path, file_okay=False),
    help="Directory for the sockets of the gateway (default: /run/copygate-iscsi, or a per-user "
    "directory).",
)  # fmt: skip


@iscsi.command("export")
@click.argument("volume", type=VOLUME)
@click.option(
    "--iqn", metavar="IQN",
    help="Name of the target (default: derived from the volume name).",
)  # fmt: skip
@click.option(
    "--lun", type=int, metavar="N",
    help="Logical unit number, 0 to 255 (default: a free number).",
)  # fmt: skip
@click.option(
    "--portal", "portals", multiple=True, metavar="ADDRESS:PORT",
    help="Address at which the target listens (default: the first free port from 127.0.0.1:3260). "
    "Can be given more than once.",
)  # fmt: skip
@click.option(
    "--acl", multiple=True, metavar="IQN|any",
    help="Initiator that is allowed to log in. Can be given more than once.",
)  # fmt: skip
@click.option("--chap", metavar="USER", help="CHAP user name that initiators log in with.")
@click.option(
    "--chap-secret-file", type=click.Path(path_type=Path, dir_okay=False, allow_dash=True),
    help="File with the CHAP secret (12 to 16 characters). Use - for standard input.",
)  # fmt: skip
@click.option(
    "--mutual-chap", metavar="USER",
    help="CHAP user name with which the target authenticates itself.",
)  # fmt: skip
@click.option(
    "--mutual-chap-secret-file", type=click.Path(path_type=Path, dir_okay=False, allow_dash=True),
    help="File with the secret of the target. It must differ from the CHAP secret.",
)  # fmt: skip
@click.option("--no-chap", is_flag=True, help="Disable CHAP authentication.")
@click.option(
    "--4kn/--512e", "is_4kn", default=None,
    help="Use logical blocks of 4096 or 512 bytes (default: 512). Physical blocks have 4096 "
    "bytes.",
)  # fmt: skip
@click.option(
    "--read-only/--read-write", "read_only", default=None,
    help="Enable or disable write protection.",
)  # fmt: skip
@timeout_option("the timeout of the gateway")
@_GATEWAY
@click.option(
    "--group", type=int, metavar="N",
    help="Target port group of the gateway (default: a free number).",
)  # fmt: skip
@click.option("--allow-remote", is_flag=True, help="Allow portals other than loopback.")
@click.option(
    "--anyone/--not-anyone", "anyone", default=None,
    help="Allow remote portals without --chap or --acl. This removes the only protection: any "
    "client that can connect can read and write the volume.",
)  # fmt: skip
@_RUN_DIR
@pass_app
def export(
    app: App,
    volume: str,
    *,
    iqn: str | None,
    lun: int | None,
    portals: tuple[str, ...],
    acl: tuple[str, ...],
    chap: str | None,
    chap_secret_file: Path | None,
    mutual_chap: str | None,
    mutual_chap_secret_file: Path | None,
    no_chap: bool,
    is_4kn: bool | None,
    read_only: bool | None,
    timeout: str | None,
    gateway: str | None,
    group: int | None,
    allow_remote: bool,
    anyone: bool | None,
    run_dir: Path | None,
) -> int:
    """Export a volume as a logical unit, or change its export.

    VOLUME can be a snapshot (VOLUME@NAME), which is exported read-only. Settings that you omit keep
    their values, and repeating the command changes nothing.

    To add another gateway to the same target, use --gateway and --portal. To clear the list of
    allowed initiators, use `--acl any`.
    """
    from gateway.cli.iscsi_change import account, put_change  # noqa: PLC0415 - brings protobuf
    from gateway.iscsi.records import Change  # noqa: PLC0415

    if no_chap and (chap or mutual_chap):
        raise InvalidArgumentError("--no-chap cannot be combined with --chap or --mutual-chap")
    change = Change(
        volume=volume_path(volume),
        gateway=gateway or _gateway_here(run_dir),
        iqn=iqn,
        lun=lun,
        block_size=None if is_4kn is None else 4096 if is_4kn else 512,
        read_only=read_only,
        timeout=timeout,
        group=group,
        portals=portals or None,
        acl=None if not acl else () if set(acl) == {"any"} else acl,
        chap=account(chap, chap_secret_file, "--chap"),
        no_chap=no_chap,
        mutual=account(mutual_chap, mutual_chap_secret_file, "--mutual-chap"),
        anyone=anyone,
        allow_remote=allow_remote,
    )
    with connect(app) as cluster:
        if cluster.get(change.volume).is_snapshot and read_only is None:
            change = replace(change, read_only=True)
        if gateway is not None:
            _check_gateway(cluster, gateway)
        name, revision, is_new = put_change(cluster, change)
    result: dict[str, Any] = {"iqn": name, "volume": change.volume, "changed": is_new}
    result |= _settle(run_dir, name, change.gateway, revision)
    app.emit(result, lambda: _tell_export(result))
    return 1 if result["reason"] else 0


def _gateway_here(run_dir: Path | None) -> str:
    """The name of the gateway that runs here, which may have been given one."""
    from gateway.iscsi import control  # noqa: PLC0415

    try:
        return str(control.ask(control.folder_to_ask(run_dir), ask="status")["gateway"])
    except UnavailableError:
        return default_gateway()


def _check_gateway(cluster: Cluster, gateway: str) -> None:
    """Refuses a name that no gateway has, or had, while others have: nobody would serve the volume.
    One that was just started is waited for."""
    from gateway.iscsi.rules import check_gateway  # noqa: PLC0415

    check_gateway(gateway)
    deadline = time.monotonic() + GATEWAY_PATIENCE_S
    while True:
        _, entries = cluster.exports()
        known = {report.gateway for report in cluster.gateways()}
        known |= {g.gateway for entry in entries for g in entry.record.gateways}
        if not known or gateway in known or gateway == default_gateway():
            return
        if time.monotonic() > deadline:
            raise NotFoundError(
                f"unknown gateway {gateway}; known gateways: {', '.join(sorted(known))}",
                hint=f"first run `copygate iscsi serve --gateway {gateway}` on its machine",
            )
        time.sleep(0.2)


def _settle(run_dir: Path | None, iqn: str, gateway: str, revision: int) -> dict[str, Any]:
    """How a target is served by the gateway that runs here, after it saw a revision."""
    from gateway.iscsi import control  # noqa: PLC0415

    result: dict[str, Any] = {"gateway": gateway, "state": "recorded", "reason": None}
    result["portals"] = []
    try:
        status = control.ask(control.folder_to_ask(run_dir), ask="settle", revision=revision)
    except UnavailableError:
        return result
    if status["gateway"] != gateway:
        return result
    target = next((t for t in status["targets"] if t["iqn"] == iqn), None)
    if target is None:
        return result
    result["portals"] = target["portals"]
    result["state"] = "serving" if target["serving"] else "not served"
    result["reason"] = None if target["serving"] else target["reason"]
    result["luns"] = target["luns"]
    return result


def _tell_export(result: dict[str, Any]) -> None:
    verb = "exported" if result["changed"] else "already exported, nothing changed"
    click.echo(f"{result['volume']} {verb}: {result['iqn']}")
    if result["state"] == "serving":
        lun = next(u["lun"] for u in result["luns"] if u["volume"] == result["volume"])
        for portal in result["portals"]:
            click.echo(f"  serving at iscsi://{portal}/{result['iqn']}/{lun}")
    elif result["state"] == "recorded":
        click.echo(
            f"  recorded; gateway {result['gateway']} is not running on this machine\n"
            f"  to start it, run: copygate iscsi serve --gateway {result['gateway']}"
        )
    else:
        click.echo(f"  NOT served: {result['reason']}")


@iscsi.command("unexport")
@click.argument("volume", type=VOLUME)
@click.option("--gateway", metavar="NAME", help="Remove only this gateway from the target.")
@_RUN_DIR
@pass_app
def unexport(app: App, volume: str, *, gateway: str | None, run_dir: Path | None) -> None:
    """Remove the iSCSI export of a volume.

    Sessions that use the export are closed. The volume is not deleted. The command also succeeds if
    VOLUME is not exported.
    """
    from gateway.cli.iscsi_change import remove_export  # noqa: PLC0415

    path = volume_path(volume)
    with connect(app) as cluster:
        removed, revision = remove_export(cluster, path, gateway)
    if removed is not None:
        _settle(run_dir, removed, gateway or default_gateway(), revision)
    result = {"volume": path, "iqn": removed, "changed": removed is not None}
    app.emit(
        result,
        lambda: click.echo(
            f"{path} is no longer exported" if removed else f"{path} is not exported"
        ),
    )


@iscsi.command("list")
@_RUN_DIR
@pass_app
def list_exports(app: App, *, run_dir: Path | None) -> None:
    """List the exports, their gateways and their local state.

    The local state shows how the gateway on this machine serves each export.
    """
    from gateway.iscsi import control  # noqa: PLC0415

    try:
        here = control.ask(control.folder_to_ask(run_dir), ask="status")
    except UnavailableError:
        here = None
    with connect(app) as cluster:
        _, entries = cluster.exports()
        reports = cluster.gateways()
        exports = [describe(cluster, entry, here, reports) for entry in entries]
    data = {"gateway": here["gateway"] if here else None, "exports": exports}
    app.emit(data, lambda: show(exports, here))


@iscsi.command("sessions")
@_RUN_DIR
@pass_app
def sessions(app: App, *, run_dir: Path | None) -> None:
    """List the initiators logged in to the local gateway."""
    from gateway.iscsi import control  # noqa: PLC0415

    here = control.ask(control.folder_to_ask(run_dir), ask="status")
    found = [
        {"iqn": target["iqn"], **connection}
        for target in here["targets"]
        for connection in target["sessions"] or []
    ]
    silent = [t["iqn"] for t in here["targets"] if t["sessions"] is None]
    refused = [{"iqn": t["iqn"], **login} for t in here["targets"] for login in t["refused"]]
    data = {
        "gateway": here["gateway"],
        "sessions": found,
        "not_served": silent,
        "refused": refused,
    }

    def show_all() -> None:
        _show_sessions(found, silent)
        if refused:
            click.echo("recently refused logins:")
            rows = [
                (r["time"], r["iqn"], r["initiator"], r["address"], r["reason"]) for r in refused
            ]
            table(("time", "target", "initiator", "address", "reason"), rows, "")

    app.emit(data, show_all)


def _show_sessions(found: Sequence[dict[str, Any]], silent: Sequence[str]) -> None:
    table(
        ("target", ">session", ">connection", "initiator", "address"),
        [(s["iqn"], s["session"], s["connection"], s["initiator"], s["address"]) for s in found],
        "no initiator is logged in",
    )
    for iqn in silent:
        click.echo(f"not served (no sessions): {iqn}")


@iscsi.command("take")
@click.argument("volume", type=VOLUME)
@_RUN_DIR
@pass_app
def take(app: App, volume: str, *, run_dir: Path | None) -> None:
    """Take over a volume for the local gateway.

    The command takes VOLUME from another gateway or from an NBD client, whose later writes are
    refused. Sessions stay logged in and see the logical unit become available again.
    """
    from gateway.iscsi import control  # noqa: PLC0415

    path = volume_path(volume)
    answer = control.ask(control.folder_to_ask(run_dir), ask="take", volume=path)
    if answer["iqn"] is None:
        raise NotFoundError(
            "the local gateway does not serve the volume",
            context={"volume": path},
            hint="run `copygate iscsi list` to see the exports",
        )
    if answer["reason"]:
        raise CopygateError(
            f"the volume was not taken over: {answer['reason']}", context={"volume": path}
        )
    app.emit(
        {"volume": path, "iqn": answer["iqn"]},
        lambda: click.echo(f"{path} taken over by the local gateway"),
    )


@iscsi.command("resize")
@click.argument("volume", type=VOLUME)
@click.argument("size", type=SIZE)
@pass_app
def resize(app: App, volume: str, size: int) -> None:
    """Extend an exported volume.

    SIZE is the new size. Initiators that are logged in are notified within a few seconds. To apply
    the new size, run `iscsiadm -m session --rescan` on Linux, or use Rescan Disks on Windows.
    """
    with connect(app) as cluster:
        before = cluster.get(volume).size
        if size != before:
            cluster.resize(volume, size)
        _, entries = cluster.exports()
    path = volume_path(volume)
    targets = [e.record.iqn for e in entries if any(u.volume == path for u in e.record.luns)]
    data = {"volume": path, "size": size, "before": before, "targets": targets}
    app.emit(
        data,
        lambda: click.echo(f"{path} is now {format_size(size)} (before: {format_size(before)})"),
    )


@iscsi.command("serve")
@timeout_option("25, which is below the timeout of initiators")
@_GATEWAY
@METRICS
@_RUN_DIR
@pass_app
def serve(
    app: App,
    *,
    timeout: str | None,
    gateway: str | None,
    metrics: str | None,
    run_dir: Path | None,
) -> None:
    """Run an iSCSI gateway.

    The gateway serves the exports recorded for it until it receives a signal. Each target runs in
    its own tgtd process, which is restarted if it crashes. Changes to the exports are applied while
    the gateway runs. If the MDS is unreachable, the gateway waits for it.
    """
    from gateway.cli.iscsi_change import access_of  # noqa: PLC0415
    from gateway.iscsi import control  # noqa: PLC0415
    from gateway.iscsi.target import find_module, find_tgtd  # noqa: PLC0415

    setup_log(app.log_level)
    access = access_of(app, gateway or default_gateway(), timeout)
    find_tgtd()
    find_module()
    folder = make_folder(
        run_dir or control.default_folder(), "the gateway's directory", "--run-dir"
    )
    control.check_folder(folder)
    metrics_at = metrics_endpoint(metrics)

    async def run(stopper: Stopper) -> None:
        from gateway.daemon.metrics import Page, serving  # noqa: PLC0415

        async with contextlib.AsyncExitStack() as stack:
            page = Page()
            bound = await stack.enter_async_context(serving(metrics_at, page))
            await stack.enter_async_context(running(app, access, folder, page, bound))
            ready = {"gateway": access.gateway, "run_dir": str(folder), "pid": os.getpid()}
            app.emit(
                ready,
                lambda: click.echo(f"iSCSI gateway {access.gateway} runs until you press Ctrl-C."),
            )
            await stopper.wait()
        log.info("stopped")

    with exclusive(folder, "the gateway's directory", "--run-dir"):
        run_daemon(run)


@contextlib.asynccontextmanager
async def running(
    app: App, access: Access, folder: Path, page: Page, metrics: Endpoint | None
) -> Any:
    """A gateway in this event loop, with its metrics in `page`, which is served at `metrics`; ended
    at the end."""
    from gateway.client.mds import MdsClient  # noqa: PLC0415
    from gateway.daemon.metrics import reached  # noqa: PLC0415
    from gateway.iscsi.gateway import Gateway  # noqa: PLC0415

    password = await asyncio.to_thread(app.root_password)
    async with MdsClient(app.grpc_address, owner=app.owner, root_password=password) as client:
        made = Gateway(client, access, folder, page, reached(metrics))
        await made.start()
        try:
            yield made
        finally:
            await made.stop()
