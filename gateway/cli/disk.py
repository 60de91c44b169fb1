# SPDX-License-Identifier: BSD-3-Clause
"""`copygate disk`: the data disks of all machines."""

from collections.abc import Callable, Iterable, Sequence

import click

from gateway.cli import disk_changes
from gateway.cli.app import App, pass_app, table
from gateway.units import format_size
lazy from gateway.health import health, scrub
lazy from gateway.health.status import Chunkserver


def _state(disk: Chunkserver) -> str:
    parts = [disk.condition, *sorted({one.health for one in disk.devices} & {"worn", "failing"})]
    if disk.scrub and disk.scrub.omitted_chunks:
        parts.append(f"{disk.scrub.omitted_chunks} chunks omitted")
    return ", ".join(parts)


_COLUMNS: dict[str, Callable[[Chunkserver], object]] = {
    "chunkserver": lambda one: one.id,
    "machine": lambda one: one.server,
    "directory": lambda one: one.data,
    "state": _state,
    ">used": lambda one: format_size(one.used) if one.is_use_known else "unknown",
    ">capacity": lambda one: format_size(one.capacity),
    "SMART": lambda one: ", ".join(device.health for device in one.devices),
    "last scrub": lambda one: scrub.summary(one.scrub),
    ">copysets": lambda one: one.copysets,
    ">leaders": lambda one: one.leaders,
    "pool": lambda one: one.pool,
    "zone": lambda one: one.zone,
    "address": lambda one: one.address,
    "serial number": lambda one: ", ".join(filter(None, (d.serial for d in one.devices))),
}


@click.group()
def disk() -> None:
    """List, add, replace and remove data disks."""


for command in disk_changes.COMMANDS:
    disk.add_command(command)


@disk.command("list")
@pass_app
def list_disks(app: App) -> None:
    """List the disks of all machines, with their state and space."""
    found = in_order(health.status(app).chunkservers)
    app.emit(found, lambda: show(found, tuple(_COLUMNS)))


def in_order(disks: Iterable[Chunkserver]) -> list[Chunkserver]:
    return sorted(disks, key=lambda one: (one.server, one.id))


def show(disks: Iterable[Chunkserver], columns: Sequence[str]) -> None:
    """Prints a row for each disk."""
    cells = ([_COLUMNS[name](one) for name in columns] for one in disks)
    rows = (["-" if cell in (None, "") else cell for cell in row] for row in cells)
    table(columns, rows, "no chunkservers")
