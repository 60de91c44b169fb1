# SPDX-License-Identifier: BSD-3-Clause
"""`copygate iscsi`: what is exported is recorded by the MDS; `serve` runs a gateway's targets."""

import contextlib
import logging
import os
from pathlib import Path
from typing import Any
lazy from collections.abc import Sequence

import click

from gateway.cli import iscsi_list
from gateway.cli.app import SIZE, VOLUME, App, pass_app, setup_log, table, timeout_option
from gateway.cli.daemons import METRICS, metrics_endpoint
from gateway.cli.iscsi_connect import connect_script
from gateway.errors import InvalidArgumentError
from gateway.units import format_size
lazy from gateway.api.export_confirmation import Unconfirmed
lazy from gateway.api.exports import Exported, Exports
lazy from gateway.cli.iscsi_change import account
lazy from gateway.daemon.folder import exclusive, make_folder
lazy from gateway.daemon.lifecycle import Stopper, run_daemon
lazy from gateway.daemon.metrics import Page, serving
lazy from gateway.iscsi import control
lazy from gateway.iscsi.host import access_of, keep_name, name_file, running
lazy from gateway.iscsi.launch import find_module, find_tgtd
lazy from gateway.iscsi.rules import check_chap_choice
lazy from gateway.iscsi.vrrp import files
lazy from gateway.iscsi.vrrp.keepalived import Keepalived
lazy from gateway.iscsi.vrrp.service import Service, check_privileges

log = logging.getLogger("gateway.iscsi")


def _exports(app: App, run_dir: Path | None = None) -> Exports:
    return Exports(app, run_dir)


@click.group()
def iscsi() -> None:
    """Export volumes over iSCSI.

    The MDS records the exports. Run `copygate iscsi serve` on each gateway to serve the exports
    recorded for that gateway. See `copygate manual iscsi`.

    \b
    copygate iscsi serve
    copygate iscsi export vol1
    iscsiadm -m discovery -t sendtargets -p 127.0.0.1
    """


