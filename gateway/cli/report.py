# SPDX-License-Identifier: BSD-3-Clause
"""`copygate report`: the last day of the cluster, printed or mailed."""

import os
import socket
from datetime import UTC, datetime, timedelta
from email.headerregistry import Address
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from gateway.cli.app import App, pass_app
from gateway.report import smtp
lazy from gateway.proto.conditions_pb2 import UnitResult
lazy from gateway.report import document, mailing, wording
lazy from gateway.report.gather import daily_report
lazy from gateway.report.urls import parse_urls
lazy from gateway.security.identity import PEM_FILE
lazy from gateway.textfile import read_text


@click.group(invoke_without_command=True)
@click.option("--html", is_flag=True, help="Print the report as an HTML page.")
@pass_app
def report(app: App, html: bool) -> None:
    """Show or mail the report on the last 24 hours.

    The report has the faults with their duration, the capacity with its growth and the days left,
    the load, late backups, the scrub, and certificates that expire. It needs the role admin or
    monitor.

    \b
    copygate report
    copygate report --html > report.html
    """
    if click.get_current_context().invoked_subcommand is not None:
        return
    found = daily_report(app)
    if html:
        click.echo(document.as_html(wording.daily(found)), nl=False)
    else:
        app.emit(found, lambda: click.echo(document.as_text(wording.daily(found)), nl=False))


@report.command("unit-result", hidden=True)
@click.argument("unit")
@pass_app
def unit_result(app: App, unit: str) -> None:
    """Tell the MDS how a nightly job has ended. ExecStopPost= and OnFailure= run this."""
    prefix = "" if "SERVICE_RESULT" in os.environ else "MONITOR_"
    result = os.environ.get(f"{prefix}SERVICE_RESULT", "success")
    failure: str | None = f"{result} {os.environ.get(f'{prefix}EXIT_STATUS', '')}".strip()
    if result in ("success", "exec-condition"):
        failure = "it could not start" if prefix else None
    app.call(UnitResult(unit=unit, host=socket.gethostname(), failure=failure))


@report.command()
@click.option("--to", metavar="ADDRESS[,...]", help="The recipients of the mail.")
@click.option("--from", metavar="ADDRESS", help="The sender. Required for mail.")
@click.option(
    "--smtp", metavar="HOST[:PORT]",
    help="The mail server. Required for mail. The default port is 587, or 465 with implicit TLS, "
    "or 25 without TLS.",
)  # fmt: skip
@click.option(
    "--smtp-tls", type=click.Choice(list(smtp.PORTS), case_sensitive=False),
    help="How to encrypt the connection (default: implicit on port 465, otherwise starttls).",
)  # fmt: skip
@click.option(
    "--smtp-ca", type=click.Path(dir_okay=False),
    help="PEM file with the authority of the server's certificate (default: those of the system).",
)  # fmt: skip
@click.option("--smtp-user", metavar="NAME", help="Log in to the mail server as this user.")
@click.option(
    "--smtp-password-file", type=click.Path(dir_okay=False), help="File with that user's password."
)
@click.option(
    "--alert-url-file", type=click.Path(dir_okay=False),
    help="File with up to 8 URLs of the Apprise library, one on each line. They receive the "
    "alerts, but not the daily report.",
)  # fmt: skip
@click.option(
    "--daily-at", type=click.DateTime(["%H:%M"]), default="06:00", show_default=True,
    metavar="HH:MM", help="Time of the daily report, in UTC.",
)  # fmt: skip
@click.option(
    "--state-dir", type=click.Path(path_type=Path, readable=False),
    default="/var/lib/copygate-report", show_default=True,
    help="Directory that records what was sent and what is still to be sent.",
)  # fmt: skip
@click.option("--test", is_flag=True, help="Send the report or a test now, and record nothing.")
@pass_app
def mail(app: App, *, daily_at: datetime, state_dir: Path, test: bool, **options: Any) -> None:
    """Send the daily report and the alerts that are due.

    An alert is due when a fault has begun or ended, or when no MDS answers. The settings come from
    the [report] table of the configuration file; copygate-report.timer runs this command every
    minute. If a message cannot be sent, the command fails, and its next run sends the message.

    Without --identity, the command uses the directory `identity` in --state-dir if it exists.
    """
    path = options["alert_url_file"]
    urls = parse_urls(read_text(path, "the file of alert URLs")) if path else []
    recipients: list[Address] = []
    server = None
    if not urls or any(options[key] for key in smtp.REQUIRED):
        for key in smtp.REQUIRED:
            if not options[key]:
                raise click.UsageError(
                    f"set {key} in the [report] table of the configuration, or --{key}"
                )
        server, recipients = smtp.from_settings(options)
    _prefer_own_identity(app, state_dir / "identity")
    if test:
        sent = mailing.mail_test(app, server, recipients, urls)
    else:
        sent = mailing.mail_due(
            app,
            server,
            recipients,
            urls,
            state_dir=state_dir,
            daily_at=timedelta(hours=daily_at.hour, minutes=daily_at.minute),
            now=datetime.now(UTC).replace(microsecond=0),
        )
    lines = "".join(f"sent to {one.to}: {document.printable(one.subject)}\n" for one in sent)
    app.emit({"sent": sent}, lambda: click.echo(lines, nl=False))


def _prefer_own_identity(app: App, directory: Path) -> None:
    """COPYGATE_IDENTITY names the identity of the machine's daemons, which may not see reports."""
    context: click.Context | None = click.get_current_context()
    while context is not None:
        if context.get_parameter_source("identity") is ParameterSource.COMMANDLINE:
            return
        context = context.parent
    if os.access(directory / PEM_FILE, os.R_OK):
        app.identity = str(directory.absolute())
