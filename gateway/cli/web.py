# SPDX-License-Identifier: BSD-3-Clause
"""`copygate web`: the web server, and the links, passwords and tokens for it."""

import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import click

from gateway.api.logins import LINK_S, Logins
from gateway.base.results import to_json
from gateway.cli.app import PERIOD, App, pass_app, setup_log, table
from gateway.errors import ConfigError, UnavailableError
from gateway.textfile import read_secret
from gateway.units import format_period, parse_period
from gateway.web.settings import LISTEN, READY, Settings, parse_url
lazy from gateway.api.backup_schedule import MAX_AGE, BackupJob
lazy from gateway.api.backups import Backups
lazy from gateway.daemon.lifecycle import Stopper, run_daemon, stop_with_parent
lazy from gateway.rpc.endpoint import parse_endpoint
lazy from gateway.web import server

_FILE = click.Path(path_type=Path, readable=False)  # the subcommands' users need no access


@click.group(invoke_without_command=True)
@click.option(
    "--listen", metavar="HOST:PORT", default=LISTEN, show_default=True,
    help="Address to serve. One other than loopback needs --tls-cert or --behind-proxy.",
)  # fmt: skip
@click.option(
    "--url", metavar="URL",
    help="Address that browsers use, with any path prefix (default: derived from --listen).",
)  # fmt: skip
@click.option("--tls-cert", type=_FILE, help="Serve HTTPS with this PEM certificate chain.")
@click.option("--tls-key", type=_FILE, help="Its private key (default: in the same file).")
@click.option("--behind-proxy", is_flag=True, help="A reverse proxy at --url provides HTTPS.")
@click.option(
    "--nbd-uri", metavar="URI",
    help="URI of an NBD server for the page to show, such as nbds://storage1/NAME.",
)  # fmt: skip
@click.option(
    "--cluster-name", metavar="TEXT",
    help="Name that every page shows (default: the name of this host).",
)  # fmt: skip
@click.option("--run-dir", type=_FILE, help="Directory with the local iSCSI gateway's sockets.")
@click.option("--child", is_flag=True, hidden=True)
@pass_app
def web(app: App, *, listen: str, url: str | None, child: bool, **options: Any) -> None:
    """Serve the web page and the HTTP API.

    Every request needs a login: a browser gets one from `copygate web login` or with a password,
    and a program from `copygate web token create`. In a secured cluster, the server needs the role
    gateway.

    \b
    copygate web
    copygate web --listen 0.0.0.0:6780 --tls-cert cert.pem --tls-key key.pem
    copygate web --behind-proxy --url https://example.com/storage
    """
    ctx = click.get_current_context()
    if ctx.invoked_subcommand is not None:
        return
    setup_log(app.log_level)
    backup = (ctx.find_root().default_map or {}).get("backup", {}).get("run", {})
    access = {key: backup.get(key) for key in ("key_file", "endpoint", "region")}
    access["no_encryption"] = backup.get("no_encryption", False)
    pace = {key: backup[key] for key in ("rate", "streams") if key in backup}
    job = BackupJob(target=backup["target"], **access, **pace) if "target" in backup else None
    settings = Settings(
        listen=parse_endpoint(listen, "--listen", any_port=True),
        given_url=url,
        backups=Backups(app, job.target, **access) if job else None,
        backup_job=job,
        backup_max_age_s=parse_period(backup.get("max_age", MAX_AGE)),
        **options,
    )
    if not all(map(find_spec, ("fastapi", "jinja2", "uvicorn"))):
        raise ConfigError("the web server needs more packages: pip install 'copygate[web]'")

    async def run(stopper: Stopper) -> None:
        if child:
            stop_with_parent(stopper)
        async with server.running(app, settings) as served:
            text = READY + served
            if child:
                click.echo(text, err=True)
            app.emit({"url": served}, lambda: click.echo(f"{text}; run: copygate web login"))
            await stopper.wait()

    run_daemon(run)


@web.command()
@click.option("--url", metavar="URL", help="Address of the web server (default: all that run).")
@click.option(
    "--expires", type=PERIOD, default=f"{LINK_S // 60}m", show_default=True,
    help="How long the link can be used; at most one day.",
)  # fmt: skip
@pass_app
def login(app: App, *, url: str | None, expires: int) -> None:
    """Print a link that logs one browser in.

    The browser then has the roles and scope of this command's identity, for 12 hours.
    """
    urls = (parse_url(url),) if url else Logins(app).servers()
    if not urls:
        raise UnavailableError(
            "no web server is running", hint="start one with `copygate web`, or use --url"
        )
    made = Logins(app).create("link", expires)
    links = [made.link(one) for one in urls]

    def human() -> None:
        who = f"{made.user} ({', '.join(made.roles)})"
        click.echo(f"Open within {format_period(expires)} to log in once as {who}:", err=True)
        click.echo("\n".join(links))

    app.emit(to_json(made) | {"links": links}, human)


@web.group()
def password() -> None:
    """Manage your password for the web page."""


@password.command("set")
@click.option(
    "--password-file", type=_FILE,
    help="Read the password from this file (default: a prompt, or standard input).",
)  # fmt: skip
@pass_app
def set_password(app: App, *, password_file: Path | None) -> None:
    """Set or change the password with which you log in.

    It has 12 to 256 characters, gives the roles and scope of this command's identity, and ends with
    that identity. In a cluster without users, the name to log in with is admin. Changing a password
    logs out your browsers.
    """
    source = None if str(password_file) == "-" else password_file
    if source is None and sys.stdin.isatty():
        name = Logins(app).password().name  # fails before the prompt if the MDS cannot be used
        label = f"New password for {name}" if name else "New password"
        text = click.prompt(label, hide_input=True, confirmation_prompt=True, err=True)
    else:
        text = read_secret(source or sys.stdin.buffer, "the password")
    made = Logins(app).set_password(text)
    app.emit(made, lambda: click.echo(f"set the password; log in with the name {made.name}"))


@password.command("remove")
@pass_app
def remove_password(app: App) -> None:
    """Remove your password, and log out your browsers.

    An administrator removes that of another user with `copygate web token revoke`.
    """
    left = Logins(app).remove_password()
    app.emit(left, lambda: click.echo(f"removed the password of {left.name}"))


@web.group()
def token() -> None:
    """Manage the tokens of programs, and the logins of browsers."""


@token.command()
@click.argument("name")
@click.option(
    "--expires", type=PERIOD, default="365d", show_default=True,
    help="How long the token is valid; at most 3650d.",
)  # fmt: skip
@pass_app
def create(app: App, *, name: str, expires: int) -> None:
    """Print a new token for the HTTP API.

    It has the roles and scope of this command's identity, and cannot be shown again. NAME says what
    it is for.
    """
    made = Logins(app).create("token", expires, name)
    app.emit(made, lambda: click.echo(made.secret))


@token.command("list")
@pass_app
def list_logins(app: App) -> None:
    """List your tokens, logins and password, or all as an administrator."""
    found = Logins(app).list()
    rows = [(o.id, o.kind, o.name, o.user, f"{o.expires:%Y-%m-%d %H:%M} UTC") for o in found]
    app.emit(found, lambda: table(("id", "kind", "name", "user", "expires"), rows, "no tokens"))


@token.command()
@click.argument("login_id", metavar="ID")
@pass_app
def revoke(app: App, login_id: str) -> None:
    """End a token, login or password at once, on all web servers."""
    ended = Logins(app).revoke(login_id)
    app.emit(ended, lambda: click.echo(f"revoked the {ended.kind} {ended.id} of {ended.user}"))
