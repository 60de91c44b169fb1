# SPDX-License-Identifier: BSD-3-Clause
"""`copygate status`: the cluster at a glance."""

import contextlib
import os
from collections.abc import Iterable, Sequence
from dataclasses import replace

import click

from gateway.cli import disk, machine
from gateway.cli.app import App, pairs, pass_app, table
from gateway.cli.pool import show_pools
from gateway.errors import CopygateError
from gateway.units import format_period, format_size
lazy from gateway.health import advice, daemons, health, machines, outages, planned
lazy from gateway.health.filesystems import WriteQueue
lazy from gateway.health.pairs import shown, summary
lazy from gateway.health.scrub import BadBlock, Scrub, differences
lazy from gateway.health.status import Daemon, FileService, Status
lazy from gateway.health.switch_off import Survey
lazy from gateway.proto.export_pb2 import GatewayReport
lazy from gateway.setup import state
lazy from gateway.setup.state import Local
lazy from gateway.volumes.attributes import FS_DEFAULT

FAILING = 1
DAMAGED_SHOWN = 10
FAULTS_SHOWN = 10
WARNINGS_SHOWN = 6
ROWS_SHOWN = 6
_AS_JSON = "copygate status --json"
_NETWORKS = {"second": "second network", "lan": "LAN", "unknown": "unknown"}
COLOURS = {"unavailable": "red", "full": "red", "degraded": "yellow"}


@click.command()
@click.option(
    "--check", is_flag=True,
    help="Exit with status 1 unless every pool can be written and survives the failures that it "
    "was built for, every iSCSI export is served, every mount can use its data store, and no "
    "rewrite of a volume was interrupted. A disk with less than 10% free is a warning; less than "
    "1% or 16M is a fault.",
)  # fmt: skip
@click.option(
    "--ready", is_flag=True,
    help="Like --check, but ignore the faults of single volumes, file systems and the second "
    "network. Use it in readiness probes and between the steps of an upgrade.",
)  # fmt: skip
@pass_app
def status(app: App, check: bool, ready: bool = False) -> int:
    """Show the status of the cluster.

    The output covers the pools, the machines, the file metadata services, and the clients that have
    volumes open. It names the disks, volumes and file systems that need attention. For all disks,
    see `copygate disk list`.
    """
    try:
        found = _with_setup(health.status(app))
    except CopygateError as error:
        if (local := _local_setup()) and (own := local.machine) and own.given_up_by:
            error.hint = own.way_back
        raise
    app.emit(found, lambda: _show(found))
    return FAILING if (check and not found.healthy) or (ready and not found.ready) else 0


def _local_setup() -> Local | None:
    """What setup has stored on this machine. Only root can read it."""
    if not os.access("/var/lib/copygate-setup", os.R_OK):
        return None
    with contextlib.suppress(OSError, ValueError):
        return state.load()
    return None


def _with_setup(found: Status) -> Status:
    """The MDS does not know that the cluster was rebuilt."""
    local = _local_setup()
    if not (local and local.machine and local.cluster and local.cluster.server(local.machine)):
        return found
    if local.machine.rebuilds != found.cluster or "backup" in local.cluster.secrets.settings:
        return found
    warning = (
        "no backups are scheduled since the rebuild; run: copygate setup --backup-target TARGET"
    )
    return replace(found, warnings=(warning, *found.warnings))


def _show(found: Status) -> None:
    _show_summary(found)
    if found.pools:
        click.echo()
        show_pools(found.pools)
    gateways = [GatewayReport(gateway=one.name) for one in found.daemons if one.kind == "iscsi"]
    click.echo()
    machine.show_summary(machines.describe(Survey(found, gateways=gateways)))
    links = [
        (one.name, ", ".join(one.addresses), _NETWORKS[one.in_use], one.reason or "-")
        for one in found.second_network
    ]
    _section(("between", "second addresses", "traffic takes", "reason"), links)
    if not found.links_only:
        _show_disks(found)
    show_bad_blocks(server.scrub for server in found.chunkservers)
    show_differences(server.scrub for server in found.chunkservers)
    columns = ("file metadata service", "state", ">file systems", ">mounts", "host", "directory")
    is_named = any(one.name != FS_DEFAULT for one in found.file_services)
    services = [(one.name,) * is_named + _file_service_row(one) for one in found.file_services]
    _section(("name",) * is_named + columns, services)
    queues = [(one.name, *_queue_row(queue)) for one in found.file_systems for queue in one.queues]
    _section(("file system", "write queue", ">size", ">age", "state"), queues)
    clients = [
        _version_row(one) for one in found.daemons if one.kind == "client" and one.needs_restart
    ]
    _section(("process", "host", "version", "restart"), clients, _AS_JSON)
    sessions = [
        (s.volume, s.process, s.client, "yes" if s.writes else "no", _shown(s.opened))
        for s in found.sessions
    ]
    _section(("open volume", "program", "client", "writer", "since"), sessions, _AS_JSON)
    _show_transports(found)


def _show_disks(found: Status) -> None:
    """The row of a machine that is down stands for its disks. A sole machine has all disks listed,
    those that need attention first."""
    disks = disk.in_order(found.chunkservers)
    columns = ["chunkserver", "state", ">used", ">capacity", "directory"]
    if len({one.server for one in disks}) > 1:
        columns.insert(1, "machine")
        down = {one.machine for one in outages.find(found)}
        disks = [one for one in disks if one.needs_attention and one.server not in down]
    disks.sort(key=lambda one: (not one.is_impaired, not one.needs_attention))
    if disks or not found.chunkservers:
        click.echo()
        disk.show(disks[:ROWS_SHOWN], columns)
        _show_rest(len(disks), "copygate disk list")


