# SPDX-License-Identifier: BSD-3-Clause
"""`copygate cluster audit`: the recent events of the audit log."""

import click

from gateway.api.audit import EVENTS_MAX, AuditEvent, recent_events
from gateway.cli.app import App, pass_app, table


@click.command()
@click.option("--search", default="", help="Show only the events that contain this text.")
@click.option(
    "--limit", type=click.IntRange(1, EVENTS_MAX), default=100, show_default=True, metavar="N",
    help="Maximum number of events.",
)  # fmt: skip
@pass_app
def audit(app: App, *, search: str, limit: int) -> None:
    """List recent changes and refusals, newest first.

    They come from the last 2 MiB of the leading metadata server's audit log. Another metadata
    server has the events of the time in which it led.
    """
    events = recent_events(app, search, limit)
    columns = ("time (UTC)", "user", "action", "volume", "result")
    app.emit(events, lambda: table(columns, [_row(one) for one in events], "no events"))


def _row(one: AuditEvent) -> list[str]:
    outcome = f"refused: {one.reason}" if one.reason else one.result
    if one.event == "suppressed":
        outcome = f"{one.details.get('refusals')} refusals were not recorded"
    texts = (f"{one.time:%Y-%m-%d %H:%M:%S}", one.user, one.action, one.volume, outcome)
    # A refused request can contain a terminal's control sequences.
    return [text if text.isprintable() else ascii(text) for text in (t or "" for t in texts)]
