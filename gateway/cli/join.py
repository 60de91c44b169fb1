# SPDX-License-Identifier: BSD-3-Clause
"""`copygate join`: turns a token into an identity on this machine."""

import sys
from datetime import datetime
from pathlib import Path

import click

from gateway.cli.app import App, pass_app
from gateway.errors import InvalidArgumentError
from gateway.textfile import read_text
lazy from gateway.api.join import LocalIdentity, Token
lazy from gateway.api.security import Security

name_option = click.option(
    "--name", metavar="NAME", help="User name for this machine (default: its host name)."
)
host_option = click.option(
    "--host", "hosts", multiple=True, metavar="HOST",
    help="Another name or IP address under which NBD clients reach this machine. Can be given more "
    "than once.",
)  # fmt: skip


def notice(text: str) -> None:
    """Prints a line to standard error, so that standard output can be piped."""
    click.echo(text, err=True)


def show_time(moment: datetime | None) -> str:
    return f"{moment.astimezone():%Y-%m-%d %H:%M:%S}" if moment is not None else "-"


def show_identity(found: LocalIdentity) -> None:
    verb = "created" if found.created else "kept"
    click.echo(f"{verb} the identity {found.name} ({', '.join(found.roles)}) in {found.directory}")


def show_token(token: Token) -> None:
    """Prints only the token to standard output."""
    click.echo(token.token)
    uses = "once" if token.uses_left == 1 else f"{token.uses_left} times"
    notice(
        f"Token {token.id} ({', '.join(token.roles)}) works {uses} until "
        f"{show_time(token.expires)}. Run `copygate join` on the other machine and paste it."
    )


@click.command("join", context_settings={"allow_extra_args": True})
@click.option(
    "--token-file",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Read the token from this file (default: standard input).",
)
@name_option
@host_option
@click.option("--replace", is_flag=True, help="Replace the identity that the directory has.")
@pass_app
def join(
    app: App, token_file: Path | None, name: str | None, hosts: tuple[str, ...], replace: bool
) -> None:
    """Get an identity for this machine with a join token.

    The token comes from `copygate cluster token`, `user create` or `user rotate`. Paste it at the
    prompt, or pipe it in. The private key is created here and never leaves this machine.

    The identity is stored in the directory of --identity. The default is
    /var/lib/copygate-identity for the roles of daemons, and ~/.config/copygate/identity for the
    others. Restart the daemons that were started without an identity.

    \b
    copygate cluster token | ssh root@10.0.0.2 copygate join
    """
    if click.get_current_context().args:
        raise InvalidArgumentError(
            "the token is not accepted as an argument, where other users could read it",
            hint="run `copygate join` and paste the token, pipe it in, or use --token-file",
        )
    if token_file is None and sys.stdin.isatty():
        token = click.prompt("Join token", hide_input=True, err=True)
    else:
        token = read_text(token_file or sys.stdin.buffer, "the token")
    found = Security(app).join(token, name=name, hosts=hosts, replace=replace, notice=notice)
    app.emit(found, lambda: show_identity(found))
