# SPDX-License-Identifier: BSD-3-Clause
"""`copygate cluster init`, `token`, `secure` and `renew-authority`."""

from pathlib import Path

import click

from gateway.cli.app import PERIOD, App, pass_app, table
from gateway.cli.join import host_option, name_option, notice, show_identity, show_time, show_token
from gateway.security.identity import ANY, ROLES
lazy from gateway.api.join import TOKEN_LIFETIME_S
lazy from gateway.api.security import MACHINE_ROLES, Initialised, PlainAccess, Security


@click.command("init")
@click.option(
    "--admin", default="admin", metavar="NAME", help="Name of the administrator (default: admin)."
)
@name_option
@host_option
@click.option(
    "--machine-identity",
    type=click.Path(path_type=Path, file_okay=False),
    help="Directory for this machine's identity (default: /var/lib/copygate-identity).",
)
@click.option(
    "--certificate-lifetime",
    type=PERIOD,
    help="Validity of the certificates issued from now on (default: 90d). A certificate is renewed "
    "after a third of it.",
)
@click.option(
    "--replace",
    is_flag=True,
    help="Create a new authority and delete all users and tokens. Every machine must join again.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@pass_app
def init(
    app: App,
    *,
    admin: str,
    name: str | None,
    hosts: tuple[str, ...],
    machine_identity: Path | None,
    certificate_lifetime: int | None,
    replace: bool,
    yes: bool,
) -> None:
    """Create the authority and the first administrator.

    Run this on the machine of the leading MDS. It also creates that machine's identity. The
    administrator's identity is stored in the directory of --identity (default:
    ~/.config/copygate/identity). A repeated run renews both identities.

    A new cluster refuses plain connections from then on. A cluster that already has chunkservers
    accepts them until `copygate cluster secure`. See `copygate manual security`.
    """

    def confirm(warning: str) -> bool:
        app.note(warning)
        app.confirm("Replace the authority? All identities stop working until they join again.")
        return True

    result = Security(app).init(
        admin=admin,
        name=name,
        hosts=hosts,
        machine_identity=machine_identity,
        certificate_lifetime_s=certificate_lifetime,
        replace=replace,
        confirm=None if yes else confirm,
        notice=notice,
    )
    app.emit(result, lambda: _show_initialised(result))


def _show_initialised(result: Initialised) -> None:
    verb = "created" if result.created else "kept"
    click.echo(f"{verb} the certificate authority (SHA-256 {result.fingerprint})")
    show_identity(result.admin)
    show_identity(result.machine)
    click.echo(_policy(result.allow_plain))
    if result.created:
        last = ", then run `copygate cluster secure`" if ANY in result.allow_plain else ""
        click.echo(f"Next: add the other machines with `copygate cluster token`{last}.")


def _policy(allow_plain: tuple[str, ...]) -> str:
    if ANY in allow_plain:
        return "plain connections are accepted, with full access"
    exception = f", except for CurveBS clients in {', '.join(allow_plain)}" if allow_plain else ""
    return f"plain connections are refused{exception}"


@click.command("renew-authority")
@pass_app
def renew_authority(app: App) -> None:
    """Renew the authority's certificate, without downtime.

    The authority keeps its key, so all identities and tokens keep working. Running daemons get the
    new certificate within seconds, and other identities with their next renewal.

    If the authority has already expired, run this as root on the machine of the leading MDS. After
    a leak of its key, use `copygate cluster replace-secrets` instead, or in a cluster that was set
    up by hand, `copygate cluster init --replace`.
    """
    result = Security(app).renew_authority()
    text = f"renewed the certificate authority until {show_time(result.expires)}"
    app.emit(result, lambda: click.echo(f"{text} (SHA-256 {result.fingerprint})"))


@click.command("token")
@click.option(
    "--role",
    "roles",
    type=click.Choice([role for role in ROLES if role != "client"]),
    multiple=True,
    help="Role of the machines that join. Can be given more than once (default: chunkserver and "
    "gateway).",
)
@click.option("--uses", type=click.IntRange(1), help="Number of machines (default: 1).")
@click.option("--expires", type=PERIOD, help="Validity of the token, at most 30d (default: 1h).")
@click.option("--list", "listing", is_flag=True, help="List the usable tokens instead.")
@click.option("--revoke", metavar="ID", help="Make this token unusable instead.")
@pass_app
def token(
    app: App,
    *,
    roles: tuple[str, ...],
    uses: int | None,
    expires: int | None,
    listing: bool,
    revoke: str | None,
) -> None:
    """Print a token with which machines join the cluster.

    Keep the token secret, and give it to `copygate join` on each machine. It contains the
    addresses of the MDS and the fingerprint of the authority. It cannot be shown again.

    For a client with access to chosen volumes, use `copygate user create`.
    """
    if sum((bool(roles or uses or expires), listing, revoke is not None)) > 1:
        raise click.UsageError("--list and --revoke cannot be combined with other options")
    security = Security(app)
    if listing:
        found = security.list_tokens()
        rows = [
            (
                *(t.id, ",".join(t.roles), t.user or "-", t.uses_left),
                *(show_time(t.expires), t.creator or "-"),
            )
            for t in found
        ]
        columns = ("id", "roles", "user", ">uses left", "expires", "created by")
        app.emit(found, lambda: table(columns, rows, "no tokens"))
    elif revoke is not None:
        revoked = security.revoke_token(revoke)
        app.emit(revoked, lambda: click.echo(f"revoked the token {revoked.id}"))
    else:
        created = security.create_token(
            roles or MACHINE_ROLES, uses=uses or 1, expires_s=expires or TOKEN_LIFETIME_S
        )
        app.emit(created, lambda: show_token(created))


@click.command("secure")
@click.option(
    "--allow-curvebs-clients",
    "networks",
    multiple=True,
    metavar="NETWORK",
    help="Keep accepting plain connections from this network, such as 10.0.1.0/24, for CurveBS's "
    "own clients. Any program there can use every volume. Can be given more than once.",
)
@click.option("--dry-run", is_flag=True, help="Only check that all daemons are ready.")
@click.option("--force", is_flag=True, help="Cut off the daemons that are not ready.")
@click.option("--undo", is_flag=True, help="Accept all plain connections again, with full access.")
@pass_app
def secure(app: App, networks: tuple[str, ...], dry_run: bool, force: bool, undo: bool) -> None:
    """Refuse connections that have no certificate.

    This is the last step in securing a running cluster; see `copygate manual security`. If a
    daemon or a client still runs without an identity, the command lists it, changes nothing and
    exits with status 5. List all metadata servers in --mds, so that the standbys are checked too.

    Each run replaces the networks of --allow-curvebs-clients.
    """
    if undo and (networks or dry_run or force):
        raise click.UsageError("--undo cannot be combined with other options")
    security = Security(app)
    if undo:
        result = security.allow_plain()
    else:
        result = security.secure(
            curvebs_networks=networks, force=force, dry_run=dry_run, notice=notice
        )
    app.emit(result, lambda: _show_access(result, dry_run=dry_run))


def _show_access(result: PlainAccess, *, dry_run: bool) -> None:
    if dry_run:
        click.echo("nothing was changed" if result.not_ready else "all daemons are ready")
    click.echo(_policy(result.allow_plain))
    for number in result.pending_chunkservers:
        notice(f"chunkserver {number} has not confirmed this yet; see its log")
