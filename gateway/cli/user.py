# SPDX-License-Identifier: BSD-3-Clause
"""`copygate user`: the people, machines and clients that may use a secured cluster."""

from pathlib import Path

import click

from gateway.cli.app import PERIOD, App, pairs, pass_app, setup_log, table
from gateway.cli.join import notice, show_identity, show_time, show_token
from gateway.errors import InvalidArgumentError
from gateway.security.identity import ROLES, find
lazy from gateway.api.users import Enrolment, UserInfo, Users
lazy from gateway.base.renewal import keep_renewed
lazy from gateway.daemon import background, lifecycle

_read_option = click.option(
    "--read", multiple=True, metavar="PATH",
    help="Let a client read this volume or directory. Can be given more than once.",
)  # fmt: skip
_write_option = click.option(
    "--write", multiple=True, metavar="PATH",
    help="Let a client read and write this volume or directory. Can be given more than once.",
)  # fmt: skip
_expires_option = click.option(
    "--expires", type=PERIOD, default="1h", help="Validity of the token, at most 30d (default: 1h)."
)
_output_option = click.option(
    "--output", type=click.Path(path_type=Path, file_okay=False),
    help="Create the identity in this directory instead of printing a token.",
)  # fmt: skip
_force_option = click.option(
    "--force", is_flag=True, help="Proceed even if the user is the last administrator."
)


@click.group()
def user() -> None:
    """Manage the users of a secured cluster.

    A user is a person, a machine or a client program. It has roles, and one identity: a directory
    with a private key and a certificate. See `copygate manual security`.
    """


@user.command("create")
@click.argument("name")
@click.option(
    "--role",
    "roles",
    type=click.Choice(ROLES),
    multiple=True,
    help="Role of the user. Can be given more than once (default: client).",
)
@_read_option
@_write_option
@_expires_option
@_output_option
@pass_app
def create(
    app: App,
    *,
    name: str,
    roles: tuple[str, ...],
    read: tuple[str, ...],
    write: tuple[str, ...],
    expires: int,
    output: Path | None,
) -> None:
    """Create a user and print its join token.

    Give the token to `copygate join` on the user's machine. Until then, repeating the command
    replaces the token.

    \b
    copygate user create web1 --write vms/web1 --read images
    """
    result = Users(app).create(
        name, roles=roles or ("client",), read=read, write=write, expires_s=expires, output=output
    )
    app.emit(result, lambda: _show_enrolment(result))


@user.command("list")
@pass_app
def list_users(app: App) -> None:
    """List the users with their roles and state."""
    found = Users(app).list()
    rows = [(u.name, ",".join(u.roles), u.state, show_time(u.expires), _scope(u)) for u in found]
    columns = ("name", "roles", "state", "certificate expires", "scope")
    app.emit(found, lambda: table(columns, rows, "no users"))


@user.command("show")
@click.argument("name")
@pass_app
def show(app: App, name: str) -> None:
    """Show the details of a user."""
    found = Users(app).get(name)
    app.emit(found, lambda: _show(found))


@user.command("set")
@click.argument("name")
@_read_option
@_write_option
@click.option(
    "--remove",
    multiple=True,
    metavar="PATH",
    help="Remove this entry from a client's scope. Can be given more than once.",
)
@click.option(
    "--host",
    "hosts",
    multiple=True,
    metavar="HOST",
    help="Replace a gateway's names and IP addresses, from its next renewal. Can be given more "
    "than once.",
)
@pass_app
def set_user(
    app: App,
    *,
    name: str,
    read: tuple[str, ...],
    write: tuple[str, ...],
    remove: tuple[str, ...],
    hosts: tuple[str, ...],
) -> None:
    """Change a client's scope or a gateway's host names.

    Entries of the scope that you do not name stay as they are. The client keeps its identity, and
    a change also applies to the volumes that it has open.
    """
    found = Users(app).change(name, read=read, write=write, remove=remove, hosts=hosts)
    app.emit(found, lambda: _show(found))


