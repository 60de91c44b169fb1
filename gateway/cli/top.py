# SPDX-License-Identifier: BSD-3-Clause
"""`copygate top`: the load of each volume."""

import shutil
import sys
import time
from collections.abc import Sequence

import click

from gateway.cli.app import App, pass_app, table
from gateway.errors import UnavailableError
from gateway.units import format_size
lazy from gateway import cancellation
lazy from gateway.health.activity import VolumeLoad, format_latency, volume_load

REFRESH_S = 2
_KEYS = {"iops": "iops", "bandwidth": "bandwidth", "latency": "latency_us", "volume": "volume"}


@click.command()
@click.option(
    "--sort", type=click.Choice(list(_KEYS), case_sensitive=False), default="iops",
    show_default=True, help="Column to sort by. The highest figure comes first.",
)  # fmt: skip
@click.option(
    "--once", is_flag=True,
    help="Print the list once and exit (default without a terminal, and with --json).",
)  # fmt: skip
@pass_app
def top(app: App, *, sort: str, once: bool) -> None:
    """Show the IOPS, bandwidth and latency of each open volume.

    The figures are averages over about five seconds, as the volume's clients measure them. A user
    with a scope sees only its volumes. In a terminal, the list is refreshed until you press Ctrl-C.
    """

    def fetch() -> list[VolumeLoad]:
        key = _KEYS[sort]
        return sorted(volume_load(app), key=lambda v: getattr(v, key) or 0, reverse=key != "volume")

    found = fetch()
    if once or app.json or not sys.stdout.isatty():
        app.emit(found, lambda: _show(found))
        return
    while True:
        click.clear()
        shown = found[: max(1, shutil.get_terminal_size().lines - 3)]
        click.echo(f"{time.strftime('%H:%M:%S')}  {len(shown)} of {len(found)} volumes, by {sort}")
        _show(shown)
        while True:
            cancellation.sleep(REFRESH_S)
            try:
                found = fetch()
                break
            except UnavailableError as error:  # such as during a failover of the MDS
                click.clear()
                click.echo(f"copygate: {error}; trying again", err=True)


def _show(volumes: Sequence[VolumeLoad]) -> None:
    rows = (
        (
            one.volume,
            *(f"{iops:,.0f}" for iops in (one.iops, one.read_iops, one.write_iops)),
            f"{format_size(one.bandwidth)}/s",
            format_latency(one.latency_us),
        )
        for one in volumes
    )
    columns = ("volume", ">IOPS", ">reads/s", ">writes/s", ">bandwidth", ">latency")
    table(columns, rows, "no volume is open")
