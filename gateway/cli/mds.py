# SPDX-License-Identifier: BSD-3-Clause
"""`copygate mds`: the metadata server, and what is done to its data."""

from dataclasses import asdict
from functools import partial
from pathlib import Path
lazy from collections.abc import Sequence

import click

from gateway import filestat
from gateway.cli import etcd_options
from gateway.cli.app import PERIOD, App, pass_app, setup_log
from gateway.cli.daemons import GROUP, METRICS, REACHED, REMOTE_HELP, REPLICAS, metrics_endpoint
from gateway.errors import CopygateError
lazy from gateway.api import recovery, restored_access
lazy from gateway.api.join import Token
lazy from gateway.api.users import UserInfo
lazy from gateway.daemon.folder import make_folder
lazy from gateway.daemon.lifecycle import Stopper, run_daemon
lazy from gateway.fs import metadata
lazy from gateway.mds.config import MdsConfig, expects_identity
lazy from gateway.mds.server import Ready, running
lazy from gateway.mds.store import directory
lazy from gateway.rpc.endpoint import parse_listen
lazy from gateway.rpc.etcd import EtcdConfig

REPLICAS_HELP = (
    "Number of replicas of each chunk in a new cluster, each in a different zone (default: 1). To "
    "change it later, use `copygate pool set`."
)
VALID = "these users and tokens are valid; a recovery repeats later revocations if it can:"
VALID_NOW = "these users and tokens are valid:"
VALID_AGAIN = "of these, the replaced metadata had revoked, changed or used up:"