iscsi.add_command(connect_script)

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
    help="Logical unit number, 0 to 255 (default: a number that no other volume has had in this "
    "target).",
)  # fmt: skip
@click.option(
    "--portal", "portals", multiple=True, metavar="ADDRESS:PORT",
    help="Address at which the target listens (default: the first free port from 127.0.0.1:3260). "
    "Targets can share a portal. Can be given more than once.",
)  # fmt: skip
@click.option(
    "--acl", multiple=True, metavar="IQN|any",
    help="Initiator that is allowed to log in. Can be given more than once.",
)  # fmt: skip
@click.option(
    "--chap", metavar="USER",
    help="CHAP user name that initiators log in with. It becomes the only account of the target.",
)  # fmt: skip
@click.option(
    "--add-chap", metavar="USER",
    help="Add a CHAP account, or change its secret, and keep the other accounts.",
)  # fmt: skip
@click.option(
    "--remove-chap", multiple=True, metavar="USER",
    help="Remove a CHAP account. Can be given more than once.",
)  # fmt: skip
@click.option(
    "--chap-secret-file", type=click.Path(path_type=Path, dir_okay=False, allow_dash=True),
    help="File with the secret for --chap or --add-chap (12 to 16 characters). Use - for standard "
    "input.",
)  # fmt: skip
@click.option(
    "--mutual-chap", metavar="USER",
    help="CHAP user name with which the target authenticates itself.",
)  # fmt: skip
@click.option(
    "--mutual-chap-secret-file", type=click.Path(path_type=Path, dir_okay=False, allow_dash=True),
    help="File with the secret of the target. It must differ from the CHAP secret.",
)  # fmt: skip
@click.option(
    "--discovery-chap/--no-discovery-chap", "discovery_chap", default=None,
    help="Require a CHAP account for discovery too (default: accept one, but do not require it).",
)  # fmt: skip
@click.option("--no-chap", is_flag=True, help="Disable CHAP authentication.")
@click.option(
    "--4kn/--512e", "is_4kn", default=None,
    help="Use logical blocks of 4096 or 512 bytes (default: the volume's block size, or 512). "
    "Physical blocks have 4096 bytes.",
)  # fmt: skip
@click.option(
    "--read-only/--read-write", "read_only", default=None,
    help="Enable or disable write protection.",
)  # fmt: skip
@click.option(
    "--shared/--exclusive", "shared", default=None,
    help="Admit several hosts at once, or one at a time (default for a new export). Share a volume "
    "only among the nodes of one cluster; independent hosts corrupt its file system.",
)  # fmt: skip
@timeout_option("the timeout of the gateway")
@click.option(
    "--gateway", metavar="NAME",
    help="Gateway to add or change (default for a new target: the gateway on this machine, or the "
    "only one of the cluster).",
)  # fmt: skip
@click.option(
    "--all-gateways", is_flag=True,
    help="Add every running gateway, for multipath. Repeat it to add new machines. This implies "
    "--allow-remote.",
)  # fmt: skip
@click.option(
    "--network", metavar="ADDRESS/BITS",
    help="With --all-gateways, put the new portals into this network (default: that of the "
    "target's portals, of other exports, or of the cluster).",
)  # fmt: skip
@click.option(
    "--floating", metavar="ADDRESS/BITS",
    help="Serve the target only at this unused address, which moves to another gateway of its "
    "subnet when one fails. Repeat it to add new machines. Experimental; needs keepalived.",
)  # fmt: skip
@click.option(
    "--group", type=int, metavar="N",
    help="Target port group of the gateway (default: a free number).",
)  # fmt: skip
@click.option(
    "--as-before", is_flag=True,
    help="For a new export, take all omitted settings and secrets from the volume's last export.",
)  # fmt: skip
@click.option("--allow-remote", is_flag=True, help="Allow portals other than loopback.")
@click.option(
    "--anyone/--not-anyone", "anyone", default=None,
    help="Allow remote portals without --chap or --acl, and all users at loopback portals. Any "
    "client that can connect can read and write the volume.",
)  # fmt: skip
@click.option(
    "--force", is_flag=True,
    help="Allow a change that takes the disk or its CHAP account from a host that is logged in, a "
    "block size that does not suit the partitions, a LUN that another volume has had, and a portal "
    "that cannot be served yet.",
)  # fmt: skip
@_RUN_DIR
@pass_app
def export(
    app: App,
    volume: str,
    *,
    acl: tuple[str, ...],
    chap: str | None,
    add_chap: str | None,
    chap_secret_file: Path | None,
    mutual_chap: str | None,
    mutual_chap_secret_file: Path | None,
    is_4kn: bool | None,
    run_dir: Path | None,
    **settings: Any,
) -> int:
    """Export a volume as a logical unit, or change its export.

    VOLUME can be a snapshot (VOLUME@NAME), which is exported read-only. Settings that you omit keep
    their values, and repeating the command changes nothing.

    For a path through every machine, use --all-gateways. For failover with one path, use
    --floating. To add one gateway to the target, use --gateway and --portal. To clear the list of
    allowed initiators, use `--acl any`.

    To replace a CHAP secret, add an account with --add-chap, log the hosts in with it, and remove
    the old one with --remove-chap.
    """
    check_chap_choice(disable=settings["no_chap"], enable=bool(chap or add_chap or mutual_chap))
    if chap is not None and add_chap is not None:
        raise InvalidArgumentError(
            "--chap cannot be combined with --add-chap",
            hint="run the command once for each account",
        )
    user, option = (chap, "--chap") if add_chap is None else (add_chap, "--add-chap")
    incoming = account(user, chap_secret_file, option)
    settings["chap" if add_chap is None else "add_chap"] = (
        (incoming.user, incoming.secret) if incoming else None
    )
    outgoing = account(mutual_chap, mutual_chap_secret_file, "--mutual-chap")
    result = _exports(app, run_dir).create(
        volume,
        acl=None if not acl else () if set(acl) == {"any"} else acl,
        mutual_chap=(outgoing.user, outgoing.secret) if outgoing else None,
        block_size=None if is_4kn is None else 4096 if is_4kn else 512,
        **settings,
    )
    app.emit(result, lambda: _show_export(result))
    for one in result.omitted or ():
        click.echo(f"copygate: warning: gateway {one.gateway} was omitted: {one.reason}", err=True)
    has_failed = result.reason or any(path.reason for path in result.paths or ())
    if result.floating and sum(bool(path.holds_address) for path in result.paths or ()) != 1:
        has_failed = True
    return max(_report_unconfirmed(result.unconfirmed), 1 if has_failed else 0)