def _show_transports(found: Status) -> None:
    """Those that fall back to TCP come first."""
    processes = {f"chunkserver {s.id}": s.transport for s in found.chunkservers}
    processes |= {s.process: s.transport for s in found.sessions if s.transport}
    rows = [(name, t.rdma, t.tcp, t.detail or "-") for name, t in processes.items() if t]
    rows.sort(key=lambda row: not row[2])
    _section(("connections of", ">RDMA", ">TCP", "reason for TCP"), rows, _AS_JSON)


def _show_summary(found: Status) -> None:
    state = advice.headline(found) + (f", since {_shown(found.since)}" if found.since else "")
    pairs(
        [
            ("state", click.style(state, fg=COLOURS.get(found.state))),
            ("cluster", found.cluster or "unknown"),
            ("MDS", f"{found.version} at {found.mds_grpc}"),
            *([("security", found.security)] if found.security not in (None, "local") else []),
            *_storage(found),
        ]
    )
    for stop in found.planned:
        click.echo(f"  planned: {planned.sentence(stop)}")
    for fault in sorted(found.faults, key=found.expected_faults.__contains__)[:FAULTS_SHOWN]:
        click.echo(f"  {'expected' if fault in found.expected_faults else 'fault'}: {fault}")
    if len(found.faults) > FAULTS_SHOWN:
        click.echo(f"  and {len(found.faults) - FAULTS_SHOWN} more; see: copygate cluster check")
    for step in found.next:
        click.echo(f"  next: {step}")
    for warning in found.warnings[:WARNINGS_SHOWN]:
        click.echo(f"warning: {warning}")
    if (more := len(found.warnings) - WARNINGS_SHOWN) > 0:
        click.echo(f"and {more} more warnings; see: copygate cluster check")
    for record in found.damaged_records[:DAMAGED_SHOWN]:
        click.echo(f"damaged: the metadata record of {record}")
    if found.damaged_records:
        click.echo("to recover the records from the chunkservers, run: copygate mds recover")


def _storage(found: Status) -> list[tuple[str, str]]:
    if found.links_only:
        return [
            ("volumes", f"{found.volumes} linked; for the health of Ceph, see: ceph status"),
            ("images", "not checked while idle; see: copygate volume info"),
        ]
    space = format_size(found.allocated)
    return [
        ("volumes", f"{found.volumes}, with {space} of address space (not disk usage)"),
        ("replicas", _replicas(found)),
        ("copysets", advice.copyset_summary(found)),
        *([("repair", str(found.repair))] if found.repair else []),
    ]


def _replicas(found: Status) -> str:
    if len(found.pools) <= 1:
        return str(found.replicas) + "".join(summary(found, pool) for pool in found.pools)
    return ", ".join(f"{p.replicas} in pool {p.name}{summary(found, p)}" for p in found.pools)


def show_bad_blocks(reports: Iterable[Scrub | None]) -> None:
    """Prints the known bad blocks, if there are any."""
    rows = [
        (
            _holders(bad) + " (inherited)" * bad.inherited,
            "-" if bad.volume_offset is None else bad.volume_offset,
            bad.copyset,
            bad.chunk,
            "metadata" if bad.metadata else bad.offset,
        )
        for scrub in filter(None, reports)
        for bad in scrub.bad
    ]
    _section(("bad block in volume", ">offset", "copyset", ">chunk", ">offset in chunk"), rows)


def show_differences(reports: Iterable[Scrub | None]) -> None:
    """Prints the chunks whose replicas differ, if there are any."""
    rows = [
        (
            "snapshots of " * chunk.only_in_snapshots
            + (chunk.volume or f"id {chunk.volume_id or 'unknown'}"),
            "-" if chunk.volume_offset is None else chunk.volume_offset,
            chunk.blocks,
            chunk.copyset,
            chunk.chunk,
        )
        for chunk in differences(reports)
    ]
    _section(("replicas differ in", ">first offset", ">blocks", "copyset", ">chunk"), rows)


def _holders(bad: BadBlock) -> str:
    volume = bad.volume or (f"id {bad.volume_id}" if bad.volume_id else "unknown")
    if bad.only_in_snapshots:
        return " ".join(bad.snapshots) or f"a deleted snapshot of {volume}"
    return " ".join((volume, *bad.snapshots))


def _section(columns: Sequence[str], rows: Sequence[Sequence[object]], rest: str = "") -> None:
    """With `rest`, the command that lists all rows, only the first ones are printed."""
    if rows:
        click.echo()
        table(columns, rows[:ROWS_SHOWN] if rest else rows, "")
    if rest:
        _show_rest(len(rows), rest)


def _show_rest(count: int, command: str) -> None:
    if count > ROWS_SHOWN:
        click.echo(f"and {count - ROWS_SHOWN} more; see: {command}")


def _file_service_row(service: FileService) -> tuple[object, ...]:
    known = (service.file_systems, service.mounts, service.host, service.data)
    return service.address, service.state, *("-" if value is None else value for value in known)


def _queue_row(queue: WriteQueue) -> tuple[object, ...]:
    age = format_period(queue.age_s) if queue.bytes else "-"
    return queue.mount or "in the cluster", format_size(queue.bytes), age, queue.state


def _version_row(daemon: Daemon) -> tuple[object, ...]:
    restart = f"needed for {daemon.installed}"
    return daemons.label(daemon), daemon.host or "-", daemon.version or "unknown", restart


def _shown(moment: str | None) -> str:
    return shown(moment) if moment else "-"