@click.group("mds", invoke_without_command=True)
@click.option(
    "--data", type=click.Path(path_type=Path),
    help="Data directory of the metadata server.",
)  # fmt: skip
@click.option(
    "--listen", metavar="HOST:PORT",
    help="Also serve the data path (baidu_std) at this address. By default, only this user on "
    "this machine can connect.",
)  # fmt: skip
@click.option(
    "--grpc-listen", metavar="HOST:PORT",
    help="Also serve gRPC at this address (default: one port above --listen).",
)  # fmt: skip
@click.option(
    "--advertise", metavar="HOST:PORT",
    help="Address of this server as clients give it in --mds (default: --listen). Standbys refer "
    "clients to it. Set it behind NAT, or with --listen 0.0.0.0.",
)  # fmt: skip
@click.option("--replicas", type=REPLICAS, help=REPLICAS_HELP)
@click.option(
    "--copysets", type=click.IntRange(1, 1000), default=8, show_default=True,
    help="Number of copysets per chunkserver.",
)  # fmt: skip
@click.option(
    "--keep-deleted", type=PERIOD, metavar="TIME", default="30d", show_default=True,
    help="How long a deleted volume stays recoverable. Only time during which the server runs is "
    "counted.",
)  # fmt: skip
@click.option(
    "--etcd", metavar="URL[,URL...]",
    help="Share the metadata with other metadata servers through etcd, for example http://a:2379. "
    "The directory --data then holds a copy.",
)  # fmt: skip
@click.option(
    "--etcd-prefix", metavar="TEXT", default="copygate", show_default=True,
    help="Prefix of the keys in etcd.",
)  # fmt: skip
@etcd_options.connection_options
@click.option(
    "--leader-lease", type=click.IntRange(2, 60), metavar="SECONDS", default=2, show_default=True,
    help="Time without contact with the leading metadata server after which another server takes "
    "over.",
)  # fmt: skip
@click.option(
    "--unstable-after", type=PERIOD, metavar="TIME", default="30s", show_default=True,
    help="Place no new data on a chunkserver that has been unreachable for this long.",
)  # fmt: skip
@click.option(
    "--offline-after", type=PERIOD, metavar="TIME", default="30m", show_default=True,
    help="Re-create the replicas of a chunkserver elsewhere when it has been unreachable for this "
    "long.",
)  # fmt: skip
@click.option("--allow-remote", is_flag=True, help=REMOTE_HELP)
@METRICS
@GROUP
@click.pass_context
@pass_app
def mds(
    app: App,
    ctx: click.Context,
    *,
    listen: str | None,
    grpc_listen: str | None,
    advertise: str | None,
    replicas: int | None,
    copysets: int,
    keep_deleted: int,
    etcd: str | None,
    etcd_prefix: str,
    leader_lease: int,
    unstable_after: int,
    offline_after: int,
    allow_remote: bool,
    metrics: str | None,
    group: str | None,
    **_read_from_context: object,
) -> None:
    """Run a metadata server (MDS), or manage its data.

    A single MDS keeps its metadata in an embedded SQLite database in the directory --data. Several
    metadata servers share their metadata through etcd (--etcd).

    The commands below operate on the metadata instead of running a server. Give --data before the
    command name.
    """
    if ctx.invoked_subcommand is not None:
        return
    setup_log(app.log_level)
    remote = allow_remote or expects_identity(app.identity)
    for option, address in (("--listen", listen), ("--grpc-listen", grpc_listen)):
        if address is not None:
            parse_listen(address, option, allow_remote=remote)
    folder = make_folder(_needed(ctx), directory.FOLDER)
    metrics_at = metrics_endpoint(metrics)

    async def run(stopper: Stopper) -> None:
        config = MdsConfig(
            store=directory.store_of(folder, shared=bool(etcd)),
            allow_remote=allow_remote,
            root_password=app.root_password(),
            replicas=replicas,
            copysets_per_chunkserver=copysets,
            keep_deleted_h=max(1, keep_deleted // 3600),
            metrics=metrics_at,
            advertise=advertise,
            identity=app.identity,
            etcd=_etcd(ctx),
            etcd_prefix=etcd_prefix,
            leader_lease_s=leader_lease,
            unstable_after_s=unstable_after,
            offline_after_s=offline_after,
        )
        async with running(config, listen, grpc_listen, group) as ready:
            app.emit(ready, lambda: _show_ready(ready))
            await stopper.wait()

    run_daemon(run)  # the server holds its folder itself


def _show_ready(ready: Ready) -> None:
    what = "metadata in etcd" if ready.etcd else f"replicas: {ready.replicas}"
    click.echo(f"MDS ready at {' and '.join(ready.addresses)}, {what}")
    for address in ready.addresses[1:] if ready.open else ():
        click.echo(f"  {REACHED.format(address)}")


def _group_of(ctx: click.Context) -> click.Context:
    """That of `copygate mds`, whose options those below use."""
    while ctx.command is not mds:
        assert ctx.parent is not None  # noqa: S101 - it is below `mds`
        ctx = ctx.parent
    return ctx


def _needed(ctx: click.Context) -> Path:
    """The folder that --data of `copygate mds` names."""
    ctx = _group_of(ctx)
    folder = ctx.params["data"]
    if folder is None:
        raise click.UsageError("Missing option '--data'.", ctx)
    assert isinstance(folder, Path)  # noqa: S101 - its type
    return folder


def _etcd(ctx: click.Context) -> EtcdConfig | None:
    """What the options of `copygate mds` say of etcd."""
    return etcd_options.config_of(_group_of(ctx).params)


@mds.command("backup")
@click.argument("target", metavar="FILE|FOLDER", type=click.Path(path_type=Path))
@click.option(
    "--keep", type=click.IntRange(1), metavar="N",
    help="Keep the newest N backups in FOLDER and remove older backups.",
)  # fmt: skip
@pass_app
@click.pass_context
def backup(ctx: click.Context, app: App, *, target: Path, keep: int | None) -> int:
    """Back up the metadata to a file or directory.

    In a directory (FOLDER), the backup is named after the current time. Run the command on the
    machine of the MDS. The MDS can keep running.

    With FOLDER, the command also backs up the file metadata services whose data directories, fs or
    fs-NAME, are next to --data. If only some backups fail, the exit status is 1.

    With --keep, the command fails and removes nothing if the metadata is outdated or was lost. It
    never removes the backups of another cluster.

    Keep copies on another machine. `copygate mds recover` can rebuild the records of volumes from
    the chunkservers, but not the users, the certificate authority or the metadata of file systems.
    The backups contain the authority's key and the secrets of iSCSI exports.
    """
    if keep is not None and not filestat.is_dir(target):
        raise click.UsageError(f"--keep needs a directory, but {target} is not one", ctx)
    folder, prefix = _needed(ctx), _group_of(ctx).params["etcd_prefix"]
    steps = metadata.backups_beside(folder, target, keep) if filestat.is_dir(target) else {}
    if not steps or directory.has_had_store(folder, target):
        own = partial(directory.back_up, folder, target, keep=keep, etcd=_etcd(ctx), prefix=prefix)
        steps = {folder: own, **steps}
    saved, failures = {}, {}
    for source, step in steps.items():
        try:
            saved[source] = made = step()
        except (CopygateError, OSError) as error:
            if len(steps) == 1:
                raise
            failures[source] = "\n  ".join(filter(None, (str(error), getattr(error, "hint", ""))))
            click.echo(f"copygate: cannot back up {source}: {failures[source]}", err=True)
            continue
        for warning in made.warnings:
            click.echo(f"warning: {f'{source}: ' * (source != folder)}{warning}", err=True)
        app.note(f"created and verified {made.file}; removed {len(made.removed)} older backups")
    result = asdict(saved.pop(folder)) if folder in saved else {}
    app.emit(result | {"file_metadata": [*saved.values()], "failed": [*failures]}, lambda: None)
    return 1 if failures else 0


@mds.command("restore")
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False, exists=True))
@click.option(
    "--set-aside", is_flag=True,
    help="Rename the existing metadata. In etcd, replace the existing metadata.",
)  # fmt: skip
@pass_app
@click.pass_context
def restore(ctx: click.Context, app: App, *, file: Path, set_aside: bool) -> None:
    """Restore the metadata from a backup.

    The command restores FILE into the directory --data of a stopped MDS. With --etcd, it restores
    into etcd, and all metadata servers must be stopped.

    If the cluster has changed since the backup, the MDS reports this when it starts. It then serves
    no requests until you run `copygate mds recover`.

    The command lists the users and tokens of the backup. Those that were revoked after the backup
    are valid again until the recovery ends.
    """
    directory.require_mds_backup(file)
    folder = _group_of(ctx).params["data"]
    before = restored_access.in_directory(folder) if folder is not None else None
    if (etcd := _etcd(ctx)) is not None:
        prefix = _group_of(ctx).params["etcd_prefix"]
        count = directory.restore_to_etcd(file, etcd, prefix, replace=set_aside)
        result: dict[str, object] = {"records": count}
        text = f"restored to etcd: {count} records"
    else:
        restored = directory.restore(file, _needed(ctx), set_aside=set_aside)
        result, text = asdict(restored), f"restored to {restored.folder}"
        if restored.set_aside:
            text += f"; renamed the previous metadata to {restored.set_aside.name}"
    valid = restored_access.in_backup(file)
    again = valid.beyond(before) if before is not None else None
    result |= {"users": valid.users, "tokens": valid.tokens, "valid_again": again}

    def show() -> None:
        click.echo(text)
        _show_access(VALID, valid.users, valid.tokens)
        if again is not None:
            _show_access(VALID_AGAIN, again.users, again.tokens)

    app.emit(result, show)