@user.command("disable")
@click.argument("name")
@_force_option
@pass_app
def disable(app: App, name: str, force: bool) -> None:
    """Stop a user's identity from working.

    This also ends the user's open connections. `copygate user enable` undoes it. The unused tokens
    of an administrator are revoked permanently.
    """
    found = Users(app).disable(name, force=force)
    app.emit(found, lambda: click.echo(f"disabled the user {found.name}"))
    _tell_revoked(found)


@user.command("enable")
@click.argument("name")
@pass_app
def enable(app: App, name: str) -> None:
    """Let a disabled user's identity work again."""
    found = Users(app).enable(name)
    app.emit(found, lambda: click.echo(f"enabled the user {found.name}"))


@user.command("rotate")
@click.argument("name")
@click.option("--graceful", is_flag=True, help="Keep the present identity until the token is used.")
@_expires_option
@_output_option
@_force_option
@pass_app
def rotate(
    app: App, *, name: str, graceful: bool, expires: int, output: Path | None, force: bool
) -> None:
    """Revoke a user's identity and print a token for a new one.

    Use this if a key has leaked or was lost, or a certificate has expired. All copies of the
    identity stop working. The user keeps its roles and its scope.
    """
    result = Users(app).rotate(
        name, graceful=graceful, force=force, expires_s=expires, output=output
    )
    app.emit(result, lambda: _show_enrolment(result))
    _tell_revoked(result.user)


@user.command("delete")
@click.argument("name")
@_force_option
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@pass_app
def delete(app: App, name: str, force: bool, yes: bool) -> None:
    """Delete a user and revoke its identity.

    The user's volumes are not deleted. The unused tokens of an administrator are revoked.
    """
    users, created = Users(app), None
    if not yes:
        created = (shown := users.get(name)).created
        app.confirm(f"Delete the user {shown.name}?")
    found = users.delete(name, force=force, if_created=created)
    app.emit(found, lambda: click.echo(f"deleted the user {found.name}"))
    _tell_revoked(found)


@user.command("renew")
@click.option("--watch", is_flag=True, help="Keep running, and renew whenever that is due.")
@click.option("--child", is_flag=True, hidden=True)
@pass_app
def renew(app: App, watch: bool = False, child: bool = False) -> None:
    """Renew the certificate of your own identity now.

    Daemons and commands renew their certificate automatically. Run this regularly, or with
    --watch, where only other programs, such as qemu or the C library, use the identity.
    """
    if watch:
        _watch(app, child=child)
        return
    found = Users(app).renew()
    text = f"renewed the certificate of {found.name} until {show_time(found.expires)}"
    app.emit(found, lambda: click.echo(text))


def _watch(app: App, *, child: bool) -> None:
    own, address = find(app.identity), app.grpc_address
    if own is None:
        raise InvalidArgumentError(
            "there is no identity to renew", hint="name its directory with --identity"
        )
    setup_log("warning" if child else app.log_level)

    async def run(stopper: lifecycle.Stopper) -> None:
        if child:
            lifecycle.stop_with_parent(stopper)
        task = background.start(keep_renewed(own, address), "the renewal of the certificate")
        await stopper.wait()
        await background.stop(task)

    lifecycle.run_daemon(run)


def _tell_revoked(found: UserInfo) -> None:
    for token in found.revoked_tokens or ():
        purpose = f"the user {token.user}" if token.user else ", ".join(token.roles)
        notice(f"revoked the unused token {token.id} ({purpose})")


def _scope(found: UserInfo) -> str:
    entries = (f"{entry.path} ({'write' if entry.write else 'read'})" for entry in found.scope)
    return ", ".join(entries) or ("no volumes" if "client" in found.roles else "-")


def _show(found: UserInfo) -> None:
    pairs(
        [
            ("name", found.name),
            ("roles", ", ".join(found.roles)),
            ("state", found.state),
            ("scope", _scope(found)),
            ("hosts", ", ".join(found.hosts) or "-"),
            ("credential", found.credential_id or "-"),
            ("created", show_time(found.created)),
            ("certificate expires", show_time(found.expires)),
        ]
    )


def _show_enrolment(result: Enrolment) -> None:
    if result.token is not None:
        show_token(result.token)
    if result.identity is not None:
        show_identity(result.identity)
