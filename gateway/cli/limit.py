# SPDX-License-Identifier: BSD-3-Clause
"""`copygate volume limit` and `copygate pool limit`."""

from collections.abc import Callable, Sequence
from typing import Any

import click

from gateway.cli.app import VOLUME, App, pass_app, table
lazy from gateway.api.limits import Limit, Limits
lazy from gateway.limits import BURST_SECONDS_DEFAULT, KINDS, format_limit, title
lazy from gateway.volumes.names import volume_path


def _limit_options[F: Callable[..., None]](command: F) -> F:
    options = []
    for kind in KINDS:
        flag, counts = "--" + kind.replace("_", "-"), kind.endswith("iops")
        metavar, unit = ("N", "Operations") if counts else ("SIZE", "Bytes")
        scope = f"{kind.partition('_')[0]}s" if "_" in kind else "reads and writes together"
        options += [
            click.option(flag, metavar=metavar, help=f"{unit} per second for {scope}."),
            click.option(f"{flag}-burst", metavar=metavar, help=f"Burst rate for {flag}."),
        ]
    options += [
        click.option(
            "--burst-seconds",
            type=int,
            metavar="N",
            help=f"Length of the given bursts (default: {BURST_SECONDS_DEFAULT}).",
        ),
        click.option("--clear", is_flag=True, help="Remove all limits that are not given."),
    ]
    for option in reversed(options):
        command = option(command)
    return command


def _rate(limit: Limit) -> str:
    return "unlimited" if limit.rate is None else format_limit(limit.kind, limit.rate)


def _burst(limit: Limit) -> str:
    if limit.burst is None:
        return "none"
    return f"{format_limit(limit.kind, limit.burst)} for {limit.burst_seconds} s"


def summary(limits: Sequence[Limit]) -> str:
    """The limits in one line."""
    parts = [
        f"{title(limit.kind)}: {_rate(limit)}"
        + (f", burst {_burst(limit)}" if limit.burst else "")
        + (" (pool default)" if limit.source == "pool" else "")
        for limit in limits
    ]
    return "; ".join(parts) or "none"


def _show(limits: Sequence[Limit]) -> None:
    rows = [(title(each.kind), _rate(each), _burst(each), each.source) for each in limits]
    table(["limit", ">rate", "burst", "set on"], rows, "no limits")


def _changes(clear: bool, settings: dict[str, Any]) -> bool:
    return clear or any(value is not None for value in settings.values())


@click.command("limit")
@click.argument("name", type=VOLUME)
@_limit_options
@pass_app
def volume_limit(app: App, /, name: str, clear: bool, **settings: Any) -> None:
    """Show or change the IO limits of a volume.

    Each given limit is replaced together with its burst, and the others stay. The value "default"
    removes a limit, so that the pool's default applies. The value "unlimited" overrides the pool's
    default. A change reaches an open volume within seconds.

    \b
    copygate volume limit vol1 --iops 2000 --iops-burst 6000 --bandwidth 100M
    """
    limits = Limits(app)
    changes = _changes(clear, settings)
    found = limits.set(name, clear=clear, **settings) if changes else limits.get(name)
    app.emit({"path": volume_path(name), "limits": found}, lambda: _show(found))


@click.command("limit")
@click.argument("name", metavar="POOL")
@_limit_options
@pass_app
def pool_limit(app: App, /, name: str, clear: bool, **settings: Any) -> None:
    """Show or change the default IO limits of a pool.

    A default applies separately to each volume of the pool, existing or new, that has no limit of
    the same kind. The value "unlimited" removes a default.

    \b
    copygate pool limit default --iops 5000
    """
    limits = Limits(app)
    changes = _changes(clear, settings)
    found = limits.set_pool(name, clear=clear, **settings) if changes else limits.get_pool(name)
    app.emit({"pool": name, "limits": found}, lambda: _show(found))