def _report_unconfirmed(gateways: Sequence[Unconfirmed]) -> int:
    """Returns the exit status."""
    for one in gateways:
        detail = (
            "Hosts may keep their earlier access through it. The gateway continues to try."
            if one.running
            else "It is down or unreachable. If it still runs, hosts keep their earlier access "
            "until it has read the change."
        )
        click.echo(
            f"copygate: warning: gateway {one.gateway} has not confirmed the change\n  {detail}",
            err=True,
        )
    return int(any(one.running for one in gateways))


def _show_export(result: Exported) -> None:
    verb = "exported" if result.changed else "already exported, nothing changed"
    click.echo(f"{result.volume} {verb}: {result.iqn}")
    if result.detected_block_size:
        click.echo(f"  block size: {result.detected_block_size} bytes, detected from the content")
    if result.chap_users:
        click.echo(f"  CHAP accounts: {', '.join(result.chap_users)}")
    if result.floating:
        click.echo(
            f"  LUN: {result.lun}\n  {iscsi_list.holders(result.floating, result.paths or ())}"
        )
        for path in result.paths or ():
            click.echo(f"  {path.gateway}: {': '.join(filter(None, (path.state, path.reason)))}")
    elif result.paths:
        click.echo(f"  LUN: {result.lun}")
        for path in result.paths:
            state = f"{path.state}: {path.reason}" if path.reason else path.state
            click.echo(f"  {path.gateway} at {', '.join(path.portals)}: {state}")
    elif result.state == "serving":
        for url in result.urls:
            click.echo(f"  serving at {url}")
    elif result.state == "recorded":
        if result.gateway_running:
            state, step = "is running", "to see its state, run: copygate iscsi list"
        else:
            state = "is not running"
            step = (
                f"to start it, run on its machine: copygate iscsi serve --gateway {result.gateway}"
            )
        click.echo(f"  recorded; gateway {result.gateway} {state}\n  LUN: {result.lun}\n  {step}")
    else:
        click.echo(f"  NOT served: {result.reason}")


@iscsi.command("unexport")
@click.argument("volume", type=VOLUME)
@click.option(
    "--gateway", metavar="NAME",
    help="Remove only this gateway from the target, which all its volumes share. If it is the only "
    "gateway, remove only VOLUME.",
)  # fmt: skip
@click.option(
    "--force", is_flag=True,
    help="Also take the disk from hosts that are logged in. They lose the writes in their caches.",
)  # fmt: skip
@_RUN_DIR
@pass_app
def unexport(
    app: App, volume: str, *, gateway: str | None, force: bool, run_dir: Path | None
) -> int:
    """Remove the iSCSI export of a volume.

    The command is refused if a host that is logged in to the target would lose the disk.

    Commands to its LUN fail from then on. If the target has no other LUN, its sessions are closed.
    The volume is not deleted. The command also succeeds if VOLUME is not exported. It exits with
    status 1 if a running gateway does not confirm that the volume's writes have ended.
    """
    result = _exports(app, run_dir).delete(volume, gateway=gateway, force=force)
    state = "no longer" if result.changed else "not"
    where = f" through gateway {gateway}" if gateway else ""
    app.emit(result, lambda: click.echo(f"{result.volume} is {state} exported{where}"))
    return _report_unconfirmed(result.unconfirmed)


@iscsi.command("list")
@_RUN_DIR
@pass_app
def list_exports(app: App, *, run_dir: Path | None) -> None:
    """List the exports, their gateways and their states.

    Each gateway reports whether a LUN is opening, active, on standby or unavailable.
    """
    found = _exports(app, run_dir).list()
    app.emit(found, lambda: iscsi_list.show(found))