def _show_access(heading: str, users: Sequence[UserInfo], tokens: Sequence[Token]) -> None:
    if users or tokens:
        click.echo(heading)
    for user in users:
        click.echo(f"  user {user.name} ({', '.join(user.roles)})")
    for token in tokens:
        whose = f"for {token.user}" if token.user else ", ".join(token.roles)
        click.echo(f"  token {token.id} ({whose}), until {token.expires:%Y-%m-%d %H:%M} UTC")


@mds.command("migrate")
@click.option(
    "--to-etcd", "direction", flag_value="etcd",
    help="Move the metadata from --data to --etcd.",
)  # fmt: skip
@click.option(
    "--to-sqlite", "direction", flag_value="sqlite",
    help="Move the metadata from --etcd to --data.",
)  # fmt: skip
@pass_app
@click.pass_context
def migrate(ctx: click.Context, app: App, *, direction: str | None) -> None:
    """Move the metadata between SQLite and etcd.

    The SQLite database is in the data directory of a single MDS. Stop all metadata servers first.
    Gateways and chunkservers can keep running. The command verifies the copy. If it is interrupted,
    run it again.
    """
    etcd, prefix = _etcd(ctx), _group_of(ctx).params["etcd_prefix"]
    if direction is None or etcd is None:
        raise click.UsageError(
            "specify --etcd before `migrate`, and --to-etcd or --to-sqlite after it", ctx
        )
    if direction == "etcd":
        copied = directory.move_to_etcd(_needed(ctx), etcd, prefix)
        text = f"moved {copied.records} records to etcd; renamed the file to {copied.file.name}"
    else:
        copied = directory.move_to_sqlite(_needed(ctx), etcd, prefix)
        text = f"copied {copied.records} records to {copied.file}"
    app.emit({"records": copied.records}, lambda: click.echo(text))


@mds.command("recover")
@click.option(
    "--dry-run", is_flag=True,
    help="Show what would be changed, without changing anything.",
)  # fmt: skip
@click.option(
    "--incomplete", is_flag=True,
    help="Continue without the copysets that have lost their majority, and without "
    "chunkservers that are refused or down. Their data is missing until they return and you "
    "recover again. If they may have newer volume descriptions, all volumes are held.",
)  # fmt: skip
@click.option(
    "--cluster", metavar="UUID",
    help="Cluster whose chunkservers an empty MDS takes over, if chunkservers of several clusters "
    "contact it.",
)  # fmt: skip
@pass_app
def recover(app: App, *, dry_run: bool, incomplete: bool, cluster: str | None) -> None:
    """Recover the metadata from the chunkservers.

    Use this command if the MDS reports that its data is older than that of its chunkservers (after
    a restore), if an empty MDS replaces a lost MDS, or if records are damaged.

    Start all chunkservers first. The command also waits for those that joined after the backup, and
    explains how to admit a machine whose identity is refused. No client can open a volume during
    the recovery, which takes 30 seconds or more. You can interrupt the command and run it again.
    """
    notice = None if app.json else lambda stage: click.echo(stage, err=True)
    result = recovery.recover_metadata(
        app, dry_run=dry_run, incomplete=incomplete, cluster_uuid=cluster, notice=notice
    )
    app.emit(result, lambda: _show_recovery(result))


def _show_recovery(result: recovery.Recovery) -> None:
    # The MDS words each change in the imperative, so only the heading depends on the dry run.
    verb = "was" if result.changed else "would be"
    click.echo(f"the metadata {verb} brought up to date with these changes:")
    for line in result.done or ["none: the metadata already matched the chunkservers"]:
        click.echo(f"  {line}")
    if result.unknown:
        click.echo("\n  ".join(["could not be determined:", *result.unknown]))
    if held := sum(volume.held for volume in result.unknown_volumes):
        click.echo(
            f"volumes that {'are' if result.changed else 'would be'} held, and cannot be used: "
            f"{held}; check each, then run: copygate volume accept VOLUME (or --all)"
        )
    _show_access(VALID_NOW, result.users, result.tokens)
