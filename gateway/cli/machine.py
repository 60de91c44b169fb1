# SPDX-License-Identifier: BSD-3-Clause
"""`copygate machine`: the services and disks of each machine."""

from collections.abc import Iterable, Sequence
from pathlib import Path

import click

from gateway.cli import machine_changes
from gateway.cli.app import PERIOD, App, pairs, pass_app, setup_log, table
from gateway.units import format_size
lazy from gateway.api import machines, planned
lazy from gateway.daemon.folder import exclusive, make_folder
lazy from gateway.health.machines import Machine, Service
lazy from gateway.health.planned import sentence
lazy from gateway.health.status import Chunkserver, Device
lazy from gateway.network import files, service


@click.group()
def machine() -> None:
    """Show, replace, remove and upgrade machines."""


for command in machine_changes.COMMANDS:
    machine.add_command(command)


@machine.command("list")
@pass_app
def list_machines(app: App) -> None:
    """List the machines with their services and disks.

    A machine can be switched off if clients could continue to read and write without it. Switch off
    only one, and then look again.
    """
    found = machines.list_machines(app)
    app.emit(found, lambda: _show_list(found))


@machine.command()
@click.argument("name", metavar="MACHINE")
@click.option("--check", is_flag=True, help="Exit with status 1 unless it can be switched off now.")
@pass_app
def info(app: App, name: str, check: bool) -> int:
    """Show the services and disks of a machine."""
    found = machines.get_machine(app, name)
    app.emit(found, lambda: _show(found))
    return int(check and not found.can_switch_off)


@machine.command()
@click.argument("name", metavar="MACHINE")
@click.option("--for", "seconds", type=PERIOD, help="How long the work may take, up to 7d.")
@click.option("--end", is_flag=True, help="End the maintenance before its time is over.")
@pass_app
def maintenance(app: App, name: str, seconds: int | None, end: bool) -> None:
    """Raise no alert while a machine is away for a time.

    This stops nothing. Lost data, stopped IO and the faults of other machines still raise alerts. A
    reboot needs no maintenance: a machine that shuts down cleanly has 30 minutes to return.

    \b
    copygate machine maintenance node1 --for 4h
    copygate machine maintenance node1 --end
    """
    if end == (seconds is not None):
        raise click.UsageError("give either --for or --end")
    stop = planned.maintain(app, name, seconds)
    text = sentence(stop) if stop else f"{name} is not in maintenance"
    app.emit({"planned": stop}, lambda: click.echo(text))


@machine.command(hidden=True)
@click.option("--started", is_flag=True, help="Report the start instead.")
@pass_app
def announce(app: App, started: bool) -> None:
    """Report this machine's shutdown. copygate-planned-stop.service runs this."""
    planned.announce(app, returned=started)


@machine.command("hand-over", hidden=True)
@pass_app
def hand_over(app: App) -> None:
    """Wait until other gateways have activated the LUNs. copygate-shutdown.service runs this."""
    planned.await_hand_over(app)


@machine.command("report-disks", hidden=True)
@pass_app
def report_disks(app: App) -> None:
    """Send the SMART data of this machine's disks. copygate-disk-health.service runs this."""
    machines.report_disks(app)


@machine.command(hidden=True)
@click.option("--settings", type=click.Path(path_type=Path), help="The file that setup writes.")
@click.option("--run-dir", type=click.Path(path_type=Path), help="Directory for the state.")
@pass_app
def route(app: App, settings: Path | None, run_dir: Path | None) -> int:
    """Keep the routes over the second network. copygate-network.service runs this."""
    setup_log(app.log_level)
    what = "the directory of copygate-network"
    folder = make_folder(run_dir or files.RUN, what, "--run-dir")
    with exclusive(folder, what, "--run-dir"):
        return service.run(settings or files.SETTINGS, folder)


def _show_list(found: Sequence[Machine]) -> None:
    rows = []
    for one in found:
        kinds = dict.fromkeys(s.kind for s in one.services if s.kind != "chunkserver")
        space = len(one.disks), _used(one), format_size(one.capacity)
        answer = "yes" if one.can_switch_off else "no"
        rows.append((one.name, one.state, _version(one), " ".join(kinds) or "-", *space, answer))
    columns = "machine", "state", "version", "services", ">disks", ">used", ">capacity"
    table((*columns, "can be switched off"), rows, "no machines")
    if reasons := [f"{one.name}: {reason}" for one in found for reason in one.obstacles]:
        click.echo("\n".join(["", *reasons]))


def _show(found: Machine) -> None:
    answer = "yes" if found.can_switch_off else f"no: {'; '.join(found.obstacles)}"
    space = f"{_used(found)} of {format_size(found.capacity)} used"
    facts = ("machine", found.name), ("state", found.state), ("version", _version(found))
    pairs([*facts, ("space", space), ("can be switched off", answer)])
    rows = [
        (f"{s.kind} {s.name}", s.state, s.version or "-", "needed" if s.needs_restart else "-")
        for s in found.services
    ]
    click.echo()
    table(("service", "state", "version", "restart"), rows, "no services")
    _show_disks(found.disks)


def show_summary(found: Sequence[Machine]) -> None:
    """Prints a row for each machine, as part of the status."""
    rows = []
    for one in found:
        disks = [disk for disk in one.disks if disk.needed]
        online = sum(disk.online and not disk.disk_error for disk in disks)
        count = len(disks) if online == len(disks) else f"{online} of {len(disks)}"
        others = (_role(s) for s in one.services if s.kind != "chunkserver")
        services = ", ".join(dict.fromkeys(others)) or "-"
        space = _used(one), format_size(one.capacity)
        rows.append((one.name, one.state, count, *space, _version(one), services))
    columns = "machine", "state", ">disks", ">used", ">capacity", "version", "services"
    table(columns, rows, "no machines")


def _role(service: Service) -> str:
    if not service.running:
        return f"{service.kind} down"
    return service.kind + " leads" * (service.state == "leads")


def _used(found: Machine) -> str:
    return format_size(found.used) if found.is_use_known else "unknown"


def _version(found: Machine) -> str:
    return (found.version or "unknown") + " (restart needed)" * found.needs_restart


def _show_disks(disks: Iterable[Chunkserver]) -> None:
    """Prints a table with a row for each physical disk, if there are any."""
    rows = [
        (
            one.id,
            one.server,
            one.mount_point or one.data,
            d.model or "-",
            d.serial or "-",
            d.verdict,
        )
        for one in disks
        for d in one.devices or [Device("", None, None, "unknown", None, None)]
    ]
    if rows:
        click.echo()
        table(
            ("chunkserver", "machine", "mount point", "model", "serial number", "SMART"), rows, ""
        )