@iscsi.command("sessions")
@click.argument("volume", type=VOLUME, required=False)
@_RUN_DIR
@pass_app
def sessions(app: App, *, run_dir: Path | None, volume: str | None = None) -> None:
    """List the initiators that are logged in.

    With VOLUME, show its sessions on all gateways, their CHAP accounts and its reservations.
    Without it, show all sessions of the local gateway.
    """
    if volume is not None:
        connections = _exports(app).connections(volume)
        app.emit(connections, lambda: iscsi_list.show_connections(connections))
        return
    found = _exports(app, run_dir).sessions()

    def show() -> None:
        table(
            ("target", ">session", ">connection", "initiator", "address", "CHAP account"),
            [
                (s.iqn, s.session, s.connection, s.initiator, s.address, s.chap_user or "-")
                for s in found.sessions
            ],
            "no initiator is logged in",
        )
        iscsi_list.show_outdated(s.initiator for s in found.sessions if s.chap_outdated)
        for iqn in found.not_served:
            click.echo(f"not served (no sessions): {iqn}")
        iscsi_list.show_refused(found.refused)

    app.emit(found, show)


@iscsi.command("take")
@click.argument("volume", type=VOLUME)
@_RUN_DIR
@pass_app
def take(app: App, volume: str, *, run_dir: Path | None) -> None:
    """Take over a volume for the local gateway.

    The command takes VOLUME from another gateway or from an NBD client, whose later writes are
    refused. Sessions stay logged in and see the logical unit become available again.
    """
    result = _exports(app, run_dir).take_over(volume)
    app.emit(result, lambda: click.echo(f"{result.volume} taken over by the local gateway"))


@iscsi.command("resize")
@click.argument("volume", type=VOLUME)
@click.argument("size", type=SIZE)
@pass_app
def resize(app: App, volume: str, size: int) -> None:
    """Extend an exported volume.

    SIZE is the new size. Initiators that are logged in are notified within a few seconds. To apply
    the new size, run `iscsiadm -m session --rescan` on Linux, or use Rescan Disks on Windows.
    """
    result = _exports(app).resize(volume, size)
    sizes = f"{format_size(result.size)} (before: {format_size(result.before)})"
    app.emit(result, lambda: click.echo(f"{result.volume} is now {sizes}"))


@iscsi.command("portal")
@click.option(
    "--clean-up", is_flag=True, hidden=True, help="Only remove the addresses of a killed run."
)
@_RUN_DIR
@pass_app
def portal(app: App, *, clean_up: bool, run_dir: Path | None) -> int:
    """Move the floating addresses of the local gateway.

    The command runs keepalived for the exports that were made with --floating, until it receives a
    signal. It needs root, or CAP_NET_ADMIN and CAP_NET_RAW. The unit copygate-portal runs it beside
    copygate-iscsi.
    """
    setup_log(app.log_level)
    check_privileges()
    gateway = (run_dir or control.default_folder()).absolute()
    what = "the directory of copygate-portal"
    folder = make_folder(files.folder_of(gateway), what, "--run-dir")
    with exclusive(control.check_folder(folder), what, "--run-dir"):
        if clean_up:
            Keepalived(folder).stop()
            return 0
        log.info("following the gateway in %s", gateway)
        return Service(gateway, folder).run()


@iscsi.command("serve")
@timeout_option("25, which is below the timeout of initiators; 60 for Ceph images")
@click.option(
    "--gateway", metavar="NAME",
    help="Name of the gateway (default: the host name at its first start).",
)  # fmt: skip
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
    setup_log(app.log_level)
    access = access_of(app, gateway or keep_name(name_file()), timeout)
    find_tgtd()
    find_module()
    folder = make_folder(
        run_dir or control.default_folder(), "the gateway's directory", "--run-dir"
    )
    control.check_folder(folder)
    metrics_at = metrics_endpoint(metrics)

    async def run(stopper: Stopper) -> None:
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
