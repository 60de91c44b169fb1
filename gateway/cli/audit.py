# SPDX-License-Identifier: BSD-3-Clause
"""`copygate cluster audit`: the recent events of the audit log."""

import click

from gateway.api.audit import EVENTS_MAX, AuditEvent, recent_events
from gateway.cli.app import App, pass_app


@click.command()
@click.option("--search", default="", help="Show only the events that contain this text.")
@click.option(
    "--limit", type=click.IntRange(1, EVENTS_MAX), default=100, show_default=True, metavar="N",
    help="Maximum number of events.",
)  # fmt: skip
@click.option(
    "--internal", is_flag=True,
    help="Include the daemons' own calls, such as a gateway that opens a volume.",
)  # fmt: skip
@pass_app
def audit(app: App, *, search: str, limit: int, internal: bool) -> None:
    """List recent changes and refusals, newest first.

    They come from the last 2 MiB of the leading metadata server's audit log. Another metadata
    server has the events of the time in which it led.
    """
    events = recent_events(app, search, limit, internal=internal)
    app.emit(events, lambda: _show(events))


def _show(events: list[AuditEvent]) -> None:
    """A table would pad every line to the length of the longest action."""
    if not events:
        click.echo("no events")
        return
    rows = [["time (UTC)", "user", "volume", "result", "action"], *map(_row, events)]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        click.echo("  ".join(map(str.ljust, row, widths, strict=True)).rstrip())


def _row(one: AuditEvent) -> list[str]:
    action = f"{one.summary} ({one.reason})" if one.reason else one.summary
    texts = (f"{one.time:%Y-%m-%d %H:%M:%S}", one.who, ", ".join(one.volumes), one.outcome, action)
    # A refused request can contain a terminal's control sequences.
    return [text if text.isprintable() else ascii(text) for text in texts]
